#!/usr/bin/env python3
"""CPU a request of EVALSHA at 50x16, and the latency of other clients beside an endless script.

Each server runs alone on processor 0 without persistence. The tables have medians.
"""

import argparse
import itertools
import os
import statistics
import subprocess

from datatypes import NUMBER, Server, running
from large import benchmark
from saving import PEERS

REQUESTS = 150_000
SCRIPTS = {
    "return a word": "return ARGV[1]",
    "release a lock": "if redis.call('GET', KEYS[1]) == ARGV[1] then "
    "return redis.call('DEL', KEYS[1]) end return 0",
    "count in a window": "local n = redis.call('INCR', KEYS[1]) "
    "if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return n",
    "add a job": "local id = redis.call('INCR', 'id') "
    "redis.call('HSET', 'job:' .. id, 'options', cjson.encode({delay = ARGV[1]})) "
    "redis.call('LPUSH', 'waiting', id) "
    "return redis.call('XADD', 'events', 'MAXLEN', '~', 10000, '*', 'added', id)",
}
LOOP = "local began = os.clock() while os.clock() < began + 10 do end"


def cli(server: Server, *words: str) -> list[str]:
    return ["redis-cli", "-p", str(server.port), *words]


def cpu_us(server: Server, source: str) -> float:
    sha = subprocess.check_output(cli(server, "SCRIPT", "LOAD", source), text=True).strip()
    before = server.cpu_seconds()
    words = f"-c 50 -P 16 -r 10000 EVALSHA {sha} 1 key:{NUMBER} 600".split()
    benchmark(server, server.port, REQUESTS, *words)
    return (server.cpu_seconds() - before) * 1e6 / REQUESTS


def p99_ms(server: Server, clients: int) -> float:
    command = f"taskset -c 1 redis-benchmark -p {server.port} -c {clients} -n 10000 -t set --csv"
    runs = (subprocess.check_output(command.split(), text=True) for _ in range(5))
    return statistics.median(float(run.split(",")[-2].strip('"')) for run in runs)


def print_latencies(path: str) -> None:
    print("\n| p99 of SET, ms | alone | beside the script | ratio |\n" + "| --- " * 4 + "|")
    with running("quoring", path) as server:
        for clients in (1, 50):
            alone = p99_ms(server, clients)
            with subprocess.Popen(cli(server, "EVAL", LOOP, "0"), stdout=subprocess.PIPE) as loop:
                beside = p99_ms(server, clients)
                assert loop.poll() is None, "the script has ended too early"
            print(f"| {clients}x1 | {alone:.3f} | {beside:.3f} | {beside / alone:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quoring", default="target/release/quoring")
    parser.add_argument("--peers", default="redis-7.0,redis-8.2,valkey-9.1")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    paths = {"quoring": options.quoring}
    paths |= {name: os.path.join(PEERS, name) for name in options.peers.split(",")}
    rounds: dict[str, list[list[float]]] = {name: [] for name in paths}
    for _, name in itertools.product(range(options.rounds), paths):
        with running(name, paths[name]) as server:
            rounds[name].append([cpu_us(server, source) for source in SCRIPTS.values()])
    print(f"| CPU µs a request | {' | '.join(paths)} | ratio to the best peer |")
    print("| --- " * (len(paths) + 2) + "|")
    for nth, test in enumerate(SCRIPTS):
        cells = [statistics.median(one[nth] for one in rounds[name]) for name in paths]
        cells.append(cells[0] / min(cells[1:]))
        print(f"| {test} | {' | '.join(f'{cell:.2f}' for cell in cells)} |")
    print_latencies(options.quoring)


if __name__ == "__main__":
    main()
