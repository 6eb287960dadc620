"""Runs unchanged servers with slow clocks and a fixed write latency; see slowed.c."""

import re
import struct
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

# The change lies in the future, so that no thread sees its clock go back.
NOTICE_NS = 100_000_000


class SlowClocks:
    """Servers start, elect a leader and load their keys in real time, until `slow_down`."""

    def __init__(self, stack: ExitStack, factor: int, write_us: int) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.library, self.start = folder / "slowed.so", folder / "start"
        self.start.write_bytes(bytes(8))
        flags = [f"-DFACTOR={factor}L", f"-DWRITE_NS={1000 * write_us}L", f'-DSTART="{self.start}"']
        flags += ["-O2", "-shared", "-fPIC", "-o", str(self.library)]
        subprocess.run(["cc", *flags, Path(__file__).with_suffix(".c")], check=True)

    def prefix(self, program: str) -> list[object]:
        """The words before this program on a command line."""
        symbols = subprocess.check_output(["nm", program], text=True)
        clock = re.search(r"^(\w+) . .*rustix.*CLOCK_GETTIME", symbols, re.MULTILINE)
        if not clock:
            raise SystemExit(f"{program} lacks the symbol CLOCK_GETTIME of rustix: see slowed.c")
        return ["env", f"LD_PRELOAD={self.library}", f"CLOCK_OFFSET={clock[1]}", "QUORING_IO=uring"]

    def slow_down(self) -> None:
        with self.start.open("r+b") as file:
            file.write(struct.pack("q", time.clock_gettime_ns(time.CLOCK_BOOTTIME) + NOTICE_NS))
        time.sleep(NOTICE_NS / 1e9)
