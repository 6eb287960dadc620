"""The client-side cache of redis-py. Usage: caches.py PORT"""

import sys
import time
from collections.abc import Callable

import redis
from redis.cache import CacheConfig


def wait_until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 30
    while not holds():
        assert time.monotonic() < deadline, "the cache keeps an old value"
        time.sleep(0.001)


def main(port: int) -> None:
    writer = redis.Redis("127.0.0.1", port)
    reader = redis.Redis("127.0.0.1", port, protocol=3, cache_config=CacheConfig())
    writer.mset({"a": "1", "b": "1"})
    assert reader.mget("a", "b") == [b"1", b"1"]
    hits = writer.info("stats")["keyspace_hits"]
    assert reader.mget("a", "b") == [b"1", b"1"]
    assert writer.info("stats")["keyspace_hits"] == hits
    writer.set("b", "2")
    wait_until(lambda: reader.mget("a", "b") == [b"1", b"2"])
    writer.flushall()
    wait_until(lambda: reader.mget("a", "b") == [None, None])
    print(f"cache of redis-py {redis.__version__}: passed")


if __name__ == "__main__":
    main(int(sys.argv[1]))
