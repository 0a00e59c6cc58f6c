"""Puts through kv's Python client, and prints the number of puts and their CPU time in seconds.

Usage: python put.py HOST:PORT THREADS KEYS VALUE_BYTES SECONDS
"""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc

from kv_client import Client  # type: ignore[import-not-found]


def main() -> None:
    address, seconds = sys.argv[1], float(sys.argv[5])
    threads, keys, value_bytes = map(int, sys.argv[2:5])
    client, value = Client(grpc.insecure_channel(address)), b"v" * value_bytes

    def put_until(thread: int, end: float) -> int:
        done = 0
        while done == 0 or time.monotonic() < end:
            client.put(f"key-{(thread + done * threads) % keys}", value)
            done += 1
        return done

    with ThreadPoolExecutor(threads) as pool:

        def run(duration: float) -> int:
            return sum(pool.map(put_until, range(threads), [time.monotonic() + duration] * threads))

        # The warm-up starts the threads and their sessions.
        run(seconds / 5)
        begun = time.process_time()
        puts = run(seconds)
        print(json.dumps([puts, time.process_time() - begun]))


if __name__ == "__main__":
    main()
