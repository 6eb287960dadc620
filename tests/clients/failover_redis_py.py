"""A worker of failover.py with redis-py."""

import sys
import time
from typing import Any

import redis

KEY = "redis-py"
is_cluster = sys.argv[1] == "cluster"
addresses = [("127.0.0.1", int(port)) for port in sys.argv[2:]]
client: Any
if is_cluster:
    client = redis.RedisCluster(startup_nodes=[redis.cluster.ClusterNode(*at) for at in addresses])
else:
    client = redis.Sentinel(addresses).master_for("mymaster")

subscriber = None
for number in range(20_000):
    try:
        client.sadd(KEY, number)
        print("added", KEY, number, flush=True)
        if subscriber is None:
            subscriber = client.pubsub()
            subscriber.ssubscribe(KEY)
        client.spublish(KEY, number)
        receive = subscriber.get_sharded_message if is_cluster else subscriber.get_message
        if (message := receive()) and message["type"] == "smessage":
            print("heard", flush=True)
    except redis.RedisError as error:
        print("error", type(error).__name__, flush=True)
        subscriber = None
    time.sleep(0.01)
