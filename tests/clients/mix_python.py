"""A worker of mix.py. The first argument names the library: redis-py or GLIDE."""

import itertools
import os
import sys
import time
from collections.abc import Callable
from threading import Thread
from typing import Any

import glide_sync as glide
import redis

# The only setting that is not a default. GLIDE's 250 ms end before a silent leader's lease does.
GLIDE_TIMEOUT_MS = 5_000

library, port, channel, script, *lanes = sys.argv[1:]
Commands = list[list[str]]


def say(line: str) -> None:
    """One write, so that the lines of several threads do not mix."""
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def connect_redis_py() -> Callable[[Commands, bool], Any]:
    client = redis.Redis("127.0.0.1", int(port))
    subscriber = client.pubsub()
    subscriber.subscribe(**{channel: lambda it: say(f"heard {it['data'].decode()}")})
    subscriber.run_in_thread(1, exception_handler=lambda it, *_: say(f"error subscriber {it}"))

    def send(commands: Commands, is_atomic: bool) -> Any:
        pipeline = client.pipeline(transaction=is_atomic)
        for command in commands:
            pipeline.execute_command(*command)
        return pipeline.execute()

    return send


def connect_glide() -> Callable[[Commands, bool], Any]:
    settings = glide.GlideClientConfiguration
    subscriptions = settings.PubSubSubscriptions(
        {settings.PubSubChannelModes.Exact: {channel}},
        lambda it, _: say(f"heard {it.message.decode()}"),
        None,
    )
    nodes = [glide.NodeAddress("127.0.0.1", int(port))]
    client = glide.GlideClient.create(
        settings(nodes, pubsub_subscriptions=subscriptions, request_timeout=GLIDE_TIMEOUT_MS)
    )

    def send(commands: Commands, is_atomic: bool) -> Any:
        batch = glide.Batch(is_atomic)
        for command in commands:
            batch.custom_command(command)
        return client.exec(batch, raise_on_error=True)

    return send


def run_lane(lane: str, is_atomic: bool) -> None:
    for number in itertools.count(1):
        commands = [
            ["GET", f"value:{number % 4}"],
            ["INCR", lane],
            ["PUBLISH", channel, f"{lane} {2 * number - 1}"],
            ["HGETALL", "hash"],
            ["EVAL", script, "1", lane, channel, f"{lane} {2 * number}"],
        ]
        try:
            value, first, _, fields, second = send(commands, is_atomic)
            say(f"done {lane} {number} {len(value)} {len(fields)} {first} {second}")
        except Exception as error:
            say(f"error {lane} {type(error).__name__}: {error}")
        time.sleep(0.02)


send = connect_redis_py() if library == "redis-py" else connect_glide()
threads = [Thread(target=run_lane, args=(lane, lane == lanes[0])) for lane in lanes]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
