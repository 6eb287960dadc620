"""Takes a database with ten times `maxmemory` of data through its whole life.

It has tiering, LRU, encryption and an S3 archive. After each step every key has its value, every
PING was answered, no server has exceeded the manual's memory plan, and no archive has a gap.
"""

import hashlib
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, chdir, suppress
from functools import partial
from pathlib import Path

QUORING, CTL = (os.path.abspath(path) for path in sys.argv[1:3])
MAXMEMORY = int(sys.argv[3] if sys.argv[3:] else 32) << 20
CORES = 2
VALUE_BYTES = 4096
# The keys of a batch share a slot.
BATCH_KEYS = 64
BATCHES = 10 * MAXMEMORY // VALUE_BYTES // BATCH_KEYS
PING_S, WAIT_S = 10, 300
CACHE = f"--maxmemory {MAXMEMORY} --maxmemory-policy allkeys-lru"
KEY = "--encryption-key file:key"
CLUSTER = "--cluster-enabled yes --election-timeout-ms 2000 --archive-every 1s"
ENV = {
    "PATH": os.environ["PATH"],
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test-secret",
    "QUORING_CLUSTER_TOKEN": "a-token-for-tests",
}


def plan_bytes(cores: int) -> int:
    """From docs/operate/server.md#tiering."""
    return int(1.2 * MAXMEMORY) + (150 + 10 * cores) * 10**6


def reserve_port(stack: ExitStack) -> int:
    """A bound socket that does not listen keeps other programs from being given the port."""
    holder = stack.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return int(holder.getsockname()[1])


def until(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        with suppress(ConnectionError):
            if is_done():
                return
        time.sleep(0.2)
    raise AssertionError(f"timed out waiting for {what}")


def encode(commands: list[list[bytes]]) -> bytes:
    return b"".join(
        b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in words)
        for words in commands
    )


def ask(port: int, commands: list[list[bytes]], timeout_s: int = 60) -> list[bytes]:
    """Returns the contents of bulk replies, and the lines of other ones."""
    replies = []
    with socket.create_connection(("127.0.0.1", port), timeout_s) as link:
        link.sendall(encode(commands))
        with link.makefile("rb") as reader:
            for _ in commands:
                if not (line := reader.readline().rstrip()):
                    raise ConnectionError("the server closed the connection")
                is_bulk = line.startswith(b"$") and line != b"$-1"
                replies.append(reader.read(int(line[1:]) + 2)[:-2] if is_bulk else line)
    return replies


def run_ctl(words: str) -> subprocess.CompletedProcess[str]:
    argv = [CTL, *words.split()]
    return subprocess.run(argv, env=ENV, capture_output=True, text=True, timeout=WAIT_S)


def is_removed(cgroup: Path) -> bool:
    """A cgroup stays busy for a moment after its process has ended."""
    with suppress(OSError):
        cgroup.rmdir()
    return not cgroup.exists()


def parent_of_limited_cgroups() -> tuple[Path, str]:
    """A cgroup whose children can have a memory limit, and the name of the limit's file."""
    own = dict(it.split(":", 2)[1:] for it in Path("/proc/self/cgroup").read_text().splitlines())
    root = Path("/sys/fs/cgroup")
    if "memory" in own:
        return Path(f"{root}/memory{own['memory']}"), "memory.limit_in_bytes"
    # In version 2, a group with processes cannot pass a controller on. So look above this one.
    group = Path(f"{root}{own['']}")
    for parent in (group, *group.parents):
        control = parent / "cgroup.subtree_control"
        if control.exists() and "memory" in control.read_text().split():
            return parent, "memory.max"
    # A container's own root has its processes. They move into a leaf first.
    (root / "leaf").mkdir(exist_ok=True)
    for process in (root / "cgroup.procs").read_text().split():
        with suppress(OSError):
            (root / "leaf/cgroup.procs").write_text(process)
    (root / "cgroup.subtree_control").write_text("+memory")
    return root, "memory.max"


def limited_cgroup(stack: ExitStack, name: str, limit_bytes: int) -> Path | None:
    """A new cgroup with a memory limit, if one can be made."""
    with suppress(OSError, KeyError):
        parent, limit = parent_of_limited_cgroups()
        path = parent / name
        path.mkdir()
        stack.callback(until, f"the removal of {path}", partial(is_removed, path))
        (path / limit).write_text(str(limit_bytes))
        return path
    return None


def spawn(
    stack: ExitStack, name: str, argv: list[str], env: dict[str, str]
) -> subprocess.Popen[bytes]:
    with open(f"{name}.log", "wb") as log:
        process = stack.enter_context(subprocess.Popen(argv, env=env, stdout=log, stderr=log))
    stack.callback(process.kill)
    return process


class Node:
    """A server, and a thread that sends it PING on new connections, which reach all cores."""

    def __init__(
        self, stack: ExitStack, name: str, flags: str, cores: int = CORES, role: str = CLUSTER
    ) -> None:
        self.name, self.port, self.plan_bytes = name, reserve_port(stack), plan_bytes(cores)
        self.longest_ping_s = 0.0
        self.ping_error: OSError | None = None
        flags += f" --dir {name} --bind 127.0.0.1 --port {self.port} --cores {cores} {KEY} {role}"
        argv = [QUORING, *flags.split()]
        self.cgroup = limited_cgroup(stack, f"quoring-{os.getpid()}-{name}", self.plan_bytes)
        if self.cgroup:
            argv = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(self.cgroup), *argv]
        self.process = spawn(stack, name, argv, ENV)
        until(f"{name} to listen", self.info)
        threading.Thread(target=self.ping, daemon=True).start()

    def ping(self) -> None:
        has_served = False
        while self.process.poll() is None:
            began = time.monotonic()
            try:
                has_served |= ask(self.port, [[b"PING"]], PING_S) == [b"+PONG"]
            except OSError as error:
                # A server closes the connections of its startup when its cores begin.
                self.ping_error = error if has_served else None
            self.longest_ping_s = max(self.longest_ping_s, time.monotonic() - began)
            time.sleep(0.1)

    def check_alive(self) -> None:
        status = self.process.poll()
        assert status != -signal.SIGKILL, f"{self.name} was killed, probably at its memory limit"
        assert status is None, f"{self.name} ended with {status}"

    def info(self) -> dict[str, str]:
        self.check_alive()
        lines = ask(self.port, [[b"INFO"]])[0].decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def ctl(self, words: str) -> None:
        result = run_ctl(f"{words} --at 127.0.0.1:{self.port}")
        assert result.returncode == 0, f"{words}: {result.stdout}{result.stderr}"

    def await_success(self, words: str) -> None:
        with suppress(AssertionError):
            return until(
                words, lambda: not run_ctl(f"{words} --at 127.0.0.1:{self.port}").returncode
            )
        self.ctl(words)

    def peak_bytes(self) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) << 10

    def check(self) -> None:
        info = self.info()
        for name in ("evicted_keys", "archive_gaps"):
            assert info.get(name, "0") == "0", f"{self.name} has {name}:{info[name]}"
        assert not self.ping_error, f"{self.name} did not answer a PING: {self.ping_error}"
        if not self.cgroup:
            peak_bytes = self.peak_bytes()
            assert peak_bytes <= self.plan_bytes, f"{self.name} took {peak_bytes} bytes"


class Data:
    """Incompressible values that follow from their key and their batch's version."""

    def __init__(self) -> None:
        self.versions = [0] * BATCHES
        self.steps = 0
        self.began = time.monotonic()

    def batch(self, number: int) -> dict[bytes, bytes]:
        keys = (b"{%d}%d" % (number, it) for it in range(BATCH_KEYS))
        version = b"/%d" % self.versions[number]
        return {key: hashlib.shake_128(key + version).digest(VALUE_BYTES) for key in keys}

    @staticmethod
    def send(node: Node, commands: list[list[bytes]]) -> list[bytes]:
        """Follows redirects, and retries while a shard changes its leader."""
        port, deadline = node.port, time.monotonic() + 60
        while True:
            try:
                replies = ask(port, commands)
            except ConnectionError as failure:
                node.check_alive()
                replies = [f"-TRYAGAIN {failure}".encode()]
            transient = (b"-MOVED ", b"-TRYAGAIN ", b"-CLUSTERDOWN ")
            if not (error := next((it for it in replies if it.startswith(transient)), None)):
                return replies
            assert time.monotonic() < deadline, error
            if error.startswith(b"-MOVED"):
                port = int(error.rsplit(b":", 1)[1])
            else:
                port = node.port
                time.sleep(0.1)

    def write(self, node: Node, batches: range) -> None:
        for number in batches:
            self.versions[number] += 1
            replies = self.send(node, [[b"SET", *pair] for pair in self.batch(number).items()])
            assert set(replies) == {b"+OK"}, set(replies)

    def check(self, step: str, nodes: list[Node]) -> None:
        """Reads all keys through the first node, and then changes 2 % of them."""
        for number in range(BATCHES):
            batch = self.batch(number)
            replies = self.send(nodes[0], [[b"GET", key] for key in batch])
            for (key, value), reply in zip(batch.items(), replies, strict=True):
                assert reply == value, f"after {step}, {key!r} is {reply[:80]!r}"
        self.steps += 1
        self.write(nodes[0], range(self.steps, BATCHES, 50))
        for node in nodes:
            node.check()
        peak_mb = max(node.peak_bytes() for node in nodes) // 10**6
        ping_s = max(node.longest_ping_s for node in nodes)
        elapsed_s = time.monotonic() - self.began
        print(
            f"{elapsed_s:4.0f} s {step}: peak {peak_mb} MB, longest PING {ping_s:.2f} s", flush=True
        )


def start_store(stack: ExitStack) -> None:
    port = reserve_port(stack)
    Path("objects/bucket").mkdir(parents=True)
    ENV.update(HOME=os.getcwd(), AWS_ENDPOINT_URL=f"http://127.0.0.1:{port}")
    own = {"MINIO_ROOT_USER": "test", "MINIO_ROOT_PASSWORD": ENV["AWS_SECRET_ACCESS_KEY"]}
    own |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    spawn(stack, "minio", f"minio server objects --address 127.0.0.1:{port}".split(), ENV | own)
    until("MinIO", lambda: "API:" in Path("minio.log").read_text())


def run(stack: ExitStack) -> None:
    start_store(stack)
    old_key, new_key, data = "1" * 64, "2" * 64, Data()
    Path("key").write_text(old_key)
    flags = f"{CACHE} --tiering yes --shards 4 --archive s3://bucket/east --dead-node-timeout 20s"
    first = Node(stack, "east1", flags)
    print(
        f"the plan is {first.plan_bytes // 10**6} MB;",
        "a" if first.cgroup else "no",
        "cgroup enforces it",
    )
    first.await_success("status")
    data.write(first, range(BATCHES))
    data.check("load", [first])

    # Only the first node is told of tiering.
    seed, east = reserve_port(stack), [first]
    for name in ("east2", "east3", "east4"):
        east.append(Node(stack, name, f"--join 127.0.0.1:{seed} --peer-port {reserve_port(stack)}"))
    first.ctl(f"grow --advertise 127.0.0.1 --peer-port {seed}")
    until("all nodes", lambda: ask(first.port, [[b"NODES"]])[0].count(b"synced=yes") == len(east))
    data.check("grow", east)
    first.ctl("split --shards 8")
    data.check("split", east)
    first.ctl("leaders spread --replicas 3")
    data.check("spread", east)

    east.pop(0).process.kill()
    until("healing", lambda: all(it.info()["quoring_shards_held"] == "8" for it in east))
    east[0].ctl("remove-node 1")
    east[0].await_success("shards")
    data.check("lose a node", east)

    Path("key").write_text(f"{new_key}\n{old_key}")
    Path("new.key").write_text(new_key)
    east[0].ctl("rotate-key --new-key file:new.key")
    Path("new.key").replace("key")
    data.check("rotate the key", east)

    west = Node(stack, "west", f"{CACHE} --standby-of s3://bucket/east --archive s3://bucket/west")
    west.await_success("status")
    west.ctl(f"promote --primary 127.0.0.1:{east[0].port} --timeout 120s")
    data.check("switch regions", [west, *east])
    west.ctl(f"archive mark s3://bucket/west end {KEY}")
    for node in (west, *east):
        node.check()
    for node in (west, *east):
        node.process.kill()

    ports = [reserve_port(stack) for _ in range(3)]
    flags = f"{CACHE} --shards 4 --join " + ",".join(f"127.0.0.1:{port}" for port in ports)
    new = [Node(stack, f"new{at}", f"{flags} --peer-port {port}") for at, port in enumerate(ports)]
    new[0].ctl(f"restore s3://bucket/west --to-mark end --cluster --maxmemory {MAXMEMORY} {KEY}")
    data.check("restore", new)


def main(scenario: Callable[[ExitStack], None]) -> None:
    # A timeout must stop the servers too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    os.umask(0o077)
    with tempfile.TemporaryDirectory() as folder, chdir(folder), ExitStack() as stack:
        try:
            scenario(stack)
        except BaseException:
            for log in sorted(Path().glob("*.log")):
                print(f"--- {log}", *log.read_text().splitlines()[-20:], sep="\n")
            raise


if __name__ == "__main__":
    main(run)
