"""Runs stock grpcio, with default limits, against a follower. $KV names the binary."""

import itertools
import multiprocessing
import os
import socket
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

import kv_pb2 as pb
from kv_client import Client, KvError
from kv_pb2_grpc import KvStub

TIMEOUT = 60


def free_addresses() -> list[str]:
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        return [f"127.0.0.1:{server.getsockname()[1]}" for server in (one, other)]


class StockClient(unittest.TestCase):
    def setUp(self) -> None:
        kv, addresses = os.environ["KV"], free_addresses()
        self.nodes = []
        for node_id, address in enumerate(addresses, 1):
            command = [kv, "--log=error", "serve", f"--id={node_id}", f"--listen={address}"]
            command += [f"--data-dir={self.enterContext(tempfile.TemporaryDirectory())}"]
            command += [f"--init=1={addresses[0]},2={addresses[1]}", "--election-timeout-ms=5000"]
            command += ["--disk-reserve-bytes=0", "--log-segment-bytes=1048576"]
            self.nodes.append(self.enterContext(subprocess.Popen(command, stdout=subprocess.DEVNULL)))
            self.addCleanup(self.nodes[-1].kill)
        for arguments in (["put", "started", "yes"], ["get", "started"]):
            options = [f"--endpoints={addresses[1]}", f"--timeout={TIMEOUT}"]
            subprocess.run([kv, *arguments, *options], check=True, stdout=subprocess.DEVNULL)
        self.channel = self.enterContext(grpc.insecure_channel(addresses[1]))

    def test_the_largest_value_fits_every_response(self) -> None:
        client = Client(self.channel, timeout=TIMEOUT)
        # A command counts its key, its value and 64 bytes.
        largest = os.urandom((4 << 20) - 65)
        pairs = [("a", bytes(200_000)), ("b", largest), ("c", b"")]
        for key, value in pairs:
            client.put(key, value)
        with self.assertRaises(KvError) as rejected:
            client.put("b", largest + b"x")
        self.assertEqual(rejected.exception.kind, pb.Failure.TOO_LARGE)
        self.assertTrue([client.get(key) for key in "bcd"] == [largest, b"", None])
        with self.subTest("scan"):
            self.assertTrue(list(client.scan("a", "d")) == pairs)
        with self.subTest("watch"):
            entries = itertools.islice(client.watch("a", "d", after=0), len(pairs))
            self.assertTrue([(change.key, change.value) for one in entries for change in one.keys] == pairs)
        with self.subTest("backup"):
            parts = KvStub(self.channel).Backup(pb.BackupRequest())
            self.assertGreater(sum(len(part.data) for part in parts), len(largest))

    def test_a_write_for_another_cluster_is_rejected(self) -> None:
        with self.assertRaises(grpc.RpcError) as rejected:
            Client(self.channel, cluster_id="1" * 32).put("k", b"v")
        self.assertEqual(rejected.exception.code(), grpc.StatusCode.FAILED_PRECONDITION)
        self.assertIsNone(Client(self.channel).get("k"))

    def test_threads_lose_no_write_and_a_forked_child_is_rejected(self) -> None:
        client, keys = Client(self.channel, timeout=TIMEOUT), [f"k{number:03}" for number in range(200)]
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(client.put, keys, itertools.repeat(b"v")))
        self.assertEqual([key for key, _ in client.scan("k", "l")], keys)

        def put() -> None:
            self.assertRaisesRegex(RuntimeError, "parent process", client.put, "child", b"v")

        child = multiprocessing.get_context("fork").Process(target=put)
        child.start()
        self.addCleanup(child.kill)
        child.join(TIMEOUT)
        self.assertEqual(child.exitcode, 0)

    def test_health_follows_the_quorum(self) -> None:
        health: Any = HealthStub(self.channel)  # Its type stubs lack the methods.
        statuses = (response.status for response in health.Watch(HealthCheckRequest(), timeout=TIMEOUT))
        self.assertIn(HealthCheckResponse.SERVING, statuses)
        self.nodes[0].kill()
        self.assertIn(HealthCheckResponse.NOT_SERVING, statuses)
        response = health.Check(HealthCheckRequest(service="kv.v1.Kv"))
        self.assertEqual(response.status, HealthCheckResponse.NOT_SERVING)
        with self.assertRaises(grpc.RpcError) as unknown:
            health.Check(HealthCheckRequest(service="other"))
        self.assertEqual(unknown.exception.code(), grpc.StatusCode.NOT_FOUND)

    def test_reflection_describes_the_schema(self) -> None:
        database = ProtoReflectionDescriptorDatabase(self.channel)
        self.assertLessEqual({"kv.v1.Kv", "grpc.health.v1.Health"}, set(database.get_services()))
        served = DescriptorPool(database).FindServiceByName("kv.v1.Kv")
        expected = pb.DESCRIPTOR.services_by_name["Kv"]
        self.assertEqual(set(served.methods_by_name), set(expected.methods_by_name))
