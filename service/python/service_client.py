"""A client of any service, on stock grpcio and JSON. See ../docs/clients.md for how to generate the stubs."""

import json
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Generic, Self, TypeVar

import grpc

import admin_pb2 as admin
import data_pb2 as data
from admin_pb2_grpc import AdminStub
from data_pb2_grpc import DataStub

CLUSTER_ID = "openconsensus-cluster-id"
FORWARD = ("openconsensus-forward", "leader")
ATTEMPT_SECONDS = 5.0
# Keepalives end a subscription whose node has silently gone.
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.keepalive_time_ms", 5000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_reconnect_backoff_ms", 1000),
]
RETRY_KINDS = {
    admin.Failure.NOT_LEADER,
    admin.Failure.NOT_READY,
    admin.Failure.DROPPED,
    admin.Failure.STOPPED,
}
FINAL_KINDS = {
    admin.Failure.REFUSED,
    admin.Failure.TOO_LARGE,
    admin.Failure.FAILED,
    admin.Failure.SESSION_OVER,
}
FINAL_CODES = {
    grpc.StatusCode.OUT_OF_RANGE,
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.INVALID_ARGUMENT,
}

Command = TypeVar("Command")
Response = TypeVar("Response")
Query = TypeVar("Query")
Output = TypeVar("Output")
Result = TypeVar("Result")
Metadata = tuple[tuple[str, str], ...]


class ServiceError(Exception):
    """A call failed. It had no effect, unless the error is an OutcomeUnknown."""


class Rejected(ServiceError):
    """A node responded with a Failure."""

    def __init__(self, failure: admin.Failure) -> None:
        super().__init__(failure.text)
        self.failure = failure


class Unavailable(ServiceError):
    """No node could serve the call in time."""


class OutcomeUnknown(ServiceError):
    """The write may have been applied."""


class Gap(ServiceError):
    """The next commands are not available. Query the state, and subscribe after that index."""


class ClusterChanged(Gap):
    """The endpoints belong to another cluster, as after a restore. Create a new client."""


@dataclass(frozen=True)
class Applied(Generic[Command, Response]):
    index: int
    timestamp_ms: int
    command: Command
    response: Response


class Client(Generic[Command, Response, Query, Output]):
    """The type parameters describe the application's JSON, for example as TypedDicts. Not thread-safe."""

    def __init__(
        self,
        endpoints: Sequence[str],
        cluster_id: str | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        options: Sequence[tuple[str, str | int]] = (),
        timeout: float = 10,
    ) -> None:
        """Without `cluster_id`, the client stays with the cluster that responds first."""
        if not endpoints or isinstance(endpoints, str):
            raise ValueError("endpoints must be a list of at least one HOST:PORT")
        self.cluster_id = cluster_id
        self._endpoints, self._credentials, self._timeout = list(endpoints), credentials, timeout
        self._options = [*OPTIONS, *options]
        self._channels: dict[str, grpc.Channel] = {}
        self._leader: str | None = None
        self._forward = False
        self._last_number = 0
        self._session = self._begin_session()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for channel in self._channels.values():
            channel.close()

    def write(self, command: Command) -> Response:
        """Applies the command exactly once."""
        return self.write_many([command])[0]

    def write_many(self, commands: Sequence[Command]) -> list[Response]:
        """Applies each command exactly once, in order. After OutcomeUnknown, some may have been applied."""
        payloads = [encode(command) for command in commands]
        try:
            written = self._write(payloads)
        except Rejected as error:
            if error.failure.kind != admin.Failure.SESSION_OVER:
                raise
            self._session = self._begin_session()
            written = self._write(payloads)
        try:
            return [decode(response) for response in written.responses]
        except ServiceError as error:
            raise OutcomeUnknown(f"the write was applied, but its response is unreadable: {error}") from error

    def query(
        self,
        query: Query,
        consistency: "admin.Consistency.ValueType | None" = None,
        within_ms: int | None = None,
        entry: int | None = None,
    ) -> tuple[Output, int]:
        """Returns the output and the index of the state that it read. Linearizable by default."""
        if sum(mode is not None for mode in (consistency, within_ms, entry)) > 1:
            raise ValueError("choose one of consistency, within_ms and entry")
        request = data.QueryRequest(query=encode(query))
        if consistency is not None:
            request.consistency = consistency
        if within_ms is not None:
            request.within_ms = within_ms
        if entry is not None:
            request.entry = entry

        def attempt(channel: grpc.Channel, metadata: Metadata) -> data.QueryResponse:
            return check(DataStub(channel).Query(request, timeout=ATTEMPT_SECONDS, metadata=metadata))

        response = self._call(attempt)
        return decode(response.output), response.index

    def subscribe(self, after: int) -> Iterator[Applied[Command, Response]]:
        """Yields each command after the index `after` once and in order, across failovers, or raises Gap."""
        while True:
            page, stream = self._open(after)
            try:
                while not page.HasField("failure") and not page.HasField("gap"):
                    for one in page.commands:
                        yield Applied(one.index, one.timestamp_ms, decode(one.command), decode(one.response))
                    after = page.upto
                    page = next(stream)
            except (grpc.RpcError, StopIteration):
                pass
            finally:
                stream.cancel()
            self._rotate()

    def _open(
        self, after: int
    ) -> tuple[data.SubscribeResponse, "grpc._CallIterator[data.SubscribeResponse]"]:
        def attempt(
            channel: grpc.Channel, metadata: Metadata
        ) -> tuple[data.SubscribeResponse, "grpc._CallIterator[data.SubscribeResponse]"]:
            stream = DataStub(channel).Subscribe(data.SubscribeRequest(after=after), metadata=metadata)
            ended = data.SubscribeResponse(
                failure=admin.Failure(kind=admin.Failure.STOPPED, text="no response")
            )
            return check(next(stream, ended)), stream

        # One node may have restarted, while others have the commands.
        for _ in range(len(self._endpoints) + 1):
            page, stream = self._call(attempt)
            if not page.HasField("gap"):
                return page, stream
            self._rotate()
        raise Gap(f"cannot continue after index {after}, only after {page.gap.oldest} to {page.gap.last}")

    def _write(self, payloads: list[data.Payload]) -> data.WriteResponse:
        first = self._session.oldest_open = self._last_number + 1
        self._last_number += len(payloads)
        commands = [data.Command(payload=one, number=number) for number, one in enumerate(payloads, first)]
        request = data.WriteRequest(commands=commands, session=self._session)

        def attempt(channel: grpc.Channel, metadata: Metadata) -> data.WriteResponse:
            return check(DataStub(channel).Write(request, timeout=ATTEMPT_SECONDS, metadata=metadata))

        return self._call(attempt, is_write=True)

    def _begin_session(self) -> admin.Session:
        def attempt(channel: grpc.Channel, metadata: Metadata) -> admin.Session:
            method = AdminStub(channel).BeginSession
            session, call = method.with_call(admin.BeginSessionRequest(), ATTEMPT_SECONDS, metadata)
            self.cluster_id = self.cluster_id or cluster_of(call)
            if not self.cluster_id:
                raise Rejected(admin.Failure(kind=admin.Failure.NOT_READY, text="the node is in no cluster"))
            return session

        return self._call(attempt)

    def _call(self, attempt: Callable[[grpc.Channel, Metadata], Result], is_write: bool = False) -> Result:
        """Retries until the timeout. That is safe for a write, because its session drops duplicates."""
        deadline, may_be_applied = time.monotonic() + self._timeout, False
        foreign: set[str] = set()
        while True:
            address = self._leader or self._endpoints[0]
            metadata: Metadata = ((CLUSTER_ID, self.cluster_id),) if self.cluster_id else ()
            error: ServiceError
            try:
                return attempt(self._channel(address), (*metadata, FORWARD) if self._forward else metadata)
            except Rejected as rejected:
                kind = rejected.failure.kind
                may_be_applied |= is_write and kind not in RETRY_KINDS | FINAL_KINDS
                error = rejected if kind in FINAL_KINDS else Unavailable(f"{address}: {rejected}")
                self._rotate()
                self._leader = rejected.failure.leader_address or (address if kind in FINAL_KINDS else None)
            except grpc.RpcError as status:
                text = f"{address}: {status.details()}"
                error = ServiceError(text) if status.code() in FINAL_CODES else Unavailable(text)
                if status.code() != grpc.StatusCode.FAILED_PRECONDITION:
                    may_be_applied |= is_write and status.code() not in FINAL_CODES
                elif isinstance(status, grpc.Call) and cluster_of(status) not in (None, self.cluster_id):
                    foreign.add(address)
                    error = ClusterChanged(text) if foreign.issuperset(self._endpoints) else error
                # From now on, followers proxy writes to a leader that this client cannot reach.
                self._forward |= address not in self._endpoints
                self._rotate()
            if not isinstance(error, Unavailable) or deadline < time.monotonic():
                raise OutcomeUnknown(str(error)) if may_be_applied else error
            time.sleep(0.05)

    def _rotate(self) -> None:
        self._leader = None
        self._endpoints.append(self._endpoints.pop(0))

    def _channel(self, address: str) -> grpc.Channel:
        if address not in self._channels:
            self._channels[address] = (
                grpc.secure_channel(address, self._credentials, self._options)
                if self._credentials
                else grpc.insecure_channel(address, self._options)
            )
        return self._channels[address]


Checked = TypeVar("Checked", data.WriteResponse, data.QueryResponse, data.SubscribeResponse)


def check(response: Checked) -> Checked:
    if response.HasField("failure"):
        raise Rejected(response.failure)
    return response


def cluster_of(call: grpc.Call) -> str | None:
    found = dict([*(call.initial_metadata() or ()), *(call.trailing_metadata() or ())]).get(CLUSTER_ID)
    return str(found) if found else None


def encode(value: object) -> data.Payload:
    return data.Payload(data=json.dumps(value, allow_nan=False).encode())


def decode(payload: data.Payload) -> Any:  # noqa: ANN401
    if payload.HasField("error"):
        raise ServiceError(payload.error)
    return json.loads(payload.data)
