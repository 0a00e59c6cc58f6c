"""A kv client on stock grpcio. See ../README.md for how to generate the stubs.

Usage: python kv_client.py HOST:PORT KEY [VALUE]
"""

import sys
import time
from collections.abc import Iterator
from typing import TypeVar

import grpc

import kv_pb2 as pb
from kv_pb2_grpc import KvStub

CLUSTER_ID = "openconsensus-cluster-id"
ATTEMPT_SECONDS = 5.0
# Retrying after UNKNOWN or a transport error is safe because the session deduplicates writes.
RETRY_KINDS = {
    pb.Failure.NOT_LEADER,
    pb.Failure.NOT_READY,
    pb.Failure.DROPPED,
    pb.Failure.STOPPED,
    pb.Failure.UNKNOWN,
}
RETRY_CODES = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}

Request = TypeVar("Request")
Response = TypeVar("Response", pb.ApplyResponse, pb.GetResponse)


class KvError(Exception):
    """A node responded with a Failure."""

    def __init__(self, failure: pb.Failure) -> None:
        super().__init__(failure.text)
        self.kind = failure.kind


def check(response: pb.ApplyResponse | pb.GetResponse | pb.ScanPage | pb.WatchAnswer) -> None:
    if response.HasField("failure"):
        raise KvError(response.failure)


class Client:
    """Talks to one node, which proxies writes to the leader. Not thread-safe."""

    def __init__(self, channel: grpc.Channel, cluster_id: str | None = None, timeout: float = 30) -> None:
        self._stub = KvStub(channel)
        self._timeout = timeout
        self._session, call = self._stub.BeginSession.with_call(pb.BeginSessionRequest(), timeout=timeout)
        self.cluster_id = cluster_id or self._cluster_of(call)
        if not self.cluster_id:
            raise ConnectionError("the node is not a member of a cluster yet")
        self._metadata = ((CLUSTER_ID, self.cluster_id), ("kv-forward", "leader"))

    def put(self, key: str, value: bytes) -> None:
        """Writes exactly once. After an exception, an earlier attempt may have been applied."""
        self._session.oldest_open += 1
        request = pb.ApplyRequest(
            commands=[pb.Command(put=pb.Put(key=key, value=value))],
            session=self._session,
            numbers=[self._session.oldest_open],
        )
        self._call(self._stub.Apply, request)

    def get(self, key: str) -> bytes | None:
        """A linearizable read."""
        response = self._call(self._stub.Get, pb.GetRequest(key=key))
        return response.value if response.HasField("value") else None

    def scan(self, start: str = "", end: str | None = None) -> Iterator[tuple[str, bytes]]:
        for page in self._stub.Scan(pb.ScanRequest(start=start, end=end), metadata=self._metadata):
            check(page)
            yield from ((item.key, item.value) for item in page.items)

    def watch(self, start: str, end: str | None, after: int | None = None) -> Iterator[pb.ChangedEntry]:
        """Ends only with an exception. Resume with the last entry's index and the same cluster id."""
        request = pb.WatchRequest(start=start, end=end, after=after)
        for response in self._stub.Watch(request, metadata=self._metadata):
            check(response)
            yield from response.entries
        raise ConnectionError("the node has stopped")

    def _call(self, method: "grpc.UnaryUnaryMultiCallable[Request, Response]", request: Request) -> Response:
        deadline = time.monotonic() + self._timeout
        while True:
            try:
                response = method(request, timeout=ATTEMPT_SECONDS, metadata=self._metadata)
                check(response)
                return response
            except (KvError, grpc.RpcError) as error:
                if not self._is_transient(error) or deadline < time.monotonic():
                    raise
            time.sleep(0.1)

    def _is_transient(self, error: KvError | grpc.RpcError) -> bool:
        if isinstance(error, KvError):
            return error.kind in RETRY_KINDS
        if error.code() == grpc.StatusCode.FAILED_PRECONDITION and isinstance(error, grpc.Call):
            # From the right cluster, this status means that the node could not reach the leader.
            return self._cluster_of(error) == self.cluster_id
        return error.code() in RETRY_CODES

    @staticmethod
    def _cluster_of(call: grpc.Call) -> str:
        return str(dict([*call.initial_metadata(), *call.trailing_metadata()]).get(CLUSTER_ID, ""))


def main() -> None:
    match sys.argv[1:]:
        case [address, key]:
            print(Client(grpc.insecure_channel(address)).get(key))
        case [address, key, value]:
            Client(grpc.insecure_channel(address)).put(key, value.encode())
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
