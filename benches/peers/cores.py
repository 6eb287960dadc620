#!/usr/bin/env python3
"""Throughput by number of cores: real runs, the check of the scaling model, and plots.

It needs `cargo build --release -p quoring -p quoring-bench`; `check` also `-p model`.
"""

import argparse
import json
import math
import os
import resource
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from page import COLORS, WIDTH, Figures, line, number, svg, text
from saving import info
from servers import Server, await_ready, spawn

LOADS = "get,set,mget,mset,cache,sessions,rate-limiter,queues,queues-tagged,hot-key"
# The model counts round trips, and quoring-bench counts whole jobs.
ROUND_TRIPS = {"queues": 3, "queues-tagged": 3}
COUNTERS = ("mesh_messages", "turns")
TOLERANCE = 0.25
PROCESSORS = sorted(os.sched_getaffinity(0))


class Cell(NamedTuple):
    load: str
    cores: int
    clients: int
    pipeline: int


def pinned(processors: list[int]) -> list[object]:
    return ["taskset", "-c", ",".join(map(str, processors))]


def run_json(words: list[object]) -> Any:
    with tempfile.NamedTemporaryFile() as file:
        subprocess.check_output([*map(str, words), "--json", file.name])
        return json.load(file)


def run_bench(options: argparse.Namespace, server: Server, cell: Cell, *more: object) -> Any:
    """Runs on the processors that the server leaves free, or else beside it."""
    free = PROCESSORS[min(cell.cores, options.processors) :]
    words = [*pinned(free or PROCESSORS), options.programs / "quoring-bench", "-q", "-w", cell.load]
    words += ["--at", f"127.0.0.1:{server.port}", "-c", cell.clients, "-P", cell.pipeline]
    words += ["--threads", max(1, min(len(free), 2 * cell.cores)), "--warm-up", 0]
    stage = run_json([*words, *more])["stages"][0]
    if stage["errors"]:
        raise SystemExit(f"{cell} had errors: {stage['errors']}")
    return stage["all"]


@contextmanager
def serve(options: argparse.Namespace, cell: Cell) -> Iterator[Server]:
    """A warm server with the keys of a load."""
    with tempfile.TemporaryDirectory(dir=options.dir) as directory, ExitStack() as stack:
        own = PROCESSORS[: min(cell.cores, options.processors)]
        words = [*pinned(own), options.programs / "quoring"]
        words += ["--cores", cell.cores, "--dir", directory, "--durability", options.durability]
        words += ["--polling", "no"] * (options.command == "check")
        server = await_ready(*spawn(stack, [*words, "--maxclients", 2 * cell.clients + 100]))
        run_bench(options, server, cell, "-d", options.seconds / 2)
        yield server


def run_real(options: argparse.Namespace, server: Server, cell: Cell) -> Figures:
    before, before_s = info(server.client), server.cpu_seconds()
    result = run_bench(options, server, cell, "-d", options.seconds, "--no-load")
    used_s, after = server.cpu_seconds() - before_s, info(server.client)
    requests = result["done"] * ROUND_TRIPS.get(cell.load, 1)
    counts = {it: (int(after[it]) - int(before[it])) / requests for it in COUNTERS if it in after}
    return {"per_second": requests / options.seconds, "cpu_us": used_s * 1e6 / requests, **counts}


def run_model(options: argparse.Namespace, cell: Cell) -> Figures:
    words = [options.programs / "model", "--loads", cell.load, "--cores", cell.cores]
    words += ["--total-clients", cell.clients, "--pipeline", cell.pipeline, "--duration", "200ms"]
    return dict(run_json([*words, *options.model_flags])["cells"][0])


def real_medians(options: argparse.Namespace, cell: Cell) -> Figures:
    with serve(options, cell) as server:
        runs = [run_real(options, server, cell) for _ in range(options.rounds)]
    return {name: statistics.median(run[name] for run in runs) for name in runs[0]}


def measure(options: argparse.Namespace) -> None:
    """Measure this machine. Half of its processors are left to the clients."""
    most = max(1, len(PROCESSORS) // 2)
    counts = sorted({1, *(options.cores or [most, *(2**it for it in range(most.bit_length()))])})
    cells: list[dict[str, object]] = []
    print(f"durability {options.durability}, {len(PROCESSORS)} processors")
    if len(counts) == 1:
        print("warning: comparing core counts needs at least four processors")
    print("| load | cores | requests/s | over one core | CPU us | busy |\n" + "| --- " * 6 + "|")
    for load in options.loads.split(","):
        rates = []
        for cores in counts:
            cell = Cell(load, cores, options.clients * cores, options.pipeline)
            real = real_medians(options, cell)
            rates.append(real["per_second"])
            ratio, busy = rates[-1] / rates[0], rates[-1] * real["cpu_us"] / 1e6 / cores
            cells.append({**cell._asdict(), **real, "ratio": ratio})
            figures = " | ".join(map(number, (rates[-1], ratio, real["cpu_us"])))
            print(f"| {load} | {cores} | {figures} | {busy:.0%} |", flush=True)
    conditions = [
        f"durability {options.durability}, {options.clients} clients per core, "
        f"pipeline {options.pipeline}, loopback, {len(PROCESSORS)} processors"
    ]
    if options.json:
        results = {"source": "Measured", "conditions": conditions, "cells": cells}
        options.json.write_text(json.dumps(results, indent=2) + "\n")


def check(options: argparse.Namespace) -> None:
    """Compare the model with real runs, without persistence."""
    names, misses, missing = ("cpu_us", *COUNTERS), 0, set()
    print("Per request: real, model, and the model's deviation. Turns are not judged.\n")
    print(f"| load | cores | clients | pipeline | {' | '.join(names)} |\n" + "| --- " * 7 + "|")
    for cores in options.cores or [1, 2]:
        for load in options.loads.split(","):
            clients = options.total_clients or options.clients * cores
            cell = Cell(load, cores, clients, options.pipeline)
            real, model = real_medians(options, cell), run_model(options, cell)
            missing |= set(names) - set(real)
            columns = list(map(str, cell))
            for name in names:
                if name not in real or real[name] == 0:
                    columns.append("-")
                    continue
                deviation = model[name] / real[name] - 1
                misses += name != "turns" and abs(deviation) > TOLERANCE
                columns.append(f"{number(real[name])}, {number(model[name])}, {deviation:+.0%}")
            print(f"| {' | '.join(columns)} |", flush=True)
    problems = [f"not checked: INFO lacks {name}" for name in missing]
    if misses:
        problems.append(f"figures that deviate by more than {TOLERANCE:.0%}: {misses}")
    if misses and max(options.cores or [2]) >= len(PROCESSORS):
        problems.append("the model assumes a processor for each core, and others for the clients")
    if problems:
        raise SystemExit("\n".join(problems))


def plot(options: argparse.Namespace) -> None:
    """Draw the JSON file of the model, or of `measure`, as SVG."""
    results = json.loads(options.json.read_text())
    cells = sorted((it for it in results["cells"] if it["ratio"]), key=lambda it: it["cores"])
    counts, ratios = sorted({it["cores"] for it in cells}), [it["ratio"] for it in cells]
    if len(counts) < 2:
        raise SystemExit("a plot needs results for one core, and then for more cores")
    low, high = math.floor(math.log2(min(ratios))), math.ceil(math.log2(max(*ratios, *counts)))
    left, right, top, bottom = 60, 560, 44, 380

    def place(cores: int, ratio: float) -> tuple[float, float]:
        x = left + (right - left) * math.log(cores, counts[-1])
        return x, bottom - (bottom - top) * (math.log2(ratio) - low) / (high - low)

    parts = [text(place(cores, 1)[0], bottom + 18, str(cores)) for cores in counts]
    parts.append(text((left + right) / 2, bottom + 36, "cores"))
    for tick in (2.0**exponent for exponent in range(low, high + 1)):
        parts.append(line([place(1, tick), place(counts[-1], tick)], "#ddd"))
        parts.append(text(left - 8, place(1, tick)[1] + 4, f"{tick:.3g}", "end"))
    curves = {"linear": [place(cores, cores) for cores in counts]}
    for cell in cells:
        curves.setdefault(cell["load"], []).append(place(cell["cores"], cell["ratio"]))
    colors, label_y = [*COLORS[:3], "#cc79a7", "#e69f00", "#56b4e9", "#222"], 0.0
    for index, (name, points) in enumerate(sorted(curves.items(), key=lambda it: it[1][-1][1])):
        color = "#999" if name == "linear" else colors[index % len(colors)]
        # Labels keep their distance, and leave room for those below.
        label_y = min(max(label_y + 15, points[-1][1]), bottom - 15 * (len(curves) - index - 1))
        parts += [line(points, color, 2), line([points[-1], (right + 24, label_y)], "#ccc")]
        parts.append(text(right + 28, label_y + 4, name, "start", color))
    for index, condition in enumerate(results["conditions"]):
        parts.append(text(WIDTH / 2, bottom + 62 + 17 * index, condition, color="#666"))
    title = f"{results['source']}: throughput relative to one core"
    options.svg.write_text(svg(title, bottom + 60 + 17 * len(results["conditions"]), parts))


def numbers(words: str) -> list[int]:
    return [int(word) for word in words.split(",")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True, dest="command")
    actions = {action.__name__: action for action in (measure, check, plot)}
    style = argparse.ArgumentDefaultsHelpFormatter
    parsers = {
        name: commands.add_parser(name, help=it.__doc__, formatter_class=style)
        for name, it in actions.items()
    }
    for command, seconds in (parsers["measure"], 3), (parsers["check"], 0.5):
        command.add_argument("--programs", type=Path, default="target/release", help="a folder")
        command.add_argument("--loads", default=LOADS, help="workloads of quoring-bench")
        command.add_argument("--cores", type=numbers, help="such as 1,4,16")
        command.add_argument("--clients", type=int, default=50, help="per core")
        command.add_argument("--pipeline", type=int, default=1)
        command.add_argument("--seconds", type=float, default=seconds, help="per round")
        command.add_argument(
            "--processors", type=int, default=len(PROCESSORS), help="the most for the server"
        )
        command.add_argument("--rounds", type=int, default=3)
    parsers["measure"].add_argument("--durability", default="none", choices=["none", "sync"])
    parsers["measure"].add_argument("--dir", default=".", help="a directory on the disk to use")
    parsers["measure"].add_argument("--json", type=Path, help="write the results, for `plot`")
    parsers["check"].add_argument("model_flags", nargs="*", help="flags of the model, after --")
    parsers["check"].add_argument("--total-clients", type=int, help="in place of --clients")
    parsers["check"].set_defaults(durability="none", dir=None)
    parsers["plot"].add_argument("json", type=Path)
    parsers["plot"].add_argument("svg", type=Path)
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    actions[options.command](options)


if __name__ == "__main__":
    main()
