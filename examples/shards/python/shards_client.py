"""A client of the typed API of shards. ../README.md shows how to generate the two api_pb2 modules."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

import api_pb2 as api
import grpc
from api_pb2_grpc import StoreStub

T = TypeVar("T")


class Client:
    """Talks to one host, which routes each request. Failures raise grpc.RpcError; see api.proto."""

    def __init__(self, channel: grpc.Channel, timeout: float = 30) -> None:
        self.stub = StoreStub(channel)
        self.timeout = timeout

    def get(self, key: bytes, timestamp: int = 0) -> bytes | None:
        """Returns the latest value, or that of a snapshot. None means the key is absent."""
        response = self.stub.Get(api.GetRequest(key=key, timestamp=timestamp), timeout=self.timeout)
        return response.value if response.HasField("value") else None

    def put(self, key: bytes, value: bytes | None) -> None:
        """Sets a key. None deletes it."""
        self.stub.Put(api.Write(key=key, value=value), timeout=self.timeout)

    def scan(self, start: bytes = b"", end: bytes = b"", timestamp: int = 0) -> Iterator[tuple[bytes, bytes]]:
        """Yields the pairs of one snapshot in key order. An empty end is no end."""
        while True:
            request = api.ScanRequest(start=start, end=end, timestamp=timestamp)
            page = self.stub.Scan(request, timeout=self.timeout)
            yield from ((pair.key, pair.value) for pair in page.pairs)
            if not page.more:
                return
            start, timestamp = page.pairs[-1].key + b"\0", page.timestamp

    def begin(self) -> Transaction:
        """Starts a transaction with snapshot isolation."""
        return Transaction(self, self.stub.Begin(api.BeginRequest(), timeout=self.timeout).timestamp)

    def transact(self, work: Callable[[Transaction], T]) -> T:
        """Runs work and commits. After a conflict it starts over, until the timeout."""
        deadline = time.monotonic() + self.timeout
        while True:
            transaction = self.begin()
            try:
                result = work(transaction)
                transaction.commit()
                return result
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.ABORTED or deadline < time.monotonic():
                    raise
            time.sleep(random.uniform(0, 0.05))


class Transaction:
    """Reads one snapshot, and buffers its writes until commit."""

    def __init__(self, client: Client, timestamp: int) -> None:
        self.timestamp = timestamp
        self._client = client
        self._writes: dict[bytes, bytes | None] = {}
        self._sent = False

    def get(self, key: bytes) -> bytes | None:
        """Returns the transaction's own write, or else the value in its snapshot."""
        return self._writes[key] if key in self._writes else self._client.get(key, self.timestamp)

    def put(self, key: bytes, value: bytes | None) -> None:
        """Buffers a write. None deletes the key."""
        if self._sent:
            raise RuntimeError("commit was already called: begin a new transaction")
        self._writes[key] = value

    def commit(self) -> int:
        """Applies all writes or none, and returns the commit timestamp. Safe to call again."""
        self._sent = True
        writes = [api.Write(key=key, value=value) for key, value in self._writes.items()]
        request = api.CommitRequest(timestamp=self.timestamp, writes=writes)
        return self._client.stub.Commit(request, timeout=self._client.timeout).timestamp
