"""Runs the client against three nodes of the lease example. $LEASE names the binary."""

import contextlib
import json
import multiprocessing
import os
import signal
import socket
import subprocess
import tempfile
import time
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import admin_pb2 as admin
from service_client import Applied, Client, ClusterChanged, Gap, Rejected, ServiceError, Unavailable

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


def serve(
    test: unittest.TestCase, address: str, peers: list[str], directory: str, *flags: str
) -> "subprocess.Popen[bytes]":
    command = [os.environ["LEASE"], "--log=error", "serve", f"--listen={address}", *flags]
    command += [f"--peers={','.join(peers)}", f"--data-dir={directory}/{address[-5:]}"]
    command += ["--election-timeout-ms=500", "--disk-reserve-bytes=0", "--log-segment-bytes=65536"]
    node = test.enterContext(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    test.addCleanup(node.kill)
    return node


class Leases(unittest.TestCase):
    def setUp(self) -> None:
        self.addresses, self.directory = free_addresses(3), self.enterContext(tempfile.TemporaryDirectory())
        self.nodes = {address: self.start(address) for address in self.addresses}
        self.client: LeaseClient = self.enterContext(Client(self.addresses, timeout=TIMEOUT))
        self.client.write(acquire("started"))

    def start(self, address: str) -> "subprocess.Popen[bytes]":
        return serve(self, address, self.addresses, self.directory)

    def leader(self) -> str:
        status = json.loads(self.run_command("status", "--json"))
        members = json.loads(self.run_command("member", "list", "--json"))["members"]
        return str(next(member["address"] for member in members if member["id"] == status["leader"]))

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

    def check_failover(self, fault: signal.Signals) -> None:
        leader = self.leader()
        client: LeaseClient = self.enterContext(Client([leader], timeout=TIMEOUT))
        watcher: LeaseClient = self.enterContext(Client([leader], timeout=TIMEOUT))
        subscription = without_expiries(watcher, client.query("n")[1])
        before = client.write(acquire("n"))
        self.assertEqual(next(subscription).response, before)
        self.nodes[leader].send_signal(fault)
        start = time.monotonic()
        after = [client.write(acquire("n")) for _ in range(3)]
        self.assertEqual([next(subscription).response for _ in after], after)
        self.assertLess(before["token"][0], after[0]["token"][0])
        self.assertLess(time.monotonic() - start, TIMEOUT / 2)

    def test_writes_and_a_subscription_continue_after_the_leader_is_killed(self) -> None:
        self.check_failover(signal.SIGKILL)

    def test_writes_and_a_subscription_continue_while_the_leader_hangs(self) -> None:
        self.check_failover(signal.SIGSTOP)

    def acquire_and_check(self, name: str) -> None:
        granted = self.client.write(acquire(name, name))
        self.assertEqual((granted["holder"], self.client.query(name)[0]), (name, granted))

    def test_every_write_of_forked_children_and_their_parent_is_applied(self) -> None:
        for name in "abc":
            child = multiprocessing.get_context("fork").Process(target=self.acquire_and_check, args=[name])
            child.start()
            self.addCleanup(child.kill)
            self.acquire_and_check(f"parent of {name}")
            child.join(TIMEOUT)
            self.assertEqual(child.exitcode, 0)

    def test_every_write_of_concurrent_threads_is_applied(self) -> None:
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(self.acquire_and_check, map(str, range(200))))

    def test_a_subscription_reports_a_gap(self) -> None:
        with self.assertRaises(Gap):
            next(self.client.subscribe(1 << 40))

    def test_a_restored_cluster_rejects_an_index_without_its_cluster_id(self) -> None:
        backup, [address] = f"{self.directory}/backup", free_addresses(1)
        self.run_command("backup", backup)
        for node in self.nodes.values():
            node.kill()
        restore = ["restore", backup, f"--address={address}", f"--data-dir={self.directory}/{address[-5:]}"]
        subprocess.run([os.environ["LEASE"], *restore], check=True, capture_output=True)
        serve(self, address, [address], self.directory)
        client: LeaseClient = self.enterContext(Client([address], timeout=TIMEOUT))
        client.write(acquire("first"))
        _, index = client.query("first")
        client.write(acquire("second"))
        self.assertEqual(next(without_expiries(client, index)).command, acquire("second"))
        with Client[Any, Any, str, Any]([address], client.cluster_id, timeout=TIMEOUT) as pinned:
            self.assertEqual(next(without_expiries(pinned, index)).command, acquire("second"))
        with (
            Client[Any, Any, str, Any]([address], timeout=TIMEOUT) as other,
            self.assertRaisesRegex(Gap, "predecessor"),
        ):
            next(other.subscribe(index))

    def test_another_cluster_id_is_rejected(self) -> None:
        with self.assertRaises(ClusterChanged):
            Client(self.addresses, cluster_id="1" * 32, timeout=TIMEOUT)


class Limits(unittest.TestCase):
    def test_a_write_beyond_the_connection_limit_has_no_effect(self) -> None:
        [address], directory = free_addresses(1), self.enterContext(tempfile.TemporaryDirectory())
        serve(self, address, [address], directory, "--client-connections=1")
        holder: LeaseClient = self.enterContext(Client([address], timeout=TIMEOUT))
        holder.write(acquire("first"))
        late: LeaseClient = self.enterContext(Client([address], timeout=2))
        with self.assertRaises(Unavailable):
            late.write(acquire("second"))


class Tls(unittest.TestCase):
    def test_the_manual_connects_and_a_wrong_name_or_certificate_fails_with_its_cause(self) -> None:
        manual = (Path(__file__).resolve().parent / "README.md").read_text()
        [address], directory = free_addresses(1), self.enterContext(tempfile.TemporaryDirectory())
        code = (
            manual.split("## TLS")[1]
            .split("```")[1]
            .removeprefix("python")
            .replace("127.0.0.1:7001", address)
        )
        code = code.replace("Client(", f"Client(timeout={TIMEOUT}, endpoints=")
        certs = f"{directory}/certs"
        subprocess.run([os.environ["LEASE"], "certs", certs], check=True, capture_output=True)
        flags = [
            f"--tls-cert={certs}/node.pem",
            f"--tls-key={certs}/node-key.pem",
            f"--tls-ca={certs}/ca.pem",
        ]
        serve(self, address, [address], directory, *flags)
        names: dict[str, Any] = {}
        with contextlib.chdir(directory):
            exec(code, names)
            with names["client"] as client:
                self.assertEqual(client.write(acquire("n"))["holder"], "a")
            with self.assertRaisesRegex(ServiceError, "(?i)verification|peer name") as failed:
                exec(code.replace("node.lease.", "node.other."), names)
            self.assertIs(type(failed.exception), ServiceError)
            subprocess.run([os.environ["LEASE"], "certs", "other"], check=True, capture_output=True)
            with self.assertRaisesRegex(ServiceError, "rejected this certificate"):
                exec(code.replace('"client', '"../other/client'), names)
