#!/usr/bin/env python3
"""Runs the tests that `cargo test` ignores, divided by the reason that they give.

.ci/ignored.py short      those that need root or a program
.ci/ignored.py long       the long searches
.ci/ignored.py all-short  every test except the long searches, ignored or not
"""

import re
import subprocess
import sys

CARGO = ["cargo", "test", "--workspace", "--tests", "--no-fail-fast", "--"]
LONG = "a long search"


def output_of(*flags: str) -> str:
    return subprocess.run([*CARGO, *flags], check=True, stdout=subprocess.PIPE, text=True).stdout


def ignored_tests() -> list[tuple[str, str]]:
    """Names and reasons. Only the attempt to run an ignored test prints its reason."""
    names = re.findall(r"^(\S+): test$", output_of("--list", "--ignored"), re.MULTILINE)
    pattern = r"^test (\S+)(?: - should panic)? \.\.\. ignored(?:, (.*))?$"
    tests = re.findall(pattern, output_of("--exact", *names), re.MULTILINE)
    assert names and len(tests) == len(names), "not every ignored test was reported"
    return tests


def main(kind: str) -> int:
    tests = ignored_tests()
    long = [name for name, reason in tests if reason == LONG]
    short = [name for name, reason in tests if reason != LONG]
    flags = {
        "short": ["--ignored", *short],
        "long": ["--ignored", *long],
        "all-short": ["--include-ignored", *(f"--skip={name}" for name in long)],
    }
    return subprocess.run([*CARGO, "--exact", *flags[kind]], stderr=sys.stdout).returncode


if __name__ == "__main__":
    if sys.argv[1:] not in (["short"], ["long"], ["all-short"]):
        sys.exit(__doc__)
    sys.exit(main(sys.argv[1]))
