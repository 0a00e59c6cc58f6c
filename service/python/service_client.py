"""A client of any service, on stock grpcio and JSON. README.md shows how to generate the stubs."""

import contextlib
import json
import math
import os
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Generic, Self, TypeVar

import grpc

import admin_pb2 as admin
import data_pb2 as data
from admin_pb2_grpc import AdminStub
from data_pb2_grpc import DataStub
from service_routing import (
    CLUSTER_ID,
    FINAL_CODES,
    FINAL_KINDS,
    PROBE_SECONDS,
    RETRY_KINDS,
    Busy,
    ClusterChanged,
    Gap,
    Link,
    Metadata,
    OutcomeUnknown,
    Rejected,
    Router,
    ServiceError,
    Unavailable,
    cluster_of,
)

__all__ = [
    "CLUSTER_ID",
    "FINAL_CODES",
    "FINAL_KINDS",
    "RETRY_KINDS",
    "Applied",
    "Busy",
    "Client",
    "ClusterChanged",
    "Gap",
    "OutcomeUnknown",
    "Rejected",
    "ServiceError",
    "Unavailable",
]

# A node sends a page at least once a second.
PAGE_SECONDS = 1.1
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    # Only gRPC sees bytes arrive, so its keepalive tells a dead connection from a large response.
    ("grpc.keepalive_time_ms", 1500),
    ("grpc.http2.ping_timeout_ms", 1000),
    # gRPC also makes this the TCP user timeout.
    ("grpc.keepalive_timeout_ms", 5000),
    # The pings that size the window would time out during a large response, so the window is fixed.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 1 << 20),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # Otherwise a new channel reuses the connection of an old one, which may be dead or the parent's.
    ("grpc.use_local_subchannel_pool", 1),
]
OPTION_MAX = 2**31 - 1

Command = TypeVar("Command")
Response = TypeVar("Response")
Query = TypeVar("Query")
Output = TypeVar("Output")

# A process id alone may be that of a dead ancestor.
_forks: list[None] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _forks.append(None))


@dataclass(frozen=True)
class Applied(Generic[Command, Response]):
    index: int
    timestamp_ms: int
    command: Command
    response: Response


@dataclass
class Process:
    """What a forked child must not use: of two writes with one session and number, a node applies one."""

    router: Router
    # A write takes a session for itself. Its `oldest_open` is the next number.
    idle_sessions: list[admin.Session] = field(default_factory=list)


class Stream:
    """A subscription at one node."""

    def __init__(
        self, router: Router, link: Link, metadata: Metadata, request: data.SubscribeRequest
    ) -> None:
        self._pages = DataStub(link.channel).Subscribe(request, metadata=metadata)
        self.router, self.link = router, router.acquire(link)

    def next_page(self, patience: float, timeout: float) -> data.SubscribeResponse:
        ended = data.SubscribeResponse(failure=admin.Failure(kind=admin.Failure.STOPPED, text="no response"))
        timer = threading.Timer(timeout, self._pages.cancel)
        timer.daemon = True
        timer.start()
        try:
            with self.router.waiting(self.link, patience):
                return check(next(self._pages, ended))
        finally:
            timer.cancel()

    def close(self) -> None:
        self._pages.cancel()
        self.router.release(self.link)


class Client(Generic[Command, Response, Query, Output]):
    """The type parameters describe the application's JSON, for example as TypedDicts.

    Threads may share a client. A forked child may use it too, and gets its own connections and sessions.
    """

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
        # Indexes from this one on are known to be of this client's cluster.
        self._first_index = 0 if cluster_id else math.inf
        self._endpoints, self._credentials, self._timeout = list(endpoints), credentials, timeout
        self._options = list(dict([*OPTIONS, *options]).items())
        self._processes: dict[tuple[int, int], Process] = {}
        process = self._process()
        try:
            process.idle_sessions.append(begin_session(process.router, self._deadline()))
        except BaseException:
            process.router.close()
            raise
        self.cluster_id = process.router.cluster_id

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process().router.close()

    def write(self, command: Command) -> Response:
        """Applies the command exactly once."""
        return self.write_many([command])[0]

    def write_many(self, commands: Sequence[Command]) -> list[Response]:
        """Applies each command exactly once, in order. After OutcomeUnknown, some may have been applied."""
        payloads, process, deadline = [encode(one) for one in commands], self._process(), self._deadline()
        try:
            session = process.idle_sessions.pop()
        except IndexError:
            session = begin_session(process.router, deadline)
        try:
            written = write(process, session, payloads, deadline)
        except Rejected as error:
            if error.failure.kind != admin.Failure.SESSION_OVER:
                raise
            written = write(process, begin_session(process.router, deadline), payloads, deadline)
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
            request.entry, request.cluster_id = entry, self._cluster_of(entry)

        router = self._process().router

        def attempt(link: Link, metadata: Metadata, timeout: float) -> data.QueryResponse:
            return check(DataStub(router.channel(link, request.ByteSize())).Query(request, timeout, metadata))

        response = router.call(attempt, self._deadline())
        self._first_index = min(self._first_index, response.index)
        return decode(response.output), response.index

    def subscribe(self, after: int) -> Iterator[Applied[Command, Response]]:
        """Yields each command after the index `after` once and in order, across failovers, or raises Gap."""
        while True:
            process = self._process()
            page, stream = self._open(process.router, after)
            try:
                while not page.HasField("gap"):
                    for one in page.commands:
                        self._first_index = min(self._first_index, one.index)
                        yield Applied(one.index, one.timestamp_ms, decode(one.command), decode(one.response))
                    after = page.upto
                    self._first_index = min(self._first_index, after)
                    if process is not self._process():
                        break
                    page = stream.next_page(PAGE_SECONDS, PAGE_SECONDS + self._timeout)
            except (grpc.RpcError, Rejected):
                process.router.leave(stream.link)
            finally:
                if process is self._process():
                    stream.close()

    def _cluster_of(self, index: int) -> str:
        return (self.cluster_id or "") if self._first_index <= index else ""

    def _open(self, router: Router, after: int) -> tuple[data.SubscribeResponse, Stream]:
        request = data.SubscribeRequest(after=after, cluster_id=self._cluster_of(after))

        def attempt(link: Link, metadata: Metadata, timeout: float) -> tuple[data.SubscribeResponse, Stream]:
            stream = Stream(router, link, metadata, request)
            try:
                page = stream.next_page(PROBE_SECONDS, timeout)
                if page.HasField("gap"):
                    retained = f"{page.gap.oldest} to {page.gap.last}"
                    raise Gap(f"cannot continue after index {after}, only after {retained}")
            except BaseException:
                stream.close()
                raise
            return page, stream

        try:
            return router.call(attempt, self._deadline())
        except Rejected as error:
            if error.failure.kind == admin.Failure.REFUSED:
                raise Gap(str(error)) from error
            raise
        except ClusterChanged:
            raise
        except Gap:
            # One node may have restarted, while others have the commands.
            for address in router.addresses():
                with contextlib.suppress(ServiceError, grpc.RpcError):
                    return router.call_at(address, attempt, self._deadline())
            raise

    def _process(self) -> Process:
        """The parent's entry stays, because closing its channels could end the parent's calls."""
        key = (os.getpid(), len(_forks))
        if key not in self._processes:
            self._processes.setdefault(key, Process(Router(self._endpoints, self.cluster_id, self._connect)))
        return self._processes[key]

    def _deadline(self) -> float:
        return time.monotonic() + self._timeout

    def _connect(self, address: str, allowance: float) -> grpc.Channel:
        options = dict(self._options)
        if allowance:
            for key in ("grpc.http2.ping_timeout_ms", "grpc.keepalive_timeout_ms"):
                options[key] = min(int(options[key]) + int(1000 * allowance), OPTION_MAX)
            options["grpc.client_idle_timeout_ms"] = 1000
        if self._credentials:
            return grpc.secure_channel(address, self._credentials, list(options.items()))
        return grpc.insecure_channel(address, list(options.items()))


def begin_session(router: Router, deadline: float) -> admin.Session:
    def attempt(link: Link, metadata: Metadata, timeout: float) -> admin.Session:
        method = AdminStub(link.channel).BeginSession
        session, call = method.with_call(admin.BeginSessionRequest(), timeout, metadata)
        router.cluster_id = router.cluster_id or cluster_of(call)
        if not router.cluster_id:
            raise Rejected(admin.Failure(kind=admin.Failure.NOT_READY, text="the node is in no cluster"))
        session.oldest_open = 1
        return session

    return router.call(attempt, deadline)


def write(
    process: Process, session: admin.Session, payloads: list[data.Payload], deadline: float
) -> data.WriteResponse:
    """Leaves the session idle afterwards, unless it has expired."""
    commands = [data.Command(payload=one, number=at) for at, one in enumerate(payloads, session.oldest_open)]
    request = data.WriteRequest(commands=commands, session=session)
    session.oldest_open += len(commands)
    has_expired = False

    def attempt(link: Link, metadata: Metadata, timeout: float) -> data.WriteResponse:
        nonlocal has_expired
        channel = process.router.channel(link, request.ByteSize())
        response = DataStub(channel).Write(request, timeout, metadata)
        has_expired = response.failure.kind == admin.Failure.SESSION_OVER
        return check(response)

    try:
        return process.router.call(attempt, deadline, is_write=True)
    finally:
        if not has_expired:
            process.idle_sessions.append(session)


Checked = TypeVar("Checked", data.WriteResponse, data.QueryResponse, data.SubscribeResponse)


def check(response: Checked) -> Checked:
    if response.HasField("failure"):
        raise Rejected(response.failure)
    return response


def encode(value: object) -> data.Payload:
    return data.Payload(data=json.dumps(value, allow_nan=False, separators=(",", ":")).encode())


def decode(payload: data.Payload) -> Any:  # noqa: ANN401
    if payload.HasField("error"):
        raise ServiceError(payload.error)
    return json.loads(payload.data)
