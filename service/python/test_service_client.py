"""Runs the client against three nodes of the lease example. $LEASE names the binary."""

import contextlib
import json
import os
import socket
import subprocess
import tempfile
import unittest
from collections.abc import Iterator
from typing import Any

import admin_pb2 as admin
from service_client import Applied, Client, ClusterChanged, Gap, Rejected

TIMEOUT = 60

LeaseClient = Client[Any, Any, str, Any]


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{server.getsockname()[1]}" for server in servers]


def acquire(name: str, holder: str = "a") -> dict[str, Any]:
    return {"Acquire": {"name": name, "holder": holder, "seconds": 3600}}


def without_expiries(client: LeaseClient, after: int) -> Iterator[Applied[Any, Any]]:
    return (applied for applied in client.subscribe(after) if applied.command != "Expire")


class Leases(unittest.TestCase):
    def setUp(self) -> None:
        self.addresses, self.directory = free_addresses(3), self.enterContext(tempfile.TemporaryDirectory())
        self.nodes = {address: self.start(address) for address in self.addresses}
        self.client: LeaseClient = self.enterContext(Client(self.addresses, timeout=TIMEOUT))
        self.client.write(acquire("started"))

    def start(self, address: str) -> "subprocess.Popen[bytes]":
        command = [os.environ["LEASE"], "--log=error", "serve", f"--listen={address}"]
        command += [f"--peers={','.join(self.addresses)}", f"--data-dir={self.directory}/{address[-5:]}"]
        command += ["--election-timeout-ms=500", "--disk-reserve-bytes=0", "--log-segment-bytes=65536"]
        node = self.enterContext(subprocess.Popen(command, stdout=subprocess.DEVNULL))
        self.addCleanup(node.kill)
        return node

    def run_command(self, *arguments: str) -> str:
        options = [f"--endpoints={','.join(self.addresses)}", f"--timeout={TIMEOUT}"]
        return subprocess.check_output([os.environ["LEASE"], *arguments, *options], text=True)

    def test_writes_are_visible_in_every_read_mode(self) -> None:
        granted, denied = self.client.write_many([acquire("n", "a"), acquire("n", "b")])
        self.assertEqual((granted["holder"], denied), ("a", granted))
        lease, index = self.client.query("n")
        self.assertEqual(lease, granted)
        for address in self.addresses:
            client: LeaseClient = self.enterContext(Client([address], timeout=TIMEOUT))
            self.assertEqual(client.query("n", entry=index)[0], granted)
            self.assertEqual(client.query("n", within_ms=0)[0], granted)
            self.assertEqual(client.query("n", consistency=admin.LOCAL)[0], granted)

    def test_an_invalid_command_rejects_its_whole_request(self) -> None:
        with self.assertRaises(Rejected) as rejected:
            self.client.write_many([acquire("n"), {"Acquire": {"name": "n"}}])
        self.assertEqual(rejected.exception.failure.kind, admin.Failure.REFUSED)
        self.assertIsNone(self.client.query("n")[0])
        self.assertEqual(self.client.write(acquire("n"))["holder"], "a")

    def test_writes_and_a_subscription_continue_after_the_leader_is_killed(self) -> None:
        subscription = without_expiries(self.client, self.client.query("n")[1])
        before = self.client.write(acquire("n"))
        self.assertEqual(next(subscription).response, before)
        status = json.loads(self.run_command("status", "--json"))
        members = json.loads(self.run_command("member", "list", "--json"))["members"]
        self.nodes[next(member["address"] for member in members if member["id"] == status["leader"])].kill()
        after = [self.client.write(acquire("n")) for _ in range(3)]
        self.assertEqual([next(subscription).response for _ in after], after)
        self.assertLess(before["token"][0], after[0]["token"][0])

    def test_a_subscription_reports_a_gap(self) -> None:
        with self.assertRaises(Gap):
            next(self.client.subscribe(1 << 40))

    def test_another_cluster_id_is_rejected(self) -> None:
        with self.assertRaises(ClusterChanged):
            Client(self.addresses, cluster_id="1" * 32, timeout=TIMEOUT)
