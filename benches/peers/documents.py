#!/usr/bin/env python3
"""Memory, CPU time and log bytes of JSON documents, and the false positives of a Bloom filter.

One durable server on one core. Each figure stands beside its baseline from the same run.
Build with: cargo build --release -p quoring -p benches --bin quoring --bin serde-baseline
"""

import argparse
import json
import os
import random
import struct
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

from hits import Client, encode
from measuring import Section
from page import OWN
from saving import info

KEYS = 10_000
SCRIPT = "return redis.call('JSON.SET', KEYS[1], ARGV[1], ARGV[2])"
Command = Callable[[], list[object]]


class Cost(NamedTuple):
    cpu_us: float
    log_bytes: float


def text(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def request(words: list[object]) -> bytes:
    return bytes(encode(*(str(word).encode() for word in words)))


def user(number: int) -> dict[str, object]:
    """200 bytes of text."""
    return {
        "id": 100_000 + number,
        "name": "Margaret Hamilton",
        "email": "margaret.h.hamilton@example.com",
        "active": True,
        "score": 87.25,
        "city": "Cambridge",
        "tags": ["admin", "beta"],
        "created": "2024-05-17T09:30:00Z",
        "visits": 4200,
    }


def show(label: str, figure: float, baseline: float, goal: float) -> None:
    print(f"{label:60}{figure:10.2f}{baseline:10.2f}{figure / baseline:7.2f}{goal:6}", flush=True)


class Bench:
    def __init__(self, section: Section) -> None:
        self.section, self.options = section, section.options
        self.server = section.start(OWN, True)
        self.clients = [Client(self.server.port) for _ in range(self.options.clients)]
        self.keys = section.scaled(KEYS)

    def run(self, *words: object) -> bytes:
        return bytes(self.server.client.run(*map(str, words)))

    def field(self, name: str) -> int:
        return int(info(self.server.client)[name])

    def send(self, requests: list[bytes]) -> None:
        depth = self.options.pipeline
        batches = [requests[at : at + depth] for at in range(0, len(requests), depth)]
        for at in range(0, len(batches), len(self.clients)):
            turn = list(zip(self.clients, batches[at : at + len(self.clients)], strict=False))
            for client, batch in turn:
                client.send(batch)
            if any(client.reply() in (None, b"[]") for client, batch in turn for _ in batch):
                raise SystemExit(f"no match for {requests[0][:80]!r}")

    def fill(self, name: str, prefix: str, *words: object) -> float:
        """Returns the memory per key."""
        before = self.field("used_memory_dataset")
        self.send([request([name, f"{prefix}:{key}", *words]) for key in range(self.keys)])
        return (self.field("used_memory_dataset") - before) / self.keys

    def on_keys(self, name: str, prefix: str, *words: object) -> Command:
        return lambda: [name, f"{prefix}:{random.randrange(self.keys)}", *words]

    def cost(self, command: Command) -> Cost:
        requests = [request(command()) for _ in range(self.section.scaled(16_000))]
        logged, seconds = self.field("log_payload_bytes"), self.server.cpu_seconds()
        self.send(requests)
        seconds = self.server.cpu_seconds() - seconds
        logged = self.field("log_payload_bytes") - logged
        return Cost(1e6 * seconds / len(requests), logged / len(requests))

    def compare(self, *commands: Command) -> list[Cost]:
        """Medians of alternating rounds."""
        rounds = [[self.cost(command) for command in commands] for _ in self.section.rounds(7)]
        return [Cost(*map(median, zip(*costs, strict=True))) for costs in zip(*rounds, strict=True)]


def memory(bench: Bench) -> None:
    def per_key(name: str, *words: object) -> float:
        bench.run("FLUSHALL", "SYNC")
        while bench.field("lazyfree_pending_objects"):
            time.sleep(0.01)
        return bench.fill(name, "key", *words)

    small = text(user(0))
    label = f"memory: {len(small)} bytes of JSON / as a string"
    show(label, per_key("JSON.SET", "$", small), per_key("SET", small), 1.1)
    floats = struct.unpack(
        "384f", struct.pack("384f", *(random.gauss(0, 0.05) for _ in range(384)))
    )
    short = [shortest(value) for value in floats]
    for spelling, vector in (("widened to f64", floats), ("shortest digits", short)):
        show(f"memory: 384 f32, {spelling} / 2 kB", per_key("JSON.SET", "$", text(vector)), 2000, 1)


def shortest(value: float) -> float:
    decimals = (float(f"{value:.{digits}e}") for digits in range(9))
    return next(it for it in decimals if struct.pack("f", it) == struct.pack("f", value))


def one_field(bench: Bench) -> None:
    def with_city(command: Command) -> Command:
        return lambda: [*command(), text(random.choice(["Cambridge", "Oslo", "Lisbon"]))]

    bench.fill("JSON.SET", "json", "$", text(user(0)))
    bench.fill("HSET", "hash", *(word for pair in user(0).items() for word in pair))
    get, hget, put, hset = bench.compare(
        bench.on_keys("JSON.GET", "json", "$.city"),
        bench.on_keys("HGET", "hash", "city"),
        with_city(bench.on_keys("JSON.SET", "json", "$.city")),
        with_city(bench.on_keys("HSET", "hash", "city")),
    )
    show("CPU µs: JSON.GET of a field / HGET", get.cpu_us, hget.cpu_us, 1.5)
    show("CPU µs: JSON.SET of a field / HSET", put.cpu_us, hset.cpu_us, 1.5)


def shaped(shape: str, size: int) -> tuple[object, Callable[[], str]]:
    """A document of about `size` bytes, and a source of random paths to its numbers."""
    pick = random.randrange
    if shape == "wide object":
        members = {f"m{at:07}": 100_000 + at for at in range(size // 18)}
        return members, lambda: f"$.m{pick(len(members)):07}"
    if shape == "long array":
        return [user(at) for at in range(size // 200)], lambda: f"$[{pick(size // 200)}].visits"
    document: object = 0
    for _ in range(20):
        document = {"a": ["x" * 35] * (size // 760), "n": document}
    return document, lambda: "$" + ".n" * 20


def one_edit(bench: Bench, shape: str) -> None:
    def edits(size: int) -> list[Command]:
        document, path = shaped(shape, size)
        key = f"edit:{size:08}"
        bench.run("JSON.SET", key, "$", text(document))
        return [
            lambda: ["JSON.SET", key, path(), random.randrange(100_000)],
            lambda: ["EVALSHA", sha, 1, key, path(), random.randrange(100_000)],
        ]

    sha = bench.run("SCRIPT", "LOAD", SCRIPT).decode()
    large, large_undo, small, small_undo = bench.compare(*edits(10_000_000), *edits(1000))
    label = f"edit in 10 MB / 1 kB, {shape}"
    show(f"CPU µs: {label}", large.cpu_us, small.cpu_us, 3)
    show(f"CPU µs: {label}, in a script", large_undo.cpu_us, small_undo.cpu_us, 3)
    show(f"log bytes: {label}", large.log_bytes, small.log_bytes, 3)


def whole(bench: Bench) -> None:
    document = text({"users": [user(at) for at in range(5)]})
    words = ["taskset", "-c", "0", bench.options.programs / "serde-baseline"]
    parse_us, print_us = map(float, subprocess.check_output(words, input=document.encode()).split())
    bench.fill("JSON.SET", "json", "$", document)
    bench.fill("SET", "text", document)
    put, put_text, get, get_text = bench.compare(
        bench.on_keys("JSON.SET", "json", "$", document),
        bench.on_keys("SET", "text", document),
        bench.on_keys("JSON.GET", "json"),
        bench.on_keys("GET", "text"),
    )
    show("CPU µs: 1 kB in / serde_json + SET", put.cpu_us, parse_us + put_text.cpu_us, 0.7)
    show("CPU µs: 1 kB out / serde_json + GET", get.cpu_us, print_us + get_text.cpu_us, 0.7)


def false_positives(bench: Bench) -> None:
    def ones(name: str, prefix: bytes, count: int) -> int:
        client, found = bench.server.client, 0
        template = request([name, "filter", *(f"#####:{at}" for at in range(1000))])
        for batch in range(count // 1000):
            client.send([template.replace(b"#####", b"%s%04d" % (prefix, batch))])
            if (head := client.reader.readline()) != b"*1000\r\n":
                raise SystemExit(f"{name} returned {head!r}")
            found += client.reader.read(4000).count(b"1")
        return found

    items, probes = bench.section.scaled(10_000_000), bench.section.scaled(2_000_000)
    bench.run("BF.RESERVE", "filter", 0.01, items)
    ones("BF.MADD", b"a", items)
    percent = 100 * ones("BF.MEXISTS", b"b", probes) / probes
    show(f"false positives in %: {items:,} items / as asked", percent, 1, 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with quoring and serde-baseline")
    parser.add_argument("--dir", default="/var/tmp", help="a directory on the disk to measure")
    parser.add_argument("--clients", type=int, default=50, help="connections")
    parser.add_argument("--pipeline", type=int, default=16, help="requests in flight on each")
    parser.add_argument("--smoke", action="store_true", help="one short round of each measurement")
    options = parser.parse_args()
    random.seed(1)
    os.sched_setaffinity(0, {1})
    print(f"{'':60}{'figure':>10}{'baseline':>10}{'ratio':>7}{'goal':>6}")
    with ExitStack() as stack:
        bench = Bench(Section(options, stack))
        memory(bench)
        one_field(bench)
        for shape in ("wide object", "long array", "20 levels"):
            one_edit(bench, shape)
        whole(bench)
        false_positives(bench)


if __name__ == "__main__":
    main()
