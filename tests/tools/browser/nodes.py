"""Processes of $KV, whose advertised addresses are relays that a test can cut."""

import contextlib
import os
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

TIMEOUT_SECONDS = 60
_used_ports: set[int] = set()


def until(what: str, condition: Callable[[], object], describe: Callable[[], str] = str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if deadline < time.monotonic():
            raise TimeoutError(f"still waiting for {what}: {describe()}")
        time.sleep(0.05)  # paces


def free_port() -> int:
    while True:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port: int = listener.getsockname()[1]
        if port not in _used_ports:
            _used_ports.add(port)
            return port


class Node:
    def __init__(self) -> None:
        self.port, self.relay_port, self.page_port = free_port(), free_port(), free_port()
        self.address, self.url = f"127.0.0.1:{self.relay_port}", f"http://127.0.0.1:{self.page_port}/"
        self.relay = socket.create_server(("127.0.0.1", self.relay_port))
        self.process: subprocess.Popen[bytes]
        self.id = ""

    def kill(self) -> None:
        """Its address then refuses connections."""
        with contextlib.suppress(OSError):
            self.relay.shutdown(socket.SHUT_RDWR)
        self.relay.close()
        self.process.kill()
        self.process.wait()

    def owns(self, inode: str) -> bool:
        with contextlib.suppress(OSError):
            for file in Path(f"/proc/{self.process.pid}/fd").iterdir():
                with contextlib.suppress(OSError):
                    if os.readlink(file) == f"socket:[{inode}]":
                        return True
        return False


class Cluster(contextlib.ExitStack):
    """Three voters, with these `ids` or with generated ones."""

    def __init__(self, ids: Sequence[int] = ()) -> None:
        super().__init__()
        self.nodes = [Node() for _ in range(3)]
        # No byte passes between this node and the others.
        self.isolated: Node | None = None
        self._ids = ids
        self._directory = ""

    def start(self) -> None:
        self._directory = self.enter_context(tempfile.TemporaryDirectory())
        self.callback(setattr, self, "isolated", None)
        members = ",".join(f"{id}={node.address}" for id, node in zip(self._ids, self.nodes, strict=False))
        peers = ",".join(node.address for node in self.nodes)
        for at, node in enumerate(self.nodes):
            flags = [f"--id={self._ids[at]}", f"--init={members}"] if members else [f"--peers={peers}"]
            self._run(node, flags)
        for node in self.nodes:
            threading.Thread(target=self._relay, args=[node], daemon=True).start()
        until("three voters", lambda: self.kv("member", "list").stdout.split().count("voter") == 3)
        until("a write", self.takes_write)

    def start_waiting(self, id: int, *flags: str) -> Node:
        """An empty node that waits to be added."""
        node = Node()
        self._run(node, [f"--id={id}", "--join", *flags])
        threading.Thread(target=self._relay, args=[node], daemon=True).start()
        return node

    def add(self, node: Node) -> None:
        """Makes a waiting node a learner."""
        self.kv("member", "add", f"{node.id}={node.address}", "--wait=30").check_returncode()
        self.nodes.append(node)

    def change(self, *args: str) -> None:
        """Repeats a command until it succeeds."""
        until(" ".join(args), lambda: self.kv(*args).returncode == 0)

    def kv(self, *args: str, via: Node | None = None) -> subprocess.CompletedProcess[str]:
        endpoints = ",".join(node.address for node in ([via] if via else self.nodes))
        command = [os.environ["KV"], *args, f"--endpoints={endpoints}", "--timeout=4"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def takes_write(self, via: Node | None = None) -> bool:
        return self.kv("put", "key", "value", via=via).returncode == 0

    def elect(self, node: Node) -> None:
        self.change("transfer", node.id)

    def _run(self, node: Node, flags: Sequence[str]) -> None:
        command = [os.environ["KV"], "--log=off", "serve", f"--data-dir={self._directory}/{node.port}"]
        command += [f"--listen=127.0.0.1:{node.port}", f"--advertise={node.address}"]
        command += [f"--dashboard=127.0.0.1:{node.page_port}", "--election-timeout-ms=1500"]
        command += ["--disk-reserve-bytes=0", "--log-segment-bytes=1048576", *flags]
        node.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        self.callback(node.kill)
        assert node.process.stdout
        with node.process.stdout as ready:
            node.id = ready.readline().decode().split()[2]

    def _relay(self, target: Node) -> None:
        with contextlib.suppress(OSError):
            while True:
                inbound, (_, port) = target.relay.accept()
                threading.Thread(target=self._connect, args=[inbound, port, target], daemon=True).start()

    def _connect(self, inbound: socket.socket, port: int, target: Node) -> None:
        ends = {self._owner(port, target), target}
        with (
            inbound,
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", target.port)) as out,
        ):
            back = threading.Thread(target=self._copy, args=[out, inbound, ends], daemon=True)
            back.start()
            self._copy(inbound, out, ends)
            back.join()

    def _owner(self, port: int, target: Node) -> Node | None:
        """The node that has connected from `port`. `None` for a client."""
        for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
            fields = line.split()
            if fields[1].endswith(f":{port:04X}") and fields[2].endswith(f":{target.relay_port:04X}"):
                return next((node for node in self.nodes if node.owns(fields[9])), None)
        return None

    def _copy(self, source: socket.socket, sink: socket.socket, ends: set[Node | None]) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                while self.isolated and self.isolated in ends and len(ends) == 2:
                    time.sleep(0.05)  # paces
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
