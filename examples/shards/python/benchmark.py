"""Benchmarks local clusters of three hosts. Needs Linux; SHARDS and KV name release binaries."""

import argparse
import json
import os
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

LINE_BYTES = 1000


def run(program: str, *args: str) -> str:
    return subprocess.check_output([os.environ[program], *args], text=True)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 1800
    while not condition():
        if deadline < time.monotonic():
            raise TimeoutError
        time.sleep(0.2)


def total(field: str) -> int:
    return sum(host[field] for host in json.loads(run("SHARDS", "status", "--json")))


@contextmanager
def cluster(program: str, *flags: str) -> Iterator[list[int]]:
    """Starts three processes, points later commands at them, and yields their process ids."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        hosts = {str(n): f"127.0.0.1:{s.getsockname()[1]}" for n, s in enumerate(sockets, 1)}
    os.environ["SHARDS_HOSTS"] = os.environ["KV_ENDPOINTS"] = ",".join(hosts.values())
    with tempfile.TemporaryDirectory() as data, ExitStack() as stack:
        pids = []
        for n, address in hosts.items():
            command = [os.environ[program], "serve", "--listen", address, "--data-dir", f"{data}/{n}", *flags]
            if program == "KV":
                command += ["--id", n, "--init", ",".join(map("=".join, hosts.items()))]
            else:
                command += [n] if n == "1" else [n, "--join", hosts["1"]]
            process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)
            pids.append(process.pid)
        run(program, "put", "ready", "yes")
        if program == "SHARDS":
            wait_until(lambda: total("regions") == 6 and total("copying") == 0)
        yield pids


def puts(rounds: int, seconds: int, keys: int) -> None:
    bench = f"bench --clients 64 --value-size 256 --keys {keys} --duration {seconds}".split()
    ratios = []
    for _ in range(rounds):
        with cluster("KV"):
            kv = json.loads(run("KV", *bench, "--json"))["writes"]["per_second"]
        with cluster("SHARDS"):
            shards = run("SHARDS", *bench).strip()
        ratios.append(float(shards.split()[0]) / kv)
        print(f"kv {kv:.0f} a second; shards {shards}; ratio {ratios[-1]:.2f}", flush=True)
    print(f"median ratio {statistics.median(ratios):.2f}")


def peak_mib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10


def transfer(command: str, lines: int, value: bytes = b"") -> int:
    """Imports or exports so many lines, and returns the client's peak memory in MiB."""
    pipe = subprocess.PIPE
    with subprocess.Popen([os.environ["SHARDS"], command], stdin=pipe, stdout=pipe) as client:
        assert client.stdin and client.stdout
        if command == "import":
            client.stdin.writelines(b"%016d\t%b\n" % (n, value) for n in range(lines))
        client.stdin.close()
        printed = sum(line.startswith(b"0") for line in client.stdout)
        _, status, usage = os.wait4(client.pid, 0)
    if status or (command == "export" and printed != lines):
        raise RuntimeError(f"{command} printed {printed} lines and has wait status {status}")
    return usage.ru_maxrss >> 10


def size(megabytes: int) -> None:
    lines = megabytes * 1_000_000 // LINE_BYTES
    # The hosts share one disk, and a saturated virtual disk can stall for longer than the default.
    os.environ["SHARDS_TIMEOUT"] = "50"

    def collect() -> int:
        memory = transfer("import", lines, b"x")
        wait_until(lambda: total("bytes") < 3 * lines * LINE_BYTES // 4)
        return memory

    steps: dict[str, Callable[[], int]] = {
        "import": lambda: transfer("import", lines, b"v" * (LINE_BYTES - 18)),
        "export": lambda: transfer("export", lines),
        "overwrite and GC, with 60 s of retention": collect,
    }
    with cluster("SHARDS", "--retention", "60") as pids:
        for name, step in steps.items():
            start, client = time.monotonic(), step()
            seconds, regions = time.monotonic() - start, total("regions") // 3 - 1
            memory = f"peak MiB: client {client}, host {max(map(peak_mib, pids))}"
            print(f"{megabytes} MB, {name}: {seconds:.1f} s, {regions} regions, {memory}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    compare = commands.add_parser("puts", help="interleave puts on kv and shards, with equal key counts")
    for flag, default in (("--rounds", 5), ("--seconds", 10), ("--keys", 100_000)):
        compare.add_argument(flag, type=int, default=default)
    sizes = commands.add_parser("sizes", help="time import, export and GC")
    sizes.add_argument("megabytes", type=int, nargs="+")
    args = parser.parse_args()
    if args.command == "puts":
        puts(args.rounds, args.seconds, args.keys)
    else:
        for megabytes in args.megabytes:
            size(megabytes)


if __name__ == "__main__":
    main()
