"""GLIDE, langchain-aws and mem0 with their default settings, at a leader and at a follower.

Usage: check.py SERVER
"""

import subprocess
import sys
import tempfile
from contextlib import ExitStack

import glide_sync as glide
from failover import ask, free_ports, leader_among, node_flags, start, wait_for
from glide_sync import ft
from langchain_aws.vectorstores.valkey import ValkeyVectorStore
from langchain_core.embeddings import DeterministicFakeEmbedding
from mem0.vector_stores.valkey import ValkeyDB


def check_glide(port: int, is_cluster: bool) -> None:
    nodes = [glide.NodeAddress("127.0.0.1", port)]
    # The default of 250 ms is too short for a busy test machine.
    options = {"request_timeout": 30_000}
    client = (
        glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration(nodes, **options))
        if is_cluster
        else glide.GlideClient.create(glide.GlideClientConfiguration(nodes, **options))
    )
    fields = [glide.TagField("t"), glide.NumericField("n")]
    ft.create(client, "i", fields, glide.FtCreateOptions(prefixes=["d:"]))
    client.hset("d:1", {"t": "red", "n": "1"})
    client.hset("d:2", {"t": "blue", "n": "2"})
    ft.aliasadd(client, "a", "i")
    assert ft.list(client) == [b"i"]
    # The cluster client cannot merge maps of names.
    assert is_cluster or ft.aliaslist(client) == {b"a": b"i"}
    found = [1, {b"d:1": {b"t": b"red", b"n": b"1"}}]
    assert ft.search(client, "a", "@t:{red}", None) == found
    assert ft.search(client, "i", "*", glide.FtSearchOptions(count=True))[0] == 2
    load = glide.FtAggregateOptions(loadFields=["@n"])
    assert ft.aggregate(client, "i", "@t:{blue}", load) == [{b"n": b"2"}]
    assert ft.info(client, "i")[b"num_docs"] == 2
    ft.dropindex(client, "i")
    client.close()


def check_langchain(port: int, leader: int) -> None:
    # The store does not catch GLIDE's error for a missing index, so it cannot create one.
    vector = "content_vector VECTOR FLAT 6 TYPE FLOAT32 DIM 8 DISTANCE_METRIC COSINE"
    ask(leader, *f"FT.CREATE texts PREFIX 1 doc: SCHEMA tenant TAG {vector}".split())
    url = f"valkey://127.0.0.1:{port}"
    embedding = DeterministicFakeEmbedding(size=8)
    store = ValkeyVectorStore(url, "texts", embedding, request_timeout=30_000)
    store.add_texts(["hut", "rod"], [{"tenant": "a"}, {"tenant": "b"}])
    assert [it.page_content for it in store.similarity_search("rod", k=1)] == ["rod"]
    found = store.similarity_search("rod", filter="@tenant:{a}")
    assert [it.page_content for it in found] == ["hut"]
    store.client.close()


def check_mem0(port: int) -> None:
    store = ValkeyDB(f"valkey://127.0.0.1:{port}", "memories", 2)
    payloads = [{"data": user, "user_id": user} for user in "ab"]
    store.insert([[1.0, 0.0], [0.0, 1.0]], payloads, ["1", "2"])
    assert [it.id for it in store.search("", [0.1, 1.0], 1)] == ["2"]
    assert [it.id for it in store.search("", [0.1, 1.0], 5, {"user_id": "a"})] == ["1"]
    assert [store.delete_col(), store.delete_col()] == [True, False]


def check_cluster(stack: ExitStack, server: str, is_cluster: bool) -> None:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    numbers = free_ports(6)
    ports, peers = numbers[:3], numbers[3:]
    for node, port in enumerate(ports, 1):
        flags = ["--cluster-enabled", "yes" if is_cluster else "no", *node_flags(node, port, peers)]
        start(stack, [server, *flags], cwd=directory, stderr=subprocess.DEVNULL)
    leader = leader_among(ports, 2)
    wait_for("all nodes", lambda: all(ask(it, "INFO")["quoring_ready"] for it in ports))
    ask(leader, "CONFIG", "SET", "replica-read-only", "no")
    for port in (leader, next(it for it in ports if it != leader)):
        check_glide(port, is_cluster)
        check_langchain(port, leader)
        check_mem0(leader if is_cluster else port)
        ask(leader, "FLUSHALL")


if __name__ == "__main__":
    for mode in (False, True):
        with ExitStack() as processes:
            check_cluster(processes, sys.argv[1], mode)
        print(f"passed with cluster-enabled {mode}")
