"""Libraries with their default settings at the two nodes that survive the loss of each leader.

Usage: mix.py SERVER KILLS SILENT_LOSSES WORKER...

The job fails on any error, wrong reply or disconnect, and on any message that a subscriber misses,
gets twice, or gets out of its publisher's order. It prints the pauses of writes.

A worker is a command line, which ends with its library's name. It gets a port, a channel, a script
and the names of its lanes. It subscribes to the channel, and prints `heard MESSAGE` for each
message. All lanes share one client. Each sends this batch for N = 1, 2, 3 …, and then rests 20 ms:

    GET value:(N mod 4); INCR LANE; PUBLISH CHANNEL "LANE (2N - 1)"; HGETALL hash
    EVAL SCRIPT 1 LANE CHANNEL "LANE 2N"

It then prints `done LANE N VALUE_BYTES FIELDS FIRST_COUNT SECOND_COUNT`, or `error LANE TEXT`.
"""

import shlex
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median

from failover import ask, free_ports, hand_over, leader_among, node_flags, start, wait_for

VALUE_BYTES = (2_000, 7_000, 30_000, 100_000)
FIELD_COUNT, FIELD_BYTES = 100, 100
LANE_COUNT = 3
SCRIPT = "redis.call('PUBLISH', ARGV[1], ARGV[2]) return redis.call('INCR', KEYS[1])"
SHOWN_FAULTS_MAX = 5
# GLIDE refuses a single address that calls itself a replica.
GLIDE_FLAGS = ("--replica-read-only", "no")


class Worker:
    """One process of a library. It hears the lanes of that library's processes at all ports."""

    def __init__(self, stack: ExitStack, command: str, port: int, ports: list[int]) -> None:
        self.library = shlex.split(command)[-1]
        lanes = {it: [f"{self.library}:{it}:{n}" for n in range(LANE_COUNT)] for it in ports}
        # The last batch of each own lane, and the highest message of each lane.
        self.batches = dict.fromkeys(lanes[port], 0)
        self.messages = {lane: 0 for names in lanes.values() for lane in names}
        # A lane has no known counter after an error.
        self.counters = dict.fromkeys(lanes[port], 0)
        self.answered_at: dict[str, float] = {}
        self.pause_s = 0.0
        self.sockets: set[str] = set()
        self.faults: list[tuple[str, int, str]] = []
        words = [*shlex.split(command), str(port), self.library, SCRIPT, *lanes[port]]
        self.process = start(stack, words, stdout=subprocess.PIPE)
        reader = threading.Thread(target=self.read)
        reader.start()
        stack.callback(reader.join)
        stack.callback(self.process.kill)

    def read(self) -> None:
        for line in self.process.stdout or ():
            match line.split():
                case _ if not line.endswith("\n"):
                    pass
                case ["done", lane, *numbers]:
                    self.on_batch(lane, *map(int, numbers))
                case ["heard", lane, number]:
                    self.on_message(lane, int(number))
                case ["error", lane, *_]:
                    self.counters.pop(lane, None)
                    self.faults.append(("errors", 1, line.strip()))
                case _:
                    self.faults.append(("errors", 1, line.strip()))

    def on_batch(self, lane: str, number: int, size: int, fields: int, *counts: int) -> None:
        before = self.counters.get(lane, counts[0] - 1)
        if counts != (before + 1, before + 2):
            self.faults.append(("wrong counters", 1, f"{lane} counts {counts} after {before}"))
        if (size, fields) != (VALUE_BYTES[number % len(VALUE_BYTES)], FIELD_COUNT):
            self.faults.append(("wrong reads", 1, f"{lane} reads {size} bytes, {fields} fields"))
        now = time.monotonic()
        self.pause_s = max(self.pause_s, now - self.answered_at.get(lane, now))
        self.answered_at[lane], self.counters[lane], self.batches[lane] = now, counts[1], number

    def on_message(self, lane: str, number: int) -> None:
        last = self.messages[lane]
        text = f"message {number} of {lane} follows {last}"
        if number <= last:
            self.faults.append(("repeated or late messages", 1, text))
        elif number > last + 1 and last > 0:
            self.faults.append(("missed messages", number - last - 1, text))
        self.messages[lane] = max(last, number)

    def has_passed(self, batches: dict[str, int]) -> bool:
        """Whether its lanes, and those that it hears, have ended a batch that began after these."""
        if self.process.poll() is not None:
            sys.exit(f"failed: {self.library} has exited")
        return all(it > batches[lane] + 2 for lane, it in self.batches.items()) and all(
            it > 2 * (batches[lane] + 2) for lane, it in self.messages.items()
        )

    def check_sockets(self) -> None:
        """Libraries reconnect without a word, so the kernel is asked."""
        files = set()
        for descriptor in Path(f"/proc/{self.process.pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                files.add(str(descriptor.readlink()))
        if closed := len(self.sockets - files):
            self.faults.append(("disconnects", closed, f"{closed} connections were closed"))
        self.sockets = {it for it in files if it.startswith("socket:")}


class Load:
    """The workers of all libraries at these ports, and what each event has done to them."""

    def __init__(
        self,
        stack: ExitStack,
        commands: list[str],
        ports: list[int],
        enter: Callable[[int], None] = lambda _: None,
    ) -> None:
        """`enter` moves this thread to the network namespace of a port."""
        enter(ports[0])
        for number, size in enumerate(VALUE_BYTES):
            ask(ports[0], "SET", f"value:{number}", "v" * size)
        fields = [word for it in range(FIELD_COUNT) for word in (str(it), "v" * FIELD_BYTES)]
        ask(ports[0], "HSET", "hash", *fields)
        self.workers: list[Worker] = []
        for port in ports:
            enter(port)
            self.workers += [Worker(stack, it, port, ports) for it in commands]
        self.pauses: dict[tuple[str, str], list[float]] = defaultdict(list)
        self.faults: dict[tuple[str, str, str], list[tuple[int, str]]] = defaultdict(list)
        stack.callback(self.report)
        with self.event("start"):
            pass

    @contextmanager
    def event(self, name: str) -> Iterator[None]:
        """Runs the block, awaits everyone's progress, and attributes the faults since the last."""
        for worker in self.workers:
            worker.pause_s = 0
        try:
            yield
            batches = {lane: it for worker in self.workers for lane, it in worker.batches.items()}
            for worker in self.workers:
                what = f"progress of {worker.library} after {name}"
                wait_for(what, partial(worker.has_passed, batches))
                worker.check_sockets()
                self.pauses[name, worker.library].append(worker.pause_s)
        finally:
            for worker in self.workers:
                while worker.faults:
                    kind, count, text = worker.faults.pop(0)
                    self.faults[worker.library, name, kind].append((count, text))

    def report(self) -> None:
        batches: Counter[str] = Counter()
        for worker in self.workers:
            batches[worker.library] += sum(worker.batches.values())
        print(f"batches: {dict(batches)}")
        for (name, library), pauses in self.pauses.items():
            figures = f"median {median(pauses):.2f} s, worst {max(pauses):.2f} s"
            print(f"pause of writes, {name}, {library}: {figures}")
        for (library, name, kind), faults in sorted(self.faults.items()):
            print(f"failed: {library}, {name}: {sum(count for count, _ in faults)} {kind}")
            for _, text in faults[:SHOWN_FAULTS_MAX]:
                print(f"    {text[:200]}")


def run(stack: ExitStack, server: str, kills: int, losses: int, commands: list[str]) -> bool:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    free = free_ports(6)
    ports, peers, victim = free[:3], free[3:], free[2]
    servers = stack.enter_context(ExitStack())

    def start_node(port: int) -> subprocess.Popen[str]:
        flags = [*GLIDE_FLAGS, *node_flags(ports.index(port) + 1, port, peers)]
        return start(servers, [server, *flags], cwd=directory, stderr=subprocess.DEVNULL)

    *_, node = map(start_node, ports)
    leader_among(ports, 2)
    wait_for("all nodes", lambda: all(ask(it, "INFO")["quoring_ready"] for it in ports))
    load = Load(stack, commands, ports[:2])
    for is_silent in [False] * kills + [True] * losses:
        with load.event("hand-over"):
            hand_over(ports, victim)
        with load.event("silent loss" if is_silent else "kill"):
            # On a busy machine, an election may have moved the leader again.
            hand_over(ports, victim)
            node.send_signal(signal.SIGSTOP if is_silent else signal.SIGKILL)
        with load.event("restart"):
            node.kill()
            node.wait()
            node = start_node(victim)
            leader_among(ports, 2)
    return not load.faults


if __name__ == "__main__":
    with ExitStack() as stack:
        has_passed = run(stack, sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4:])
    sys.exit(0 if has_passed else 1)
