"""A program of queues.py. The first argument names the library: celery or rq."""

import os
import sys
import time
from collections.abc import Callable

import redis


def job(number: str) -> None:
    time.sleep(0.02)
    # Celery redirects sys.stdout to its log.
    os.write(1, f"done {number}\n".encode())


def produce(add: Callable[[str], object], failure: type[Exception]) -> None:
    for number in map(str.strip, sys.stdin):
        try:
            add(number)
            print("added", number, flush=True)
        except failure as error:
            print("error", error, flush=True)
            time.sleep(0.1)


def run_celery(role: str, port: int) -> None:
    from celery import Celery
    from kombu.exceptions import OperationalError

    app = Celery(broker=f"redis://127.0.0.1:{port}")
    task = app.task(job, name="job", acks_late=True)
    if role == "produce":
        produce(lambda number: task.apply_async([number], task_id=number), OperationalError)
    else:
        app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle", "-l", "ERROR"])


def run_rq(role: str, port: int) -> None:
    from rq import Queue, Retry, SimpleWorker

    queue = Queue(connection=redis.Redis("127.0.0.1", port))
    if role == "produce":
        produce(
            lambda number: queue.enqueue("__main__.job", number, job_id=number, retry=Retry(3)),
            redis.RedisError,
        )
    else:
        SimpleWorker([queue]).work(logging_level="ERROR")


if __name__ == "__main__":
    {"celery": run_celery, "rq": run_rq}[sys.argv[1]](sys.argv[2], int(sys.argv[3]))
