"""Runs a short check of each library that docs/redis.md lists as working, at the listed version.

The checks.* programs take a port and a mode, and print "NAME VERSION" after each library that
passes. In the mode `non-atomic`, they use the features that need redis.allow_non_atomic.
"""

import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from failover import PATIENCE
from nodes import Nodes

MANUAL = Path(__file__).parents[3] / "docs/redis.md"
PROGRAMS = {"py": sys.executable, "js": "node", "php": "php", "rb": "ruby"}


def compare(row: str, tested: set[str]) -> None:
    """The table's row that starts with these words must list just the tested libraries."""
    (cell,) = re.findall(rf"^\| {row}[^|]*\| (.+) \|$", MANUAL.read_text(), re.MULTILINE)
    # Leaves out link targets and remarks.
    listed = set(re.sub(r" ?\(.*?\)|[][]", "", cell).split(", "))
    assert tested == listed, f"only listed: {listed - tested}; only tested: {tested - listed}"


def check_row(binary: str, row: str, mode: str, programs: list[str]) -> None:
    passed: set[str] = set()
    with ExitStack() as stack:
        nodes = Nodes(binary, stack, f"redis.allow_non_atomic={str(mode != 'default').lower()}")
        for suffix in programs:
            command = [PROGRAMS[suffix], f"checks.{suffix}", str(nodes.port(0, "redis")), mode]
            output = subprocess.check_output(command, text=True, timeout=3 * PATIENCE)
            passed.update(output.splitlines())
    print(f"{mode}: {', '.join(sorted(passed))}")
    compare(row, passed)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    check_row(sys.argv[1], "Work by default", "default", list(PROGRAMS))
    check_row(sys.argv[1], "Need", "non-atomic", ["py", "js"])
