"""Job queues, a lock and a rate limit against three nodes, through two kills of the leader.

Usage: queues.py SERVER PROGRAM...

All clients use one node. It follows at the first kill -9, and is the victim of the second.

A program is a command line that ends with its library's name. It gets a role and the port.
As `produce` it adds a job for each number on its input, and prints `added NUMBER` or `error TEXT`.
As `work` it prints `done NUMBER` from each job.
"""

import json
import shlex
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count

import limits
import redis
from failover import ask, free_ports, leader_among, node_flags, start, wait_for

BACKLOG = 10
KILLS = 2
# These take jobs with BRPOP. A job whose reply dies with the connection is gone, on any server.
POPPING = {"celery", "sidekiq"}


def set_aside(library: str, port: int) -> set[str]:
    """Interrupted jobs that the library has kept, and takes up only after minutes."""
    if library == "celery":
        return {json.loads(entry)[0]["headers"]["id"] for entry in ask(port, "HVALS", "unacked")}
    if library == "rq":
        taken = ask(port, "LRANGE", "rq:queue:default:intermediate", "0", "-1")
        started = ask(port, "ZRANGE", "rq:wip:default", "0", "-1")
        return {entry.split(":")[0] for entry in taken + started}
    return set()


class Application:
    """A producer and a worker. Each finished job is replaced, so the worker is always busy."""

    def __init__(self, stack: ExitStack, command: str, port: int) -> None:
        self.stack, self.words, self.port = stack, shlex.split(command), port
        self.library = self.words[-1]
        self.added: set[str] = set()
        self.done: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.numbers = count()
        self.ordering, self.is_open = threading.RLock(), True
        self.producer, self.worker = self.launch("produce"), self.launch("work")
        stack.callback(self.close)
        for _ in range(BACKLOG):
            self.order(str(next(self.numbers)))

    def launch(self, role: str) -> subprocess.Popen[str]:
        words = [*self.words, role, str(self.port)]
        process = start(self.stack, words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        reader = threading.Thread(target=self.read, args=[process])
        reader.start()
        self.stack.callback(reader.join)
        self.stack.callback(process.kill)
        return process

    def read(self, process: subprocess.Popen[str]) -> None:
        for line in process.stdout or ():
            match line.split():
                case ["added", number]:
                    self.added.add(number)
                case ["done", number]:
                    self.done[number] += 1
                    self.order(str(next(self.numbers)))
                case ["error", *text]:
                    self.errors[" ".join(text)[:60]] += 1
                    self.order(str(next(self.numbers)))

    def order(self, number: str) -> None:
        with self.ordering:
            if self.is_open:
                print(number, file=self.producer.stdin, flush=True)

    def close(self) -> None:
        with self.ordering, suppress(BrokenPipeError):
            self.order("last")
            self.is_open = False

    def finished(self) -> set[str]:
        """The jobs that have run. Restarts the worker: RQ's may quit at a lost connection."""
        if self.worker.poll() is not None:
            self.errors["the worker quit"] += 1
            self.worker = self.launch("work")
        return set(self.done)

    def await_progress(self) -> None:
        goal = len(self.done) + 5
        wait_for(f"jobs of {self.library}", lambda: len(self.finished()) > goal)

    def missing(self) -> set[str]:
        return self.added - set_aside(self.library, self.port) - self.finished()

    def check(self) -> None:
        wait_for(f"the last job of {self.library}", lambda: "last" in self.finished())
        allowed = KILLS if self.library in POPPING else 0
        try:
            wait_for(f"all jobs of {self.library}", lambda: len(self.missing()) <= allowed)
        finally:
            lost, undone = len(self.missing()), len(self.added - self.finished())
            print(
                f"{self.library}: {len(self.added)} jobs, {lost} lost, {undone - lost} set aside,"
                f" {self.done.total() - len(self.done)} repeated, errors: {dict(self.errors)}"
            )


@contextmanager
def lock_and_limit_hold(port: int, name: str) -> Iterator[None]:
    with redis.Redis("127.0.0.1", port) as client:
        storage = limits.storage.RedisStorage("redis://", connection_pool=client.connection_pool)
        limiter, rate = limits.strategies.MovingWindowRateLimiter(storage), limits.parse("2/hour")
        with client.lock(name, timeout=600):
            assert limiter.hit(rate, name)
            yield
            assert not client.lock(name).acquire(blocking=False)
            assert [limiter.hit(rate, name) for _ in range(2)] == [True, False]
        assert client.lock(name).acquire(blocking=False)


def run(stack: ExitStack, server: str, commands: list[str]) -> None:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    servers = stack.enter_context(ExitStack())
    free = free_ports(6)
    ports, peers = free[:3], free[3:]

    def start_node(port: int) -> subprocess.Popen[str]:
        words = [server, *node_flags(ports.index(port) + 1, port, peers)]
        return start(servers, words, cwd=directory, stderr=subprocess.DEVNULL)

    nodes = {port: start_node(port) for port in ports}
    first = leader_among(ports, 2)
    home = next(port for port in ports if port != first)
    applications = [Application(stack, command, home) for command in commands]

    def await_all() -> None:
        for application in applications:
            application.await_progress()

    def leads(port: int) -> bool:
        leader = leader_among(ports, 2)
        if leader != port:
            ask(leader, "FAILOVER", "TO", "127.0.0.1", str(port))
        return leader == port

    for victim in (first, home):
        wait_for("the hand-over", partial(leads, victim))
        await_all()
        with lock_and_limit_hold(home, f"kill-{victim}"):
            nodes[victim].kill()
            nodes[victim].wait()
            leader_among([port for port in ports if port != victim], 1)
            nodes[victim] = start_node(victim)
            leader_among(ports, 2)
    await_all()
    for application in applications:
        application.close()
    for application in applications:
        application.check()


if __name__ == "__main__":
    with ExitStack() as stack:
        run(stack, sys.argv[1], sys.argv[2:])
