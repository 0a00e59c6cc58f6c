"""A kv client on stock grpcio. See ../README.md for how to generate the stubs.

Usage: python kv_client.py HOST:PORT KEY [VALUE]
"""

import contextlib
import math
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

import grpc

import kv_pb2 as pb
from admin_pb2 import StatusRequest
from admin_pb2_grpc import AdminStub
from kv_pb2_grpc import KvStub

CLUSTER_ID = "openconsensus-cluster-id"
# While a write waits, the client checks at this interval for a new term.
PROBE_SECONDS = 0.25
# A retry with less time would likely time out, and so make the outcome of a rejected write unknown.
RETRY_SECONDS_MIN = 0.1
# Retrying after UNKNOWN or a transport error is safe because the session deduplicates writes.
RETRY_KINDS = {
    pb.Failure.NOT_LEADER,
    pb.Failure.NOT_READY,
    pb.Failure.DROPPED,
    pb.Failure.STOPPED,
    pb.Failure.BUSY,
    pb.Failure.UNKNOWN,
}
RETRY_CODES = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}

Response = TypeVar("Response", pb.ApplyResponse, pb.GetResponse)

# A process id alone may be that of a dead ancestor.
_forks: list[None] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _forks.append(None))


class KvError(Exception):
    """A node responded with a Failure."""

    def __init__(self, failure: pb.Failure) -> None:
        super().__init__(failure.text)
        self.kind = failure.kind


def check(response: pb.ApplyResponse | pb.GetResponse | pb.ScanPage | pb.WatchAnswer) -> None:
    if response.HasField("failure"):
        raise KvError(response.failure)


class Client:
    """Talks to one node, which proxies writes to the leader.

    Threads may share a client. A forked child must create its own, on a new channel.
    """

    def __init__(self, channel: grpc.Channel, cluster_id: str | None = None, timeout: float = 30) -> None:
        self._kv, self._process = KvStub(channel), (os.getpid(), len(_forks))
        self._admin, self._timeout = AdminStub(channel), timeout
        session, call = self._stub.BeginSession.with_call(pb.BeginSessionRequest(), timeout=timeout)
        # A write takes a session for itself: of two with one session and number, a node applies only one.
        self._idle_sessions = [session]
        self.cluster_id = cluster_id or self._cluster_of(call)
        if not self.cluster_id:
            raise ConnectionError("the node is not a member of a cluster yet")
        self._metadata = ((CLUSTER_ID, self.cluster_id), ("kv-forward", "leader"))
        # Indexes from this one on are known to be of this client's cluster.
        self._first_index = 0 if cluster_id else math.inf
        self._term = 0
        self._probe()

    def put(self, key: str, value: bytes) -> None:
        """Writes exactly once. After an exception other than BUSY, the write may have been applied."""
        stub, deadline = self._stub, time.monotonic() + self._timeout
        try:
            session = self._idle_sessions.pop()
        except IndexError:
            begin = pb.BeginSessionRequest()
            session = stub.BeginSession(begin, self._timeout, self._metadata, wait_for_ready=True)
        session.oldest_open += 1
        commands = [pb.Command(put=pb.Put(key=key, value=value))]
        request = pb.ApplyRequest(commands=commands, session=session, numbers=[session.oldest_open])
        self._call(lambda timeout: self._apply(request, timeout), deadline, is_write=True)
        # After an exception, the session may have expired.
        self._idle_sessions.append(session)

    def get(self, key: str) -> bytes | None:
        """A linearizable read."""
        request, deadline = pb.GetRequest(key=key), time.monotonic() + self._timeout
        response = self._call(lambda timeout: self._stub.Get(request, timeout, self._metadata), deadline)
        return response.value if response.HasField("value") else None

    def scan(self, start: str = "", end: str | None = None) -> Iterator[tuple[str, bytes]]:
        for page in self._stub.Scan(pb.ScanRequest(start=start, end=end), metadata=self._metadata):
            check(page)
            yield from ((item.key, item.value) for item in page.items)

    def watch(self, start: str, end: str | None, after: int | None = None) -> Iterator[pb.ChangedEntry]:
        """Ends only with an exception. Resume with the last entry's index and the same cluster id."""
        cluster_id = self.cluster_id if after and self._first_index <= after else ""
        request = pb.WatchRequest(start=start, end=end, after=after, cluster_id=cluster_id)
        for response in self._stub.Watch(request, metadata=self._metadata):
            check(response)
            for entry in response.entries:
                self._first_index = min(self._first_index, entry.index)
                yield entry
        raise ConnectionError("the node has stopped")

    @property
    def _stub(self) -> "KvStub":
        if self._process != (os.getpid(), len(_forks)):
            raise RuntimeError("this client belongs to the parent process: create a new channel and client")
        return self._kv

    def _apply(self, request: pb.ApplyRequest, timeout: float) -> pb.ApplyResponse:
        """A slow write runs once, unless the leader changes: the node may be proxying it to a hung one."""
        call, term = self._stub.Apply.future(request, timeout, self._metadata), self._term
        try:
            while True:
                try:
                    return call.result(PROBE_SECONDS)
                except grpc.FutureTimeoutError:
                    self._probe()
                    if term != self._term and not call.done():
                        raise KvError(
                            pb.Failure(kind=pb.Failure.UNKNOWN, text="the leader has changed")
                        ) from None
        finally:
            call.cancel()

    def _probe(self) -> None:
        with contextlib.suppress(grpc.RpcError):
            self._term = self._admin.Status(StatusRequest(), PROBE_SECONDS, self._metadata[:1]).status.term

    def _call(
        self, attempt: Callable[[float], Response], deadline: float, is_write: bool = False
    ) -> Response:
        backoff, may_be_applied = 0.01, False
        while True:
            start = time.monotonic()
            try:
                response = attempt(max(0, deadline - start))
                check(response)
                return response
            except (KvError, grpc.RpcError) as error:
                if not self._is_transient(error):
                    raise
                kind = error.kind if isinstance(error, KvError) else None
                is_unknown = (
                    error.code() in RETRY_CODES
                    if isinstance(error, grpc.RpcError)
                    else kind == pb.Failure.UNKNOWN
                )
                may_be_applied |= is_write and is_unknown
                backoff = min(2 * backoff, 1 if kind == pb.Failure.BUSY else 0.1)
                pause, now = backoff * random.uniform(0.5, 1), time.monotonic()
                needed = pause + min(RETRY_SECONDS_MIN, self._timeout / 4)
                if kind == pb.Failure.BUSY:
                    # The next rejection may take as long.
                    needed += now - start
                if deadline <= now + needed:
                    if may_be_applied and not is_unknown:
                        text = f"an earlier attempt may have been applied; the last one failed: {error}"
                        raise KvError(pb.Failure(kind=pb.Failure.UNKNOWN, text=text)) from error
                    raise
            time.sleep(pause)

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
