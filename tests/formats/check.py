"""Compares the readers with a server: from its log, checkpoints, increments and value files."""

import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import directory
import reader
import redis

# Values that a checkpoint has in pieces.
LARGE = """
redis.call('BF.RESERVE', 'long:filter', 0.01, 90000)
redis.call('JSON.SET', 'long:json', '$', '{"list":[],"text":""}')
redis.call('CMS.INITBYDIM', 'long:cms', 9000, 3)
redis.call('TOPK.RESERVE', 'long:topk', 600, 200, 3, 0.9)
redis.call('TDIGEST.CREATE', 'long:digest')
for n = 1, 1500 do
  local text = redis.sha1hex(n) .. redis.sha1hex(-n)
  redis.call('APPEND', 'long:text', text)
  redis.call('LPUSH', 'long:list', text)
  redis.call('SADD', 'long:set', text)
  redis.call('HSET', 'long:hash', text, n)
  redis.call('HSETEX', 'long:fields', 'EX', 9000 + n, 'FIELDS', 1, text, n)
  redis.call('SADDEX', 'long:members', 'EX', 9000 + n, 'MEMBERS', 1, text)
  redis.call('ZADD', 'long:sorted', n / 7, text)
  redis.call('XADD', 'long:stream', n, 'f', text)
  redis.call('BF.ADD', 'long:filter', text)
  redis.call('TS.ADD', 'long:series', n * n, n * n % 1009 / ((n > 800 or n % 50 == 0) and 7 or 100))
  redis.call('CF.ADD', 'long:cuckoo', text)
  redis.call('CMS.INCRBY', 'long:cms', text, n)
  redis.call('TOPK.ADD', 'long:topk', text)
  redis.call('TDIGEST.ADD', 'long:digest', n * n % 1009 / 7)
  redis.call('FT.SUGADD', 'long:suggestions', 'Word' .. n, n / 3, 'PAYLOAD', text)
  redis.call('ARSET', 'long:array', n * n, text, n, n / 8)
  redis.call('VADD', 'long:vectors', 'VALUES', 2, n % 71, n % 59, n % 700, 'M', 4, 'SETATTR', text)
  redis.call('JSON.SET', 'long:json', '$.m' .. text, n)
  redis.call('JSON.ARRAPPEND', 'long:json', '$.list', n / 7)
  redis.call('JSON.STRAPPEND', 'long:json', '$.text', cjson.encode(text))
end
redis.call('TS.MADD', 'long:series', 3, 0.5, 'long:series', 2, 7)
redis.call('EXPIRE', 'long:list', 9000)
redis.call('XGROUP', 'CREATE', 'long:stream', 'g', 0)
redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 'long:stream', '>')
"""
COMMANDS = Path(__file__).with_name("commands.txt").read_text().splitlines()
LIBRARY = "#!lua name=a\nredis.register_function('f', function() end)"


def wait(is_reached: Callable[[], object]) -> None:
    for _ in range(1200):
        with suppress(redis.ConnectionError, KeyError):
            if is_reached():
                return
        time.sleep(0.05)
    sys.exit("the server took more than a minute")


def check_archive(client: redis.Redis, archive: Path) -> None:
    def run(*lines: str) -> None:
        for line in lines:
            client.execute_command(*line.split())

    def compare(mark: str) -> None:
        run(f"ARCHIVE MARK {mark}")
        wait(lambda: reader.restore(archive, mark))
        found, expected = reader.restore(archive, mark), client.execute_command("DEBUG", "DIGEST")
        assert found == expected.decode(), f"{mark}: {found}, and the server has {expected}"

    def await_bases(count: int) -> None:
        wait(lambda: client.incr("clock") and client.info("archive")["archive_bases"] >= count)

    await_bases(1)
    run(*COMMANDS, "ACL SETUSER a on")
    run("XADD old 1 f v", "XCFGSET old IDMP-DURATION 8000", "XADD old IDMP p a * f v")
    client.function_delete(client.function_load(LIBRARY))
    client.eval(LARGE, 0)
    compare("log")
    run("ARCHIVE BASE")
    await_bases(2)
    # An id expires behind this base, and before the next mark.
    run("XCFGSET old IDMP-DURATION 1", "XADD old IDMP p c * f v")
    wait(lambda: client.xinfo_stream("old")["iids-tracked"] == 0)
    run("XADD old IDMP p b * f v", "XCFGSET old IDMP-DURATION 9000")
    compare("checkpoints")
    run("SWAPDB 0 3", *COMMANDS, "CONFIG SET archive-base-every 100ms")
    await_bases(4)
    compare("increments")
    run("CONFIG SET archive-base-every 1h", "NODES SPLIT 6")
    wait(lambda: b"shards=6" in client.execute_command("NODES", "SPLIT"))
    run("SWAPDB 0 4", "FLUSHDB", *COMMANDS)
    compare("split")
    assert reader.restore(archive, "split", which_base=0) == reader.restore(archive, "split")


def check_removals(client: redis.Redis, archive: Path) -> None:
    """Only removals of over 16 MiB are logged as ranges."""
    wait(lambda: client.info("archive")["archive_bases"] >= 1)
    client.zadd("ranked", {bytes([number]) * (1 << 20): -number for number in range(20)})
    client.zremrangebyrank("ranked", 1, 18)
    client.rpush("matched", "x", "first", *["x"] * 600_000, "last", "x")
    client.lrem("matched", -600_001, "x")
    client.execute_command("ARCHIVE", "MARK", "removed")
    wait(lambda: reader.restore(archive, "removed"))
    assert reader.restore(archive, "removed") == client.execute_command("DEBUG", "DIGEST").decode()
    assert reader.met["removal"] == {1, 2}


def check_value_files(client: redis.Redis, data: Path) -> None:
    wait(lambda: client.set("ready", 1))
    for line in COMMANDS:
        client.execute_command(*line.split())
    client.eval(LARGE, 0)
    # The second checkpoint refers to old and new records.
    for _ in range(2):
        client.append("compressible", "ab" * 500)
        wait(lambda: not client.info("persistence")["rdb_bgsave_in_progress"])
        client.save()
        found, expected = directory.read(data), client.execute_command("DEBUG", "DIGEST")
        assert found == expected.decode(), f"value files: {found}, and the server has {expected}"


@contextmanager
def serve(flags: str) -> Iterator[tuple[redis.Redis, Path]]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    flags += f" --port {port} --dir data --cores 2 --log-segment-bytes 4mb"
    command = [Path(sys.argv[1]).resolve(), *flags.split(), "--enable-debug-command", "yes"]
    with tempfile.TemporaryDirectory() as folder, subprocess.Popen(command, cwd=folder) as server:
        try:
            yield redis.Redis("127.0.0.1", port, socket_timeout=60), Path(folder)
        finally:
            server.kill()


def main() -> None:
    with serve("--archive archive --archive-every 100ms") as (client, folder):
        check_archive(client, folder / "archive")
    with serve("--archive archive --archive-every 100ms") as (client, folder):
        check_removals(client, folder / "archive")
    with serve("--incremental-checkpoints yes --tiering-min-value-bytes 64") as (client, folder):
        check_value_files(client, folder / "data")
    # An entry that has only a cut is not archived.
    known = {"effect": {*reader.EFFECTS} - {58}, "edit": reader.EDITS, "record": reader.RECORDS}
    known |= {"stored type": {*reader.IMAGES} - {6, 7, 15}, "compression": {0, 1}}
    for name, kinds in (known | {"type in pieces": reader.IMAGES}).items():
        assert not (missed := {*kinds} - reader.met[name]), f"no {name} was of {missed}"
    print("the reader gets the server's digests")


if __name__ == "__main__":
    main()
