"""Chooses the node for each call of service_client, and retries.

A node is judged by probes of its connection, never by the duration of a call. So a slow call on a healthy
node runs once, and the verdict on a hung node outlives the call that has noticed it.
"""

import contextlib
import math
import random
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

import grpc

import admin_pb2 as admin
from admin_pb2_grpc import AdminStub

CLUSTER_ID = "openconsensus-cluster-id"
FORWARD_KEY = "openconsensus-forward"
CONNECTION_LIMIT_KEY = "openconsensus-connection-limit"
# A link is probed once a call has waited this long, and again at this interval.
PROBE_SECONDS = 0.25
# After this long without a response to a probe, the client probes all nodes for SURVEY_SECONDS.
SUSPECT_SECONDS = 0.5
SURVEY_SECONDS = 1.0
# For this long, the client calls a leader that it could not reach through another node.
UNREACHABLE_SECONDS = 60.0
# A retry with less time would likely time out, and so make the outcome of a rejected write unknown.
RETRY_SECONDS_MIN = 0.1
# How long a sent byte may take on a link of 250 kbit/s.
SECONDS_PER_BYTE = 32e-6
# A request that takes this long to send still fits the keepalive's timeout.
SEND_SECONDS_MAX = 0.5
RETRY_KINDS = {
    admin.Failure.NOT_LEADER,
    admin.Failure.NOT_READY,
    admin.Failure.DROPPED,
    admin.Failure.STOPPED,
    admin.Failure.BUSY,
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
# gRPC has no code for a failed TLS handshake. A match only spares the retries:
# it never decides whether a write had an effect.
HANDSHAKE_FAILURE = re.compile("certificate|peer name|verification", re.IGNORECASE)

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


class Busy(Unavailable):
    """The node was overloaded until the timeout."""


class OutcomeUnknown(ServiceError):
    """The write may have been applied."""


class Gap(ServiceError):
    """The next commands are not available. Query the state, and subscribe after that index."""


class ClusterChanged(Gap):
    """The endpoints belong to another cluster, as after a restore. Create a new client."""


@dataclass(eq=False)
class Wait:
    """A caller that waits for a response."""

    probe_at: float
    is_write: bool
    forward: str | None


@dataclass(eq=False)
class Link:
    """The connection to one address. Closing its channels ends the attempts on it."""

    address: str
    channel: grpc.Channel
    # For large requests, by the seconds that their keepalive allows for sending.
    patient_channels: dict[float, grpc.Channel] = field(default_factory=dict)
    status: admin.NodeStatus | None = None
    users: int = 0
    waits: set[Wait] = field(default_factory=set)
    is_suspect: bool = False
    is_watched: bool = False
    is_closed: bool = False


# Takes a link, the metadata and a timeout in seconds.
Attempt = Callable[[Link, Metadata, float], Result]


@dataclass
class Call:
    """What the attempts of one call have shown."""

    deadline: float
    is_write: bool
    may_be_applied: bool = False
    has_followed_hint: bool = False
    backoff: float = 0.01
    # The addresses at which a retry would fail in the same way.
    lasting: dict[str, ServiceError] = field(default_factory=dict)

    def remaining(self) -> float:
        return max(0.0, self.deadline - time.monotonic())

    def pause(self, seconds_max: float) -> None:
        self.backoff = min(self.backoff, seconds_max)
        time.sleep(min(self.backoff * random.uniform(0.5, 1), self.remaining()))
        self.backoff *= 2


class Router:
    """The connections of one client in one process. Thread-safe."""

    def __init__(
        self, endpoints: Sequence[str], cluster_id: str | None, connect: Callable[[str, float], grpc.Channel]
    ) -> None:
        """`connect` takes an address, and the seconds to add to the keepalive's timeout."""
        self.cluster_id = cluster_id
        self._endpoints, self._connect = list(endpoints), connect
        self._lock = threading.RLock()
        self._membership = admin.Membership()
        self._links: set[Link] = set()
        self._unreachable_until: dict[str, float] = {}
        self._forward: str | None = None
        self._is_closed = False
        self._route = self._open(endpoints[0])

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            for link in list(self._links):
                self._close(link)

    def addresses(self) -> list[str]:
        """The endpoints, and then the other members."""
        members = [client_address(member) for member in self._membership.members]
        return list(dict.fromkeys(self._endpoints + members))

    def call(self, attempt: Attempt[Result], deadline: float, is_write: bool = False) -> Result:
        """Retries until the deadline. That is safe for a write, because its session drops duplicates."""
        call = Call(deadline, is_write)
        retry_min = min(RETRY_SECONDS_MIN, call.remaining() / 4)
        try:
            while True:
                start, needed = time.monotonic(), retry_min
                with self._lock:
                    link, forward = self.acquire(self._route), self._forward if is_write else None
                try:
                    return self._attempt(call, link, forward, attempt)
                except Rejected as rejected:
                    if rejected.failure.kind == admin.Failure.BUSY:
                        # The next rejection may take as long.
                        needed += time.monotonic() - start
                    error = self._after_rejection(call, link, forward, rejected)
                except grpc.RpcError as status:
                    error = self._after_status(call, link, status)
                except Unavailable as closed:
                    error = closed
                finally:
                    self.release(link)
                self._check_lasting(call)
                if call.remaining() <= needed:
                    raise error
        except ServiceError as error:
            if call.may_be_applied:
                raise OutcomeUnknown(str(error)) from error
            raise

    def call_at(self, address: str, attempt: Attempt[Result], deadline: float) -> Result:
        """One attempt, on a connection of its own."""
        with self._lock:
            link = self.acquire(self._open(address))
        try:
            return self._attempt(Call(deadline, is_write=False), link, None, attempt)
        finally:
            self.release(link)

    def channel(self, link: Link, request_bytes: int) -> grpc.Channel:
        """A ping queues after the request, so a large request needs a channel with a longer timeout."""
        seconds = request_bytes * SECONDS_PER_BYTE
        with self._lock:
            if seconds <= SEND_SECONDS_MAX or link.is_closed:
                return link.channel
            # Requests of similar size share a channel.
            allowance = SEND_SECONDS_MAX * 4 ** math.ceil(math.log(seconds / SEND_SECONDS_MAX, 4))
            if allowance not in link.patient_channels:
                link.patient_channels[allowance] = self._connect(link.address, allowance)
            return link.patient_channels[allowance]

    def acquire(self, link: Link) -> Link:
        """Keeps the link open when the route moves."""
        with self._lock:
            if self._is_closed:
                raise ServiceError("the client is closed")
            link.users += 1
            return link

    def release(self, link: Link) -> None:
        with self._lock:
            link.users -= 1
            self._close_if_unused(link)

    def leave(self, link: Link) -> None:
        """Moves the route to the next address, if it is still this link."""
        with self._lock:
            addresses = self.addresses()
            start = addresses.index(link.address) + 1 if link.address in addresses else 0
            following = addresses[start:] + addresses[:start]
            # Members may advertise addresses that this client can never reach.
            address = next(
                one for one in following if one in self._endpoints or not self._is_unreachable(one)
            )
            if link is self._route:
                # A new connection to a load balancer may lead to another node.
                self._move(self._open(address))

    @contextlib.contextmanager
    def waiting(
        self, link: Link, patience: float, is_write: bool = False, forward: str | None = None
    ) -> Iterator[None]:
        """Has the link probed once the block has taken `patience` seconds."""
        wait = Wait(time.monotonic() + patience, is_write, forward)
        with self._lock:
            link.waits.add(wait)
            if not link.is_watched:
                threading.Thread(target=self._watch, args=(link,), daemon=True).start()
                link.is_watched = True
        try:
            yield
        except grpc.RpcError:
            link.is_suspect = True
            raise
        except ValueError as error:
            if not link.is_closed:
                raise
            raise Unavailable(f"{link.address}: the connection was closed") from error
        finally:
            link.waits.discard(wait)

    def _attempt(self, call: Call, link: Link, forward: str | None, attempt: Attempt[Result]) -> Result:
        if link.status is None:
            # A write to a node that never responded would have an unknown outcome.
            with self.waiting(link, 0):
                probe = AdminStub(link.channel).Status
                self._learn(link, *probe.with_call(admin.StatusRequest(), call.remaining(), self._metadata()))
        metadata = (*self._metadata(), (FORWARD_KEY, forward)) if forward else self._metadata()
        with self.waiting(link, PROBE_SECONDS, call.is_write, forward):
            try:
                return attempt(link, metadata, call.remaining())
            except grpc.RpcError as status:
                had_no_effect = status.code() in FINAL_CODES | {grpc.StatusCode.FAILED_PRECONDITION}
                call.may_be_applied |= call.is_write and not (had_no_effect or is_over_limit(status))
                raise

    def _after_rejection(
        self, call: Call, link: Link, forward: str | None, rejected: Rejected
    ) -> ServiceError:
        kind, hint = rejected.failure.kind, rejected.failure.leader_address
        if kind in FINAL_KINDS:
            raise rejected
        call.may_be_applied |= call.is_write and kind not in RETRY_KINDS
        if kind == admin.Failure.BUSY:
            call.pause(1.0)
            return Busy(f"{link.address}: {rejected}")
        if kind == admin.Failure.NOT_READY and not call.is_write and not forward and is_witness(link):
            call.lasting[link.address] = rejected
        if hint:
            self._follow(link, hint, forward)
        else:
            self.leave(link)
        call.has_followed_hint = bool(hint) and not call.has_followed_hint
        if not call.has_followed_hint:
            call.pause(0.1)
        return Unavailable(f"{link.address}: {rejected}")

    def _after_status(self, call: Call, link: Link, status: grpc.RpcError) -> ServiceError:
        text, host = f"{link.address}: {status.details()}", link.address.rpartition(":")[0]
        if status.code() in FINAL_CODES:
            raise ServiceError(text)
        if status.code() == grpc.StatusCode.DEADLINE_EXCEEDED:
            # That may be the call's own fault, so the probes decide. They do not cover patient channels.
            with self._lock:
                if link.patient_channels and link is self._route:
                    self._move(self._open(link.address))
            call.pause(0.1)
            return Unavailable(text)
        if status.code() == grpc.StatusCode.FAILED_PRECONDITION:
            if isinstance(status, grpc.Call) and cluster_of(status) not in (None, self.cluster_id):
                call.lasting[link.address] = ClusterChanged(text)
        elif status.code() == grpc.StatusCode.UNAUTHENTICATED:
            call.lasting[link.address] = ServiceError(text)
        elif link.status is None and "TSI_DATA_CORRUPTED" in text:
            # That is how gRPC reports the alert that follows a TLS 1.3 handshake.
            call.lasting[link.address] = ServiceError(f"{text}; the node has rejected this certificate")
        elif link.status is None and HANDSHAKE_FAILURE.search(text.replace(host, "")):
            call.lasting[link.address] = ServiceError(text)
        if link.status is None:
            self._unreachable_until[link.address] = time.monotonic() + UNREACHABLE_SECONDS
        self.leave(link)
        call.pause(0.1)
        return Unavailable(text)

    def _check_lasting(self, call: Call) -> None:
        """Fails at once if every endpoint has a lasting cause, and no other member may serve the call."""
        others = (address for address in self.addresses() if address not in call.lasting)
        if all(address not in self._endpoints and self._is_unreachable(address) for address in others):
            raise call.lasting[self._endpoints[0]]

    def _follow(self, link: Link, hint: str, tried_forward: str | None) -> None:
        with self._lock:
            if link is not self._route:
                return
            # A node that hints at the address of this link was reached through a stale name.
            if hint != tried_forward and (hint == link.address or self._is_unreachable(hint)):
                self._forward = hint
            else:
                self._forward = None
                self._move(self._open(hint))

    def _watch(self, link: Link) -> None:
        """Probes the link while a caller has waited too long, and afterwards until there is a verdict."""
        while True:
            time.sleep(PROBE_SECONDS / 2)
            with self._lock:
                if link.is_closed or not (link.waits or link.is_suspect):
                    link.is_watched = False
                    return
                probe_at = min((wait.probe_at for wait in list(link.waits)), default=math.inf)
            if link.is_suspect or probe_at <= time.monotonic():
                link.is_suspect = False
                # The link or the client may be closed at any moment.
                with contextlib.suppress(ValueError):
                    self._judge(link)
                time.sleep(PROBE_SECONDS / 2)

    def _judge(self, link: Link) -> None:
        probe = self._probe(link, SUSPECT_SECONDS + SURVEY_SECONDS)
        status = self._status(link, probe, SUSPECT_SECONDS)
        if status and has_leader(status):
            self._check_writes(link, status)
            return
        found = self._survey()
        with self._lock:
            status = status or self._status(link, probe, 0)
            # The connection may be congested by the very call that waits.
            same = [one for one in found if not status and is_same_process(link.status, one.status)]
            better = [one for one in found if not status or has_leader(one.status) and not has_leader(status)]
            if better and link is self._route:
                self._move(max(same or better, key=rank))
            if better and not (same and has_leader(same[0].status)):
                if not status:
                    self._unreachable_until[link.address] = time.monotonic() + UNREACHABLE_SECONDS
                self._close(link)
            for one in found:
                self.release(one)

    def _check_writes(self, link: Link, status: admin.NodeStatus) -> None:
        """Has the writes retried that wait for a former leader."""
        leaders = [client_address(one) for one in status.membership.members if one.id == status.leader]
        with self._lock:
            for wait in list(link.waits):
                is_current = wait.forward in leaders if wait.forward else status.leader == status.id
                if wait.is_write and wait.probe_at <= time.monotonic() and not is_current:
                    self._forward = None
                    if link is self._route:
                        self._move(self._open(link.address))
                    self._close(link)

    def _survey(self) -> list[Link]:
        """New links to the nodes that respond, which the caller must release."""
        with self._lock:
            if self._is_closed:
                return []
            links = [self.acquire(self._open(address)) for address in self.addresses()]
            probes = [self._probe(link, SURVEY_SECONDS) for link in links]
        for link, probe in zip(links, probes, strict=True):
            if not self._status(link, probe, None):
                self._unreachable_until[link.address] = time.monotonic() + UNREACHABLE_SECONDS
                self.release(link)
        return [link for link in links if link.status]

    def _probe(self, link: Link, timeout: float) -> "grpc._CallFuture[admin.StatusResponse]":
        return AdminStub(link.channel).Status.future(admin.StatusRequest(), timeout, self._metadata())

    def _status(
        self, link: Link, probe: "grpc._CallFuture[admin.StatusResponse]", timeout: float | None
    ) -> admin.NodeStatus | None:
        try:
            self._learn(link, probe.result(timeout), probe)
        except (grpc.RpcError, grpc.FutureTimeoutError, grpc.FutureCancelledError):
            return None
        return link.status

    def _learn(self, link: Link, response: admin.StatusResponse, call: grpc.Call) -> None:
        with self._lock:
            link.status, cluster_id = response.status, cluster_of(call)
            self._unreachable_until.pop(link.address, None)
            self.cluster_id = self.cluster_id or cluster_id
            if cluster_id == self.cluster_id and self._membership.index < link.status.membership.index:
                self._membership = link.status.membership

    def _metadata(self) -> Metadata:
        return ((CLUSTER_ID, self.cluster_id),) if self.cluster_id else ()

    def _is_unreachable(self, address: str) -> bool:
        return time.monotonic() < self._unreachable_until.get(address, 0)

    def _open(self, address: str) -> Link:
        link = Link(address, self._connect(address, 0))
        self._links.add(link)
        return link

    def _move(self, link: Link) -> None:
        former, self._route = self._route, link
        self._close_if_unused(former)

    def _close_if_unused(self, link: Link) -> None:
        if link is not self._route and not link.users:
            self._close(link)

    def _close(self, link: Link) -> None:
        link.is_closed = True
        self._links.discard(link)
        for channel in (link.channel, *link.patient_channels.values()):
            channel.close()


def has_leader(status: admin.NodeStatus | None) -> bool:
    if status is None or status.HasField("fatal") or status.standing in ("removed", "outsider"):
        return False
    return status.HasField("leader")


def is_same_process(before: admin.NodeStatus | None, now: admin.NodeStatus | None) -> bool:
    return (
        before is not None and now is not None and before.id == now.id and before.uptime_ms <= now.uptime_ms
    )


def is_witness(link: Link) -> bool:
    status = link.status or admin.NodeStatus()
    return any(one.id == status.id and "witness" in one.kind for one in status.membership.members)


def rank(link: Link) -> tuple[bool, bool, bool]:
    status = link.status or admin.NodeStatus()
    return has_leader(status), not is_witness(link), status.leader == status.id


def client_address(member: admin.Member) -> str:
    return member.address.split("/")[-1]


def is_over_limit(status: grpc.RpcError) -> bool:
    return isinstance(status, grpc.Call) and CONNECTION_LIMIT_KEY in dict(status.trailing_metadata() or ())


def cluster_of(call: grpc.Call) -> str | None:
    found = dict([*(call.initial_metadata() or ()), *(call.trailing_metadata() or ())]).get(CLUSTER_ID)
    return str(found) if found else None
