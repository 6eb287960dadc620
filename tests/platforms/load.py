"""Runs a command while redis-py clients with default settings work, as the user `shop`.

Fails if a client sees an error, or if a write has not run exactly once.
"""

import argparse
import itertools
import os
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any
from unittest import mock

import redis
from redis.retry import Retry

# Each kind of client runs with each of these pauses between its steps.
PAUSES_S = (0, 0.005, 0.2)
PROGRESS_S_MAX = 60

# A step raises the key's counter, and returns the values that the counter has had.
Step = Callable[[redis.Redis, str], list[int]]


def increment(client: redis.Redis, key: str) -> list[int]:
    return [client.incr(key)]


def pipeline(client: redis.Redis, key: str) -> list[int]:
    return client.pipeline(transaction=False).incr(key).incr(key).incr(key).execute()


def transaction(client: redis.Redis, key: str) -> list[int]:
    return client.pipeline().incr(key).incr(key).execute()


def check_and_set(client: redis.Redis, key: str) -> list[int]:
    def update(pipe: Any) -> int:
        value = int(pipe.get(key) or 0) + 1
        pipe.multi()
        pipe.set(key, value)
        return value

    return [client.transaction(update, key, value_from_callable=True)]


def job(client: redis.Redis, key: str) -> list[int]:
    """The worker waits for a job that another connection pushes."""
    value = client.incr(key)
    producer = threading.Timer(0.05, client.rpush, (f"{key}:jobs", value))
    producer.start()
    _, taken = client.blpop([f"{key}:jobs"])
    producer.join()
    return [int(taken)]


class Worker(threading.Thread):
    def __init__(self, client: redis.Redis, step: Step, pause_s: float) -> None:
        super().__init__(name=f"{step.__name__} every {pause_s} s", daemon=True)
        self.client, self.step, self.pause_s = client, step, pause_s
        self.key, self.count = str(uuid.uuid4()), 0
        self.stopping = threading.Event()

    def run(self) -> None:
        while not self.stopping.wait(self.pause_s):
            for value in self.step(self.client, self.key):
                self.count += 1
                assert value == self.count, f"write {self.count} is answered with {value}"
        stored = int(self.client.get(self.key))
        assert stored == self.count, f"{self.count} writes have left {stored}"


def await_progress(workers: list[Worker]) -> None:
    deadline = time.monotonic() + PROGRESS_S_MAX
    for worker, count in [(it, it.count) for it in workers]:
        while worker.is_alive() and worker.count <= count + 3:
            if time.monotonic() > deadline:
                sys.exit(f"{worker.name}: no progress")
            time.sleep(0.01)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--host", required=True)
    parser.add_argument("--cacert", required=True)
    parser.add_argument("--undisturbed", action="store_true", help="fail on any repeated command")
    parser.add_argument("name")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()

    errors: list[str] = []
    threading.excepthook = lambda it: errors.append(f"{it.thread}: {it.exc_value!r}")
    # The library repeats a command that meets the end of its connection, and tells nobody.
    repeats: list[Exception] = []
    call_with_retry = Retry.call_with_retry

    def counting(retry: Retry, do: Any, fail: Any, *args: Any, **kwargs: Any) -> Any:
        def on_failure(error: Exception, *rest: Any) -> Any:
            repeats.append(error)
            return fail(error, *rest)

        return call_with_retry(retry, do, on_failure, *args, **kwargs)

    login = {"username": "shop", "password": os.environ["SHOP_PASSWORD"]}
    steps = (increment, pipeline, transaction, check_and_set, job)
    workers = [
        Worker(redis.Redis(options.host, ssl=True, ssl_ca_certs=options.cacert, **login), *kind)
        for kind in itertools.product(steps, PAUSES_S)
    ]
    with mock.patch.object(Retry, "call_with_retry", counting):
        for worker in workers:
            worker.start()
        await_progress(workers)
        began = time.monotonic()
        subprocess.run(options.command, check=True)
        took_s = time.monotonic() - began
        await_progress(workers)
        for worker in workers:
            worker.stopping.set()
        for worker in workers:
            worker.join(PROGRESS_S_MAX)
    errors += [f"{it.name}: no reply" for it in workers if it.is_alive()]
    writes = sum(it.count for it in workers)
    print(
        f"== {options.name}: {took_s:.1f} s, {len(workers)} clients, {writes} writes, "
        f"{len(repeats)} commands repeated by the library, {len(errors)} errors",
        flush=True,
    )
    errors += map(repr, repeats if options.undisturbed else [])
    if errors:
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    main()
