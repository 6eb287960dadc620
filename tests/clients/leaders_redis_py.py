"""A worker of leaders.py: redis-py with default settings."""

import sys
import threading
import time
from collections.abc import Callable
from itertools import count

import redis

PORT = int(sys.argv[1])


def report(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def repeat(activity: str, step: Callable[[], object]) -> None:
    while True:
        try:
            step()
            report(f"ok {activity}")
        except (redis.RedisError, AssertionError) as error:
            report(f"error {activity} {error!r}")
        time.sleep(0.002)


def main() -> None:
    reader, writer, subscriber = (redis.Redis(port=PORT) for _ in range(3))
    subscription = subscriber.pubsub()
    subscription.subscribe("redis-py")
    subscription.get_message(timeout=None)
    numbers, last = count(1), 0

    def write() -> None:
        writer.incr("redis-py")
        writer.publish("redis-py", next(numbers))

    def hear() -> None:
        nonlocal last
        message = next(subscription.listen())
        assert message["type"] == "message", "it has subscribed again"
        expected, last = last + 1, int(message["data"])
        assert last == expected, f"{last} instead of {expected}"

    threading.Thread(target=repeat, args=["read", lambda: reader.get("redis-py")]).start()
    threading.Thread(target=repeat, args=["write", write]).start()
    repeat("message", hear)


main()
