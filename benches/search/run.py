#!/usr/bin/env python3
"""Measures search beside hnswlib, faiss, tantivy and Redis's vector sets. Run data.py first.

Usage: run.py DIRECTORY QUORING REDIS-SERVER [sentences] [fashion] [text]

The first run builds the peers' indexes, which takes half an hour. The plot is DIRECTORY/search.svg.
"""

import random
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

import numpy as np
import others
import tantivy
from common import PASSES, Array, Data, K, Server, curve, fastest, recall, server
from matplotlib import pyplot

Curve = list[tuple[float, float]]
EFFORTS = (1, 2, 4, 7, 10, 15, 22, 33, 50)
COUNT = "FT.SEARCH i * LIMIT 0 0"


def nearest(own: Server, data: Data, effort: int, among: str = "*") -> Array:
    query = ("FT.SEARCH", "i", f"{among}=>[KNN {K} @v $q EF_RUNTIME {effort}]", "NOCONTENT")
    replies = own.pipe((*query, "PARAMS", 2, "q", it.tobytes()) for it in data.queries)
    return [reply[1:] for reply in replies]


def load(own: Server, vectors: Array) -> None:
    """The field `n` is the number of zeros at the end of the key."""
    zeros = (sum(key % 10**it == 0 for it in (1, 2, 3)) for key in range(len(vectors)))
    own.pipe(("HSET", key, "n", n, "v", vectors[key].tobytes()) for key, n in enumerate(zeros))


def settle(own: Server) -> None:
    while (info := own.ask("FT.INFO i"))[info.index(b"vector_backlog") + 1]:
        time.sleep(0.2)


def info(own: Server, name: str) -> int:
    return int(own.ask("INFO everything").split(f"\n{name}:".encode())[1].split()[0])


def longest_turn(own: Server, *commands: str) -> None:
    own.ask("CONFIG RESETSTAT")
    for command in commands:
        own.ask(command)
    longest_ms = info(own, "turn_usec_longest_cpu") / 1000
    print(f"  longest turn of {commands[0][:60]}: {longest_ms:.1f} ms of CPU")


def of_quoring(data: Data, program: str, shards: int, directory: Path) -> Curve:
    start = partial(server, program, directory, f"--cores 1 --shards {shards}")
    field = f"HNSW 6 TYPE FLOAT32 DIM {data.dimensions} DISTANCE_METRIC {data.metric}"
    each = 1e6 / len(data.base)
    with start() as own:

        def report_recall(when: str, zeros: int = 0) -> None:
            search = partial(nearest, own, data, 10, f"@n>={zeros}" if zeros else "*")
            seconds, found = fastest(search, own.cpu_seconds)
            cost = 1e6 * seconds / len(found)
            truth = data.neighbors(10**zeros) if zeros else data.truth
            print(f"  default recall {when}: {recall(found, truth):.3f}, {cost:.0f} us")

        own.ask(f"FT.CREATE i SCHEMA n NUMERIC v VECTOR {field}")
        began = time.monotonic()
        load(own, data.base)
        rate = len(data.base) / (time.monotonic() - began)
        print(f"{data.name}, {shards} shards: {rate:.0f} durable inserts a second")
        settle(own)
        print(f"  CPU an insert, with refinement: {own.cpu_seconds() * each:.0f} us")
        for name in ("used_memory", "search_used_memory_bytes", "used_memory_overhead"):
            print(f"  {name} over raw vectors: {info(own, name) / data.base.nbytes:.2f}")
        own.ask("SAVE")
        points = curve(data, EFFORTS, partial(nearest, own, data), own.cpu_seconds)
        for zeros in range(4):
            report_recall(f"among {10**-zeros:.1%}", zeros)
        if shards == 1:
            longest_turn(own, "FT.ALTER i SCHEMA ADD g TAG", COUNT)
            return points
        load(own, data.base[::-1])
        load(own, data.base)
        settle(own)
        report_recall("after two replacements")
        own.ask("SAVE")
    for commands in ((COUNT, "FT.DROPINDEX i"), ("DBSIZE", "PING")):
        times = []
        for _ in range(PASSES):
            began = time.monotonic()
            with start() as own:
                own.ask(commands[0])
                times.append(time.monotonic() - began)
                if len(times) == PASSES:
                    own.ask(commands[1])
        print(f"  restart until {commands[0]}: {min(times):.2f} s, at worst {max(times):.2f}")
    return points


def vectors(data: Data, program: str, redis: str, axes: pyplot.Axes) -> None:
    curves = {"hnswlib": others.of_hnswlib(data), "faiss": others.of_faiss(data)}
    if data.metric == "COSINE":
        curves["Redis"], cost = others.of_redis(data, redis)
        print(f"Redis, CPU an insert: {cost:.0f} us")
    for shards in (1, 16):
        with tempfile.TemporaryDirectory(dir=data.directory) as directory:
            curves[f"Quoring, shards {shards}"] = of_quoring(data, program, shards, Path(directory))
    for name, points in curves.items():
        recalls, costs = zip(*points, strict=True)
        at = np.interp((0.95, 0.99), recalls, costs, right=np.nan)
        print(f"{data.name}, {name}: {at[0]:.0f} us at recall 0.95, {at[1]:.0f} at 0.99")
        axes.semilogy(recalls, costs, marker=".", label=name)
    axes.set(title=data.name, xlabel="recall", ylabel="CPU a query, µs", xlim=(0.85, 1))
    axes.legend()


def text(directory: Path, program: str) -> None:
    """Both sides parse, count all matches and return the best ten, with stems and BM25."""
    lines = (directory / "sentences.txt").read_text().lower().splitlines()
    schema = tantivy.SchemaBuilder().add_text_field("t", tokenizer_name="en_stem")
    index = tantivy.Index(schema.add_text_field("g", tokenizer_name="raw").build())
    writer = index.writer(1 << 30, 1)
    for n, line in enumerate(lines):
        writer.add_document(tantivy.Document(t=line, g=f"g{n % 100}"))
    writer.commit()
    index.reload()
    searcher = index.searcher()
    starts = (line.split()[:2] for line in random.Random(1).sample(lines, 5000))
    pairs = [(a, b, n % 100) for n, (a, b) in enumerate(starts) if min(len(a), len(b)) > 4]
    pairs = [it for it in pairs if (it[0] + it[1]).isalpha()]

    def ask_tantivy(form: str) -> None:
        for words in pairs:
            searcher.search(index.parse_query(form.format(*words), ["t"]), K)

    flags = "--cores 1 --shards 1"
    with tempfile.TemporaryDirectory() as files, server(program, Path(files), flags) as own:
        own.ask("FT.CREATE i SCHEMA t TEXT g TAG")
        own.pipe(("HSET", n, "t", line, "g", f"g{n % 100}") for n, line in enumerate(lines))
        own.ask("SAVE")
        for ours, theirs in (
            ("{0}", "{0}"),
            ("{0} {1}", "+{0} +{1}"),
            ("{0}|{1}", "{0} {1}"),
            ('"{0} {1}"', '"{0} {1}"'),
            ("@g:{{g{2}}}", "g:g{2}"),
            ("{0} @g:{{g{2}}}", "+{0} +g:g{2}"),
        ):
            queries = [("FT.SEARCH", "i", ours.format(*it), "NOCONTENT") for it in pairs]
            a = fastest(partial(own.pipe, queries), own.cpu_seconds)[0] * 1e6 / len(pairs)
            b = fastest(partial(ask_tantivy, theirs), time.process_time)[0] * 1e6 / len(pairs)
            print(f"{ours.format('a', 'b', 1)}: {a:.0f} us, tantivy {b:.0f}, ratio {b / a:.1f}")
        longest_turn(own, "FT.ALTER i SCHEMA ADD n NUMERIC", COUNT)
        longest_turn(own, "FT.AGGREGATE i * GROUPBY 1 @g REDUCE COUNT_DISTINCT 1 @t")
        for query in ("* SORTBY t LIMIT 0 10000", "co*|re*", "*ing", "%%house%%"):
            longest_turn(own, f"FT.SEARCH i {query}")


def main(directory: str, program: str, redis: str, *parts: str) -> None:
    pyplot.rcParams["svg.fonttype"] = "none"
    figure, plots = pyplot.subplots(1, 2, figsize=(10, 4), layout="constrained")
    for name, axes in zip(("sentences", "fashion"), plots, strict=True):
        if name in parts or not parts:
            vectors(Data(Path(directory), name), program, redis, axes)
            figure.savefig(Path(directory) / "search.svg")
    if "text" in parts or not parts:
        text(Path(directory), program)


if __name__ == "__main__":
    main(*sys.argv[1:])
