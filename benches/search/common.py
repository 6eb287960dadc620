"""The data sets, servers and measurements that the search benchmarks share."""

import socket
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np
import redis

Array = Any
# The first thousand rows chose the defaults. These are measured.
QUERIES = slice(1000, 1500)
K = 10
# The fastest pass counts, since a shared machine only adds time.
PASSES = 3


class Data:
    def __init__(self, directory: Path, name: str) -> None:
        self.directory, self.name = directory, name
        self.dimensions, self.metric = (784, "L2") if name == "fashion" else (384, "COSINE")
        rows = np.fromfile(directory / f"{name}.f32", "<f4").reshape(-1, self.dimensions)
        self.queries, self.base = rows[QUERIES], rows[2000:]
        self.truth = self.neighbors(1)

    def neighbors(self, step: int) -> Array:
        """The exact neighbors among every `step`-th vector. Sentences have unit length."""
        base = self.base[::step]
        squares = np.einsum("ij,ij->i", base, base)
        parts = np.array_split(self.queries, 5)
        return np.vstack(
            [np.argpartition(squares - 2 * it @ base.T, K)[:, :K] * step for it in parts]
        )


def recall(found: Iterable[Iterable[Any]], truth: Array) -> float:
    hits = sum(len(set(map(int, a)) & set(b)) for a, b in zip(found, truth, strict=True))
    return float(hits / truth.size)


def fastest(work: Callable[[], Any], clock: Callable[[], float]) -> tuple[float, Any]:
    """The least seconds of several passes, and the result."""
    times = []
    for _ in range(PASSES):
        began = clock()
        result = work()
        times.append(clock() - began)
    return min(times), result


def curve(
    data: Data,
    efforts: Iterable[int],
    search: Callable[[int], Any],
    clock: Callable[[], float] = time.process_time,
) -> list[tuple[float, float]]:
    """Recall and microseconds of CPU a query, with rising effort up to a recall of 0.99."""
    points = []
    for effort in efforts:
        seconds, found = fastest(partial(search, effort), clock)
        points.append((recall(found, data.truth), 1e6 * seconds / len(data.queries)))
        if points[-1][0] >= 0.99:
            break
    return points


class Server:
    def __init__(self, process: subprocess.Popen[bytes], port: int) -> None:
        self.process = process
        pool = redis.ConnectionPool(host="127.0.0.1", port=port, protocol=2, socket_timeout=None)
        self.client: Any = redis.Redis(connection_pool=pool)
        self.client.response_callbacks.clear()

    def ask(self, text: str) -> Any:
        return self.client.execute_command(*text.split())

    def pipe(self, commands: Iterable[Iterable[Any]]) -> list[Any]:
        replies, rest = [], iter(commands)
        while batch := list(islice(rest, 1000)):
            pipeline = self.client.pipeline(transaction=False)
            for command in batch:
                pipeline.execute_command(*command)
            replies += pipeline.execute()
        return replies

    def cpu_seconds(self) -> float:
        """Of all threads, by the process's CPU clock."""
        return time.clock_gettime((~self.process.pid << 3) | 2)


@contextmanager
def server(program: str, directory: Path, flags: str) -> Iterator[Server]:
    directory.mkdir(exist_ok=True)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    words = [program, "--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory)]
    quiet = subprocess.DEVNULL
    with subprocess.Popen(words + flags.split(), stdout=quiet, stderr=quiet) as process:
        try:
            started = Server(process, port)
            while process.poll() is None:
                with suppress(redis.RedisError):
                    started.ask("DBSIZE")
                    break
                time.sleep(0.01)
            yield started
        finally:
            process.terminate()
