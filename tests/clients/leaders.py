"""Applications with default settings stay at one node, while the leader changes around them.

Usage: leaders.py SERVER ROUNDS WORKER...

After ROUNDS hand-overs no application has seen an error or missed a message. After as many kills of
the leader, no reader has seen an error.

A worker is a command line, which gets the port. It runs several activities, and prints
`ok ACTIVITY` after each step, or else `error ACTIVITY TEXT`.
"""

import shlex
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from contextlib import ExitStack

from failover import free_ports, hand_over, leader_among, node_flags, start, wait_for


class Worker:
    def __init__(self, stack: ExitStack, command: str, port: int) -> None:
        self.name = shlex.split(command)[-1]
        self.process = start(stack, [*shlex.split(command), str(port)], stdout=subprocess.PIPE)
        self.steps: Counter[str] = Counter()
        self.errors: list[tuple[str, str]] = []
        reader = threading.Thread(target=self.read)
        reader.start()
        stack.callback(reader.join)
        stack.callback(self.process.kill)

    def read(self) -> None:
        for line in self.process.stdout or ():
            match line.split():
                case ["ok", activity]:
                    self.steps[activity] += 1
                case ["error", activity, *text]:
                    self.errors.append((activity, " ".join(text)))

    def await_progress(self) -> None:
        before = self.steps.copy()
        wait_for(
            f"progress of {self.name}",
            lambda: all(self.steps[it] > before[it] + 10 for it in ("read", "write", "message")),
        )


def run(stack: ExitStack, server: str, rounds: int, commands: list[str]) -> None:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    free = free_ports(6)
    ports, peers, home = free[:3], free[3:], free[0]
    servers = stack.enter_context(ExitStack())

    def start_node(port: int) -> subprocess.Popen[str]:
        words = [server, *node_flags(ports.index(port) + 1, port, peers)]
        return start(servers, words, cwd=directory, stderr=subprocess.DEVNULL)

    def rotate_leader() -> int:
        """Each node in turn becomes the leader."""
        first = leader_among(ports, 2)
        target = ports[(ports.index(first) + 1) % 3]
        hand_over(ports, target)
        await_all()
        return target

    def await_all() -> None:
        for worker in workers:
            worker.await_progress()

    nodes = {port: start_node(port) for port in ports}
    leader_among(ports, 2)
    workers = [Worker(stack, command, home) for command in commands]
    await_all()
    for _ in range(rounds):
        rotate_leader()
    for worker in workers:
        print(f"{worker.name}, {rounds} hand-overs: {dict(worker.steps)}")
        assert not worker.errors, f"{worker.name}: {worker.errors}"
    for _ in range(rounds):
        victim = leader_among(ports, 2)
        if victim == home:
            victim = rotate_leader()
        nodes[victim].kill()
        nodes[victim].wait()
        await_all()
        nodes[victim] = start_node(victim)
    for worker in workers:
        errors = Counter(activity for activity, _ in worker.errors)
        print(f"{worker.name}, {rounds} kills: errors {dict(errors)}")
        failed_reads = [text for activity, text in worker.errors if activity == "read"]
        assert not failed_reads, f"{worker.name}: {failed_reads}"


if __name__ == "__main__":
    with ExitStack() as stack:
        run(stack, sys.argv[1], int(sys.argv[2]), sys.argv[3:])
