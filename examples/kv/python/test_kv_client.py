"""Runs stock grpcio, with default limits, against a follower. $KV names the binary."""

import itertools
import multiprocessing
import os
import socket
import subprocess
import tempfile
import time
import unittest
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

import kv_pb2 as pb
from admin_pb2 import BackupRequest, StatusRequest
from admin_pb2_grpc import AdminStub
from kv_client import CLUSTER_ID, Client, KvError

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
        self.address = addresses[1]
        self.channel = self.enterContext(grpc.insecure_channel(self.address))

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
            parts = AdminStub(self.channel).Backup(BackupRequest())
            self.assertGreater(sum(len(part.data) for part in parts), len(largest))

    def test_a_restored_cluster_rejects_an_index_without_its_cluster_id(self) -> None:
        kv, directory = os.environ["KV"], self.enterContext(tempfile.TemporaryDirectory())
        backup, data, address = f"{directory}/backup", f"--data-dir={directory}/data", free_addresses()[0]
        subprocess.run([kv, "backup", backup, f"--endpoints={self.address}"], check=True, capture_output=True)
        for node in self.nodes:
            node.kill()
        subprocess.run([kv, "restore", backup, f"--address={address}", data], check=True, capture_output=True)
        command = [kv, "--log=error", "serve", f"--listen={address}", data, "--disk-reserve-bytes=0"]
        self.addCleanup(self.enterContext(subprocess.Popen(command, stdout=subprocess.DEVNULL)).kill)
        put = [kv, "put", "k", "1", f"--endpoints={address}", f"--timeout={TIMEOUT}"]
        subprocess.run(put, check=True, stdout=subprocess.DEVNULL)
        channel = self.enterContext(grpc.insecure_channel(address))
        index = AdminStub(channel).Status(StatusRequest()).status.last_index
        client = Client(channel, timeout=TIMEOUT)
        client.put("k", b"2")
        with self.assertRaisesRegex(KvError, "predecessor"):
            next(client.watch("k", None, index))
        pinned = Client(channel, client.cluster_id, TIMEOUT)
        self.assertEqual(next(pinned.watch("k", None, index)).keys[0].value, b"2")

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


class Overload(unittest.TestCase):
    """Against a scripted node, because a real one cannot be made busy on demand."""

    def client(
        self, kinds: Iterable["pb.Failure.Kind.ValueType"], timeout: float, delay: float = 0
    ) -> Client:
        """Its node fails a write with each of `kinds`, and then succeeds."""
        self.requests: list[bytes] = []
        failures = (pb.Failure(kind=kind) for kind in kinds)

        def apply(request: bytes, _: grpc.ServicerContext) -> bytes:
            self.requests.append(request)
            time.sleep(delay)  # paces
            return pb.ApplyResponse(failure=next(failures, None)).SerializeToString()

        def begin_session(_: bytes, context: grpc.ServicerContext) -> bytes:
            context.send_initial_metadata(((CLUSTER_ID, "1" * 32),))
            return pb.Session(random=1).SerializeToString()

        handlers: dict[str, Any] = {
            "Apply": grpc.unary_unary_rpc_method_handler(apply),
            "BeginSession": grpc.unary_unary_rpc_method_handler(begin_session),
        }
        server = grpc.server(
            ThreadPoolExecutor(), [grpc.method_handlers_generic_handler("kv.v1.Kv", handlers)]
        )
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        self.addCleanup(server.stop, None)
        return Client(self.enterContext(grpc.insecure_channel(f"127.0.0.1:{port}")), timeout=timeout)

    def failure_of_put(self, client: Client) -> "pb.Failure.Kind.ValueType":
        with self.assertRaises(KvError) as failed:
            client.put("k", b"v")
        return failed.exception.kind

    def test_a_write_is_retried_with_its_number_until_the_node_is_no_longer_busy(self) -> None:
        client, start = self.client([pb.Failure.BUSY] * 5, TIMEOUT), time.monotonic()
        client.put("k", b"v")
        self.assertEqual(self.requests, self.requests[:1] * 6)
        self.assertLess(0.3, time.monotonic() - start)

    def test_a_busy_node_gets_few_retries(self) -> None:
        client = self.client(itertools.repeat(pb.Failure.BUSY), 1)
        self.assertEqual(self.failure_of_put(client), pb.Failure.BUSY)
        self.assertLess(len(self.requests), 8)

    def test_no_retry_at_a_busy_node_is_cut_off_by_the_deadline(self) -> None:
        client = self.client(itertools.repeat(pb.Failure.BUSY), 1, delay=0.6)
        self.assertEqual(self.failure_of_put(client), pb.Failure.BUSY)

    def test_busy_does_not_hide_an_earlier_unknown_outcome(self) -> None:
        client = self.client(itertools.chain([pb.Failure.UNKNOWN], itertools.repeat(pb.Failure.BUSY)), 0.5)
        self.assertEqual(self.failure_of_put(client), pb.Failure.UNKNOWN)
