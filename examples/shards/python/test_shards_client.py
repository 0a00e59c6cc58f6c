"""Runs the client against a host with two regions. SHARDS names the binary."""

import json
import os
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import grpc
from shards_client import Client, Transaction


class ClientTest(unittest.TestCase):
    client: Client

    @classmethod
    def setUpClass(cls) -> None:
        shards, data = os.environ["SHARDS"], cls.enterClassContext(tempfile.TemporaryDirectory())
        serve = [shards, "serve", "1", "--listen", "127.0.0.1:0", "--data-dir", data]
        serve += ["--disk-reserve-bytes=0"]
        host = cls.enterClassContext(subprocess.Popen(serve, stdout=subprocess.PIPE, text=True))
        cls.addClassCleanup(host.kill)
        assert host.stdout
        address, deadline = host.stdout.readline().split()[-1], time.monotonic() + 60
        regions = [shards, "regions", "--json", "--hosts", address]
        while all(region["start"] != "m" for region in json.loads(subprocess.check_output(regions))):
            assert time.monotonic() < deadline, "the region did not split"
            subprocess.check_call([shards, "split", "m", "--hosts", address])
            time.sleep(0.1)
        cls.client = Client(cls.enterClassContext(grpc.insecure_channel(address)))

    def tearDown(self) -> None:
        for key, _ in self.client.scan():
            self.client.put(key, None)

    def assert_fails(self, code: grpc.StatusCode, call: Callable[[], object]) -> None:
        with self.assertRaises(grpc.RpcError) as caught:
            call()
        self.assertEqual(caught.exception.code(), code, caught.exception.details())

    def test_an_empty_value_is_not_a_deletion(self) -> None:
        for value in (b"\xff\0", b"", None):
            self.client.put(b"\xfe", value)
            self.assertEqual(self.client.get(b"\xfe"), value)

    def test_a_scan_is_one_snapshot_and_may_exceed_the_message_limit(self) -> None:
        pairs = [(bytes([key]), bytes([key]) * 600_000) for key in b"abcdefgz"]
        for key, value in pairs:
            self.client.put(key, value)
        scan = self.client.scan()
        first = next(scan)
        self.client.put(b"z", b"later")
        self.assertTrue([first, *scan] == pairs)

    def test_concurrent_transfers_lose_no_update(self) -> None:
        def transfer(transaction: Transaction) -> None:
            for key, change in ((b"a", -1), (b"z", 1)):
                transaction.put(key, b"%d" % (int(transaction.get(key) or 0) + change))

        with ThreadPoolExecutor(3) as pool:
            list(pool.map(self.client.transact, [transfer] * 9))
        self.assertEqual(dict(self.client.scan()), {b"a": b"-9", b"z": b"9"})

    def test_a_repeated_commit_applies_once_and_a_conflict_not_at_all(self) -> None:
        for other in (b"b", b"z"):
            winner, loser = self.client.begin(), self.client.begin()
            for key in (b"a", other):
                winner.put(key, b"won")
                loser.put(key, b"lost")
            timestamp = winner.commit()
            self.client.put(other, b"later")
            self.assertEqual(winner.commit(), timestamp)
            self.assert_fails(grpc.StatusCode.ABORTED, loser.commit)
            self.assertEqual((self.client.get(b"a"), self.client.get(other)), (b"won", b"later"))

    def test_sizes_and_timestamps_are_validated(self) -> None:
        invalid = grpc.StatusCode.INVALID_ARGUMENT
        self.assert_fails(invalid, lambda: self.client.put(b"k" * 4097, b""))
        self.assert_fails(invalid, lambda: self.client.put(b"k", bytes(4 << 20)))
        self.assert_fails(invalid, lambda: self.client.get(b"k", 1 << 63))
        for timestamp in (0, 1, 1 << 63):
            transaction = Transaction(self.client, timestamp)
            transaction.put(b"a", b"")
            transaction.put(b"z", b"")
            self.assert_fails(invalid, transaction.commit)
        self.assertEqual(list(self.client.scan()), [])
