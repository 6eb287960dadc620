#!/usr/bin/env python3
"""The cost of the commands in costs.txt: at a leader, at a follower, and in replay.

Each family runs at its usual size and at ten times it, in ascending and in random order.
It fails for a long turn, for steep growth, for a missed goal, and for a command that has neither
a case nor a reason. Times are CPU times in ms, and memory is the rise of the resident size in MB.
"""

import argparse
import math
import os
import random
import re
import shlex
import signal
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, NamedTuple

from hits import encode, free_port
from servers import TIMEOUT_S, Server, await_reply, spawn

TURN_MS_MAX = 50
# For ten times the size. Linear work gives 10 and some cache misses, and quadratic work 100.
GROWTH_MAX = 40
# Shorter times are mostly noise, and count as this one.
NOISE_MS = 5
# Other load only adds time, so a family that fails runs again and keeps its lowest figures.
ATTEMPTS = 3
REPLAY = "(replay of the family)"


class Family(NamedTuple):
    name: str
    size: int
    lines: list[str]


class Cost(NamedTuple):
    cpu_ms: float
    turn_ms: float
    peak_mb: float


# By line number, size, and whether the order is random: the costs at the leader and a follower.
Costs = dict[tuple[int, int, bool], list[Cost]]


def read_cases() -> tuple[list[Family], list[str]]:
    """Returns the families, and the patterns of the commands that have a reason instead."""
    families: list[Family] = []
    exempt: list[str] = []
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines():
        if heading := re.fullmatch(r"\[(.+) (\d+)]", line):
            families.append(Family(heading[1], int(heading[2]), []))
        elif reason := re.fullmatch(r"exempt (.+?): .+", line):
            exempt += reason[1].split()
        elif line and not line.startswith("//"):
            families[-1].lines.extend(line.split("; "))
    return families, exempt


def check_coverage(server: Server, families: list[Family], exempt: list[str]) -> Iterator[str]:
    rows = {name.decode() for name in server.client.run("COMMAND", "LIST")}
    left = rows - {name.split("|")[0] for name in rows if "|" in name}
    for command in (part for it in families for line in it.lines for part in line.split(" && ")):
        words = re.sub("^(each|often) ", "", command).lower().split()
        left -= {words[0], "|".join(words[:2])}
    for pattern in exempt:
        if not (matches := {name for name in left if fnmatchcase(name, pattern)}):
            yield f"the exemption of {pattern} is unused"
        left -= matches
    yield from (f"{name} has neither a case nor a reason" for name in sorted(left))


def expand(line: str, numbers: list[int], last_reply: Any = None) -> list[bytes]:
    """The requests of a line. costs.txt describes the notation."""

    def repeat(match: re.Match[str]) -> str:
        return "".join(match[1].replace("#", str(number)) for number in numbers)

    def request(words: list[str]) -> bytes:
        parts = []
        for word in words:
            if word == "LAST_REPLY":
                parts += last_reply if isinstance(last_reply, list) else [last_reply]
            else:
                parts += re.sub("<(.*?)>", repeat, word).strip("\0").encode().split(b"\0")
        return bytes(encode(*parts))

    line = line.replace("%N", str(len(numbers))).replace("\\n", "\n")
    for name, shape in (("CIRCLE", circle), ("ROAD", road)):
        if name in line:
            points = (f"{x:.7f} {y:.7f}" for x, y in shape(len(numbers)))
            line = line.replace(name, f"'POLYGON(({','.join(points)}))'")
    words = shlex.split(re.sub("<.*?>", lambda it: it[0].replace(" ", "\0"), line))
    if words[0] == "often":
        return [request(words[1:])] * 64
    if words[0] != "each":
        return [request(words)]
    return [request([it.replace("#", str(number)) for it in words[1:]]) for number in numbers]


def circle(count: int) -> list[tuple[float, float]]:
    angles = (math.tau * at / count for at in range(count))
    return [(math.cos(it), math.sin(it)) for it in angles]


def road(count: int) -> list[tuple[float, float]]:
    """It runs from south to north, so nearly all edges of a side overlap in longitude."""
    side = [(random.uniform(0, 0.0001), 0.4 * at / count) for at in range(count // 2)]
    return side + [(x + 0.001, y) for x, y in reversed(side)]


def send(server: Server, requests: list[bytes]) -> Any:
    """Returns the last reply. An error ends the program."""
    server.client.send(requests)
    return [server.client.reply() for _ in requests][-1]


def cpu_ms(server: Server) -> float:
    """Reads the clock of clock_getcpuclockid(3), which includes threads that have ended."""
    return 1000 * time.clock_gettime(~server.pid << 3 | 2)


def reading(server: Server) -> Cost:
    peak_kb = Path(f"/proc/{server.pid}/status").read_text().split("VmHWM:")[1].split()[0]
    used_ms = cpu_ms(server)
    return Cost(used_ms, field(server, "turns", "turn_usec_longest_cpu") / 1e3, int(peak_kb) / 1024)


def field(server: Server, section: str, name: str) -> int:
    return int(server.client.run("INFO", section).decode().split(f"{name}:")[1].split()[0])


def begin(server: Server) -> Cost:
    server.client.run("CONFIG", "RESETSTAT")
    Path(f"/proc/{server.pid}/clear_refs").write_text("5")
    return reading(server)


def since(server: Server, start: Cost) -> Cost:
    now = reading(server)
    return Cost(now.cpu_ms - start.cpu_ms, now.turn_ms, now.peak_mb - start.peak_mb)


def command_line(stack: ExitStack, options: argparse.Namespace, flags: str) -> list[object]:
    folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir))
    return [options.server, "--dir", folder, *flags.split()]


def connect(pid: int, port: int) -> Server:
    return Server(pid, port, await_reply(port, "ROLE"))


def is_leader(node: Server) -> bool:
    return bool(node.client.run("ROLE")[0] == b"master")


def is_idle(node: Server) -> bool:
    with suppress(FileNotFoundError, ProcessLookupError):
        threads = Path(f"/proc/{node.pid}/task").glob("*/stat")
        return not any(") R " in it.read_text() for it in threads)
    return False


def await_true(subject: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"waited {TIMEOUT_S} s for {subject}")
        time.sleep(0.005)


class Cluster:
    def __init__(self, stack: ExitStack, options: argparse.Namespace) -> None:
        members = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in (1, 2, 3))
        flags = f"--nodes {members} --cluster-token {os.urandom(16).hex()} --cores 1 --shards 2"
        flags += " --election-timeout-ms 3000 --checkpoint-log-bytes 1gb --cluster-enabled yes"
        lines = [command_line(stack, options, f"{flags} --node {node}") for node in (1, 2, 3)]
        nodes = [connect(*each) for each in [spawn(stack, line) for line in lines]]
        await_true("a leader", lambda: any(map(is_leader, nodes)))
        self.stack, self.leader = stack, next(filter(is_leader, nodes))
        await_reply(self.leader.port, "SET", "probe", "1")
        place = nodes.index(self.leader) - 1
        self.follower, self.follower_line = nodes[place], lines[place]

    def run(self, family: Family, size: int, is_random: bool) -> Iterator[list[Cost]]:
        """Yields the costs of each line, and then those of the follower's restart."""
        numbers = random.sample(range(1, size + 1), size) if is_random else [*range(1, size + 1)]
        reply = self.leader.client.run("FLUSHALL")
        self.settle()
        nodes = [self.leader, self.follower]
        for node in nodes:
            node.client.run("SAVE")
        for line in family.lines:
            parts = line.split(" && ")
            requests = [request for part in parts for request in expand(part, numbers, reply)]
            starts = list(map(begin, nodes))
            try:
                reply = send(self.leader, requests)
            except SystemExit as error:
                raise SystemExit(f"{line}, at size {size}: {error}") from None
            self.settle()
            yield list(map(since, nodes, starts))
        os.kill(self.follower.pid, signal.SIGKILL)
        os.waitid(os.P_PID, self.follower.pid, os.WEXITED | os.WNOWAIT)
        self.follower = connect(*spawn(self.stack, self.follower_line))
        self.settle()
        yield [Cost(0, 0, 0), reading(self.follower)]

    def settle(self) -> None:
        """Waits for the follower, and for work that outlasts its command, such as indexing."""
        committed = field(self.leader, "replication", "quoring_committed")
        applied = (self.follower, "replication", "quoring_applied")
        await_true("the follower", lambda: field(*applied) >= committed)
        await_true("idle nodes", lambda: is_idle(self.leader) and is_idle(self.follower))


def judge(family: Family, costs: Costs) -> Iterator[tuple[str, bool]]:
    """Yields each row of the report, and whether it keeps the limits."""
    for at, line in enumerate([*family.lines, REPLAY]):
        row, is_good = f"{line[:50]:50}", True
        for node in (0, 1):
            usual, large = (
                [costs[at, size, is_random][node] for is_random in (False, True)]
                for size in (family.size, 10 * family.size)
            )
            pairs = zip(usual, large, strict=True)
            growth = max(b.cpu_ms / max(a.cpu_ms, NOISE_MS) for a, b in pairs)
            _, turn_ms, peak_mb = map(max, *usual, *large)
            figures = (large[0].cpu_ms, large[1].cpu_ms, growth, turn_ms, peak_mb)
            row += " |" + "".join(f"{it:7.0f}" for it in figures)
            is_good &= turn_ms <= TURN_MS_MAX and growth <= GROWTH_MAX
        yield row, is_good


def check_family(cluster: Cluster, family: Family, attempts: int) -> list[str]:
    costs: Costs = {}
    for _ in range(attempts):
        for size, is_random in ((a * family.size, b) for a in (1, 10) for b in (False, True)):
            for at, new in enumerate(cluster.run(family, size, is_random)):
                pairs = zip(costs.get((at, size, is_random), new), new, strict=True)
                costs[at, size, is_random] = [Cost(*map(min, a, b)) for a, b in pairs]
        rows = list(judge(family, costs))
        if all(is_good for _, is_good in rows):
            break
    title = f"{family.name}, {10 * family.size:,}: leader | follower"
    print(f"\n{title:50}" + 2 * " | sorted random growth   turn memory")
    print("\n".join(row for row, _ in rows), flush=True)
    return [row for row, is_good in rows if not is_good]


def goals(stack: ExitStack, options: argparse.Namespace) -> Iterator[tuple[str, float, float]]:
    """Yields figures of a standalone server, each with its upper limit."""

    def start(shards: int) -> Server:
        flags = f"--cores 2 --shards {shards} --durability none"
        return connect(*spawn(stack, command_line(stack, options, flags)))

    def run(line: str, count: int = 0) -> float:
        requests = expand(line, [*range(1, count + 1)])
        before_ms = cpu_ms(server)
        send(server, requests)
        return cpu_ms(server) - before_ms

    def ratio(*cases: tuple[str, int]) -> float:
        rounds = [[run(*case) for case in cases] for _ in range(9)]
        return min(it[-1] for it in rounds) / min(it[-2] for it in rounds)

    server = start(2)
    create, add = ("TS.CREATE a DUPLICATE_POLICY LAST", 0), ("TS.MADD <a #000 1 >", 5000)
    yield "TS.MADD of 5,000 samples again / appending", ratio(("DEL a", 0), create, add, add), 10

    run("FT.CREATE i SCHEMA s GEOSHAPE")
    for key in range(3000):
        x, y = random.uniform(-1, 1), random.uniform(-1, 1)
        run(f"HSET {key} s 'POLYGON(({x} {y},{x + 0.01} {y},{x} {y + 0.01},{x} {y}))'")
    query = "FT.SEARCH i '@s:[WITHIN $p]' LIMIT 0 0 DIALECT 3 PARAMS 2 p CIRCLE"
    yield "shape query with 5,000 points / with 50", ratio((query, 50), (query, 5000)), 5

    run("TS.CREATE k")
    for first in range(0, 1_000_000, 5000):
        times = range(first, first + 5000)
        words = " ".join(f"k {10_000 * at} {random.gauss(50, 1):.2f}" for at in times)
        server.client.run("TS.MADD", *words.split())
    # `last` decodes every sample, and gives as many rows.
    hourly = [(f"TS.RANGE k - + AGGREGATION {it} 3600000", 0) for it in ("last", "avg")]
    yield "hourly averages of samples 10 s apart / decoding all", ratio(*hourly), 0.5

    for shards in (4, 64):
        server = start(shards)
        run("each TS.ADD k# 0 1 LABELS e 2", 400)
        run("TS.MADD <k# 2592000000 1 >", 400)
        run("TS.CREATE full")
        run("TS.MADD <full # 1 >", 100_000)
        run("each COPY full f#", 400)
        run("each TS.ALTER f# LABELS e 3", 400)
        for kind, query in (
            ("buckets", "AGGREGATION avg 1000 EMPTY FILTER e=2"),
            ("samples", "FILTER e=3"),
        ):
            before = begin(server)
            with suppress(SystemExit):
                run(f"TS.MRANGE - + {query}")
                raise AssertionError("an oversized label query was answered")
            yield (
                f"MB for a refused label query of {kind}, {shards} shards",
                since(server, before).peak_mb,
                256,
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", type=Path, help="the program quoring, of a release build")
    parser.add_argument("--dir", default="/var/tmp", help="a directory for the nodes' data")
    parser.add_argument("--only", nargs="+", help="names of families, or `goals`")
    parser.add_argument("--attempts", type=int, default=ATTEMPTS, help="for a family that fails")
    options = parser.parse_args()
    random.seed(1)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    families, exempt = read_cases()
    with ExitStack() as stack:
        cluster = Cluster(stack, options)
        failures = list(check_coverage(cluster.leader, families, exempt))
        for family in families:
            if not options.only or family.name in options.only:
                failures += check_family(cluster, family, options.attempts)
    if not options.only or "goals" in options.only:
        with ExitStack() as stack:
            print()
            for name, figure, goal in goals(stack, options):
                print(row := f"{name:55}{figure:8.2f}, at most {goal}")
                failures += [row] * (figure > goal)
    if failures:
        raise SystemExit("\n".join(["\nFAILED:", *failures]))


if __name__ == "__main__":
    main()
