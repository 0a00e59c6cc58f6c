"""Runs the client against a node of the lease example, through a faulty relay. $LEASE names the binary."""

import contextlib
import socket
import tempfile
import threading
import time
import unittest
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any

from service_client import Client, Unavailable
from test_service_client import TIMEOUT, LeaseClient, acquire, free_addresses, serve, without_expiries

# Twice the promise, for a loaded machine.
RECOVERY_SECONDS = 6
LARGE_BYTES = 350_000
# A large message takes longer than the client needs to detect a dead connection.
THIN_BYTES_PER_SECOND = 100_000


class Relay:
    """Forwards TCP connections, each at its own rate."""

    def __init__(self, target: str) -> None:
        self.bytes_per_second = float("inf")
        self._sent: Counter[socket.socket] = Counter()
        self._target = ("127.0.0.1", int(target.split(":")[1]))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._sockets = [self._listener]
        self._dead: set[socket.socket] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def forget_connections(self) -> None:
        """Drops all data of the open connections from now on, as a NAT does that has lost its entries."""
        self._dead = set(self._sockets)

    def forget_connections_that_sent(self, bytes_min: int) -> None:
        self._dead = {one for one in self._sockets if bytes_min <= self._sent[one]}

    def forwarded_bytes(self) -> int:
        return sum(self._sent[one] for one in self._sockets)

    def close(self) -> None:
        for one in self._sockets:
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            one.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near = self._listener.accept()[0]
                self._sockets.append(near)
                with contextlib.suppress(ConnectionRefusedError):
                    far = socket.create_connection(self._target)
                    self._sockets.append(far)
                    for pair in ((near, far), (far, near)):
                        threading.Thread(target=self._copy, args=pair, daemon=True).start()
                    continue
                near.close()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(4096):
                if source not in self._dead:
                    self._sent[source] += len(data)
                    sink.sendall(data)
                    time.sleep(len(data) / self.bytes_per_second)  # paces
            if source not in self._dead:
                sink.shutdown(socket.SHUT_RDWR)


class Network(unittest.TestCase):
    """The tests share one node, because it is slow to start."""

    relay: Relay

    @classmethod
    def setUpClass(cls) -> None:
        [address], directory = free_addresses(1), cls.enterClassContext(tempfile.TemporaryDirectory())
        cls.relay, owner = cls.enterClassContext(contextlib.closing(Relay(address))), unittest.TestCase()
        cls.addClassCleanup(owner.doCleanups)
        serve(owner, address, [cls.relay.address], directory, f"--advertise={cls.relay.address}")

    def setUp(self) -> None:
        self.relay.bytes_per_second = float("inf")
        self.pool = self.enterContext(ThreadPoolExecutor())
        self.client, self.other = self.connect(), self.connect()
        self.client.write(acquire("started"))

    def connect(self, timeout: float = TIMEOUT) -> LeaseClient:
        client: LeaseClient = Client([self.relay.address], timeout=timeout)
        return self.enterContext(client)

    def test_calls_in_flight_leave_a_dead_connection(self) -> None:
        subscription = without_expiries(self.other, self.client.query("n")[1])
        before = self.client.write(acquire("before"))
        self.assertEqual(next(subscription).response, before)
        self.relay.forget_connections()
        write = self.pool.submit(self.client.write, acquire("after"))
        query = self.pool.submit(self.client.query, "before")
        applied = self.pool.submit(next, subscription)
        self.assertFalse(wait([write, query, applied], RECOVERY_SECONDS).not_done)
        self.assertEqual((query.result()[0], applied.result().response), (before, write.result()))

    def test_large_requests_with_a_short_timeout_leave_their_dead_connection(self) -> None:
        client, name = self.connect(timeout=0.5), "n" * LARGE_BYTES

        def query_until_served() -> None:
            deadline = time.monotonic() + RECOVERY_SECONDS
            while time.monotonic() < deadline:
                with contextlib.suppress(Unavailable):
                    return self.assertIsNone(client.query(name)[0])
            self.fail("the client has stayed on the dead connection")

        query_until_served()
        self.relay.forget_connections_that_sent(LARGE_BYTES)
        query_until_served()

    def test_large_messages_on_a_thin_link_are_sent_once(self) -> None:
        subscription = without_expiries(self.other, self.client.query("started")[1])
        # Only a release may have a long name.
        command, other = ({"Release": {"name": first * LARGE_BYTES, "holder": "a"}} for first in "sw")
        writer, reader = self.connect(), self.connect()
        self.client.write(command)
        self.relay.bytes_per_second, before = THIN_BYTES_PER_SECOND * 3 // 4, self.relay.forwarded_bytes()
        page = self.pool.submit(next, subscription)
        query = self.pool.submit(reader.query, "q" * LARGE_BYTES)
        write = self.pool.submit(writer.write, other)
        calls: list[Future[Any]] = [page, query, write]
        self.assertFalse(wait(calls, TIMEOUT / 2).not_done)
        self.assertLess(self.relay.forwarded_bytes() - before, 3.5 * LARGE_BYTES)
        self.assertTrue(page.result().command == command)
        self.assertEqual((query.result()[0], write.result()), (None, None))

    def test_large_response_on_a_thin_link_is_sent_once(self) -> None:
        granted, denials = self.client.write(acquire("n", "h" * 256)), LARGE_BYTES // 320
        self.relay.bytes_per_second, before = THIN_BYTES_PER_SECOND // 3, self.relay.forwarded_bytes()
        self.assertTrue(self.client.write_many([acquire("n")] * denials) == [granted] * denials)
        self.assertLess(self.relay.forwarded_bytes() - before, 1.9 * LARGE_BYTES)
