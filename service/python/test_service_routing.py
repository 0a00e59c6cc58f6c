"""Runs the client against scripted nodes, for what real ones cannot be made to do on demand."""

import itertools
import threading
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

import admin_pb2 as admin
import data_pb2 as data
from service_client import Busy, Client, OutcomeUnknown, Rejected, Unavailable
from service_routing import CLUSTER_ID, FORWARD_KEY

TIMEOUT = 30
RANDOM = itertools.count()


class Node:
    """Responds with its id, or with what `serve` returns for the call's metadata."""

    def __init__(self, node_id: int, members: list[admin.Member]) -> None:
        self.id, self.members = node_id, members
        self.leader: int | None = node_id
        self.serve: Callable[[dict[str, Any]], admin.Failure | None] = lambda _: None
        self.calls = 0
        self.writes: list[data.WriteRequest] = []
        self.is_running = threading.Event()
        self.is_running.set()
        self.server = grpc.server(ThreadPoolExecutor(64))
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        payload = data.Payload(data=str(node_id).encode())
        self.add("admin.v1.Admin", "Status", lambda _: admin.StatusResponse(status=self.status()))
        self.add("admin.v1.Admin", "BeginSession", lambda _: admin.Session(random=next(RANDOM)))
        self.add(
            "data.v1.Data",
            "Write",
            lambda at: data.WriteResponse(failure=self.count(at), responses=[payload]),
        )
        self.add(
            "data.v1.Data", "Query", lambda at: data.QueryResponse(failure=self.count(at), output=payload)
        )
        self.server.start()

    def add(self, service: str, method: str, respond: Callable[[dict[str, Any]], Any]) -> None:
        def handle(body: bytes, context: grpc.ServicerContext) -> Any:  # noqa: ANN401
            self.is_running.wait()
            if method == "Write":
                self.writes.append(data.WriteRequest.FromString(body))
            context.send_initial_metadata(((CLUSTER_ID, "1" * 32),))
            return respond(dict(context.invocation_metadata())).SerializeToString()

        handlers: dict[str, Any] = {method: grpc.unary_unary_rpc_method_handler(handle)}
        handler = grpc.method_handlers_generic_handler(f"openconsensus.{service}", handlers)
        self.server.add_generic_rpc_handlers([handler])

    def status(self) -> admin.NodeStatus:
        membership = admin.Membership(index=1, members=self.members)
        return admin.NodeStatus(id=self.id, leader=self.leader, standing="voter", membership=membership)

    def count(self, metadata: dict[str, Any]) -> admin.Failure | None:
        self.calls += 1
        return self.serve(metadata)


class Routing(unittest.TestCase):
    def setUp(self) -> None:
        self.members: list[admin.Member] = []
        self.one, self.two = Node(1, self.members), Node(2, self.members)
        self.has_ended = threading.Event()
        for node in (self.one, self.two):
            self.members.append(admin.Member(id=node.id, address=node.address, kind="voter"))
            self.addCleanup(node.server.stop, None)
            self.addCleanup(node.is_running.set)
        self.addCleanup(self.has_ended.set)

    def client(self, timeout: float = TIMEOUT) -> Client[Any, Any, Any, Any]:
        """Has to learn of the second node from the first."""
        client: Client[Any, Any, Any, Any] = Client([self.one.address], timeout=timeout)
        return self.enterContext(client)

    def block(self, seconds: float) -> None:
        self.has_ended.wait(seconds)

    def test_a_slow_call_on_a_healthy_node_runs_once(self) -> None:
        client = self.client()
        self.one.serve = lambda _: self.block(5.5)
        with ThreadPoolExecutor() as pool:
            write = pool.submit(client.write, 0)
            self.assertEqual((client.query(0)[0], write.result()), (1, 1))
        self.assertEqual((self.one.calls, self.two.calls), (2, 0))

    def test_calls_with_a_short_timeout_keep_it_and_leave_a_hung_node(self) -> None:
        client = self.client(timeout=0.4)
        self.one.is_running.clear()
        start = time.monotonic()
        with self.assertRaises(OutcomeUnknown):
            client.write(0)
        self.assertLess(time.monotonic() - start, 2)
        while time.monotonic() < start + TIMEOUT:
            try:
                return self.assertEqual(client.write(0), 2)
            except (OutcomeUnknown, Unavailable):
                pass
        self.fail("the client has stayed on the hung node")

    def test_a_call_leaves_a_node_without_a_leader(self) -> None:
        client = self.client()
        self.one.leader, self.one.serve = None, lambda _: self.block(2 * TIMEOUT)
        self.assertEqual(client.query(0)[0], 2)

    def test_a_write_is_retried_once_its_node_names_another_leader(self) -> None:
        client, hint = (
            self.client(),
            admin.Failure(kind=admin.Failure.NOT_LEADER, leader_address=self.two.address),
        )
        self.one.leader = 2
        self.one.serve = lambda _: self.block(2 * TIMEOUT) if self.one.calls == 1 else hint
        self.assertEqual(client.write(0), 2)

    def test_a_follower_proxies_to_a_leader_that_is_unreachable(self) -> None:
        client, hint = (
            self.client(),
            admin.Failure(kind=admin.Failure.NOT_LEADER, leader_address=self.two.address),
        )
        self.two.server.stop(None).wait()
        self.one.leader = 2
        self.one.serve = lambda metadata: None if metadata.get(FORWARD_KEY) == self.two.address else hint
        self.assertEqual(client.write(0), 1)

    def test_writes_in_flight_share_no_session(self) -> None:
        client, all_arrived = self.client(), threading.Barrier(4, timeout=TIMEOUT)

        def serve(_: object) -> None:
            all_arrived.wait()

        self.one.serve = serve
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(client.write, range(4)))
        self.assertEqual(len({write.session.random for write in self.one.writes}), 4)

    def test_a_busy_node_gets_few_retries_and_the_write_has_no_effect(self) -> None:
        client = self.client(timeout=1.5)
        self.one.serve = lambda _: admin.Failure(kind=admin.Failure.BUSY)
        with self.assertRaises(Busy):
            client.write(0)
        self.assertLess(self.one.calls, 11)
        self.assertEqual(self.two.calls, 0)

    def test_a_write_is_retried_with_its_number_until_the_node_is_no_longer_busy(self) -> None:
        client, start = self.client(), time.monotonic()
        self.one.serve = lambda _: admin.Failure(kind=admin.Failure.BUSY) if self.one.calls < 7 else None
        self.assertEqual(client.write(0), 1)
        self.assertEqual(self.one.writes, self.one.writes[:1] * 7)
        self.assertLess(0.3, time.monotonic() - start)

    def test_no_retry_at_a_busy_node_is_cut_off_by_the_deadline(self) -> None:
        def serve(_: object) -> admin.Failure:
            self.block(0.6)
            return admin.Failure(kind=admin.Failure.BUSY)

        client, self.one.serve = self.client(timeout=1), serve
        with self.assertRaises(Busy):
            client.write(0)

    def test_busy_does_not_hide_an_earlier_unknown_outcome(self) -> None:
        client, kinds = self.client(timeout=0.4), iter([admin.Failure.UNKNOWN])
        self.one.serve = self.two.serve = lambda _: admin.Failure(kind=next(kinds, admin.Failure.BUSY))
        with self.assertRaises(OutcomeUnknown):
            client.write(0)

    def test_an_expired_session_is_replaced_unless_the_write_may_have_been_applied(self) -> None:
        client, expired = self.client(), admin.Failure(kind=admin.Failure.SESSION_OVER)
        script = iter([expired, None, admin.Failure(kind=admin.Failure.UNKNOWN), expired])
        self.one.serve = self.two.serve = lambda _: next(script)
        self.assertEqual(client.write(0), 1)
        with self.assertRaises(OutcomeUnknown):
            client.write(0)

    def test_the_text_of_a_rejection_does_not_end_the_retries(self) -> None:
        self.members.pop()
        script = iter([admin.Failure(kind=admin.Failure.NOT_READY, text="certificate verification")] * 3)
        self.one.serve = lambda _: next(script, None)
        self.assertEqual(self.client().query(0)[0], 1)

    def test_a_query_fails_at_once_if_only_a_witness_is_reachable(self) -> None:
        self.members[0].kind = "witness"
        client = self.client()
        self.one.serve = lambda _: admin.Failure(kind=admin.Failure.NOT_READY, text="this node is a witness")
        self.assertEqual(client.query(0)[0], 2)
        self.two.server.stop(None).wait()
        with self.assertRaisesRegex(Rejected, "witness"):
            client.query(0)
