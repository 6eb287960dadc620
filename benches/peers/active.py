#!/usr/bin/env python3
"""The costs of cores that join with the load, on a server with two shards and up to two cores.

It prints the pause of a change, the time until a burst has all cores, and the latency of GET on one
shard while long scripts run on the other, beside a server whose cores are always active.
"""

import argparse
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median, quantiles

from servers import Server, await_ready, await_reply, peer_path, spawn

ROUNDS = 9
PATIENCE_S = 60
# The keys `a` and `b` are on different shards.
LONG_SCRIPT = "redis.call('GET', KEYS[1]) for i = 1, ARGV[1] do end"
SCRIPT_ITERATIONS = {"short": 3_000_000, "long": 50_000_000}


def start(stack: ExitStack, program: str, flags: str) -> Server:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    words = [program, "--dir", directory, "--enable-debug-command", "yes"]
    return await_ready(*spawn(stack, [*words, *flags.split()]))


def await_active(server: Server, count: int, is_forced: bool = False) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while f"active_cores:{count}\r".encode() not in server.client.run("INFO", "server"):
        if time.monotonic() > deadline:
            raise SystemExit(f"{count} cores are never active")
        if is_forced:
            server.client.run("DEBUG", "ACTIVE-CORES", str(count))
        time.sleep(0.003)


def begin_load(stack: ExitStack, server: Server, flags: str) -> None:
    program = str(Path(peer_path("valkey-9.1")).with_name("valkey-benchmark"))
    words = [program, "-p", str(server.port), "-l", "-r", "100000", *flags.split()]
    process = stack.enter_context(subprocess.Popen(words, stdout=subprocess.DEVNULL))
    stack.callback(process.kill)


def pauses_ms(program: str) -> list[float]:
    """The longest SET of a lone client around each change."""
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        server, longest = start(stack, program, "--cores-max 2"), []
        client = await_reply(server.port, "PING")
        for change in range(2 * ROUNDS):
            changing, times = pool.submit(await_active, server, 2 - change % 2, True), [0.0]
            while not changing.done():
                began = time.perf_counter()
                client.run("SET", "a", "1")
                times.append(time.perf_counter() - began)
            changing.result()
            longest.append(1e3 * max(times))
        return longest


def burst_ms(program: str) -> float:
    with ExitStack() as stack:
        server = start(stack, program, "--cores-max 2")
        server.client.run("RPUSH", "list", *map(str, range(2000)))
        began = time.perf_counter()
        begin_load(stack, server, "-c 20 -P 4 SORT list DESC LIMIT 0 1")
        await_active(server, 2)
        return 1e3 * (time.perf_counter() - began)


def delays_ms(program: str, flags: str, iterations: int) -> list[float]:
    """The times of GET on several connections, only while one of the scripts runs."""
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        server, times = start(stack, program, flags), list[float]()
        clients = [await_reply(server.port, "PING") for _ in range(8)]
        for _ in range(ROUNDS):
            script = pool.submit(server.client.run, "EVAL", LONG_SCRIPT, "1", "a", str(iterations))
            while not script.done():
                began = time.perf_counter()
                clients[len(times) % len(clients)].run("GET", "b")
                times.append(1e3 * (time.perf_counter() - began))
            script.result()
            time.sleep(0.3)
        return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="such as target/release/quoring")
    program = parser.parse_args().program
    bursts = [burst_ms(program) for _ in range(ROUNDS)]
    for name, found in (("pause", pauses_ms(program)), ("burst", bursts)):
        print(f"{name}, ms: median {median(found):.2f}, longest {max(found):.2f}")
    for name, iterations in SCRIPT_ITERATIONS.items():
        for flags in ("--cores-max 2", "--cores 2"):
            found = delays_ms(program, flags, iterations)
            figures = f"median {median(found):.2f}, p99 {quantiles(found, n=100)[-1]:.2f}"
            print(f"GET beside a {name} script, {flags}, ms: {figures}, longest {max(found):.2f}")


if __name__ == "__main__":
    main()
