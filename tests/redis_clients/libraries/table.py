"""Runs the common calls of each library that docs/redis.md lists, and compares the table with them.

The checks.* programs take a port and a key prefix. For each call, they print a line with the
library, its version, the call's name and the server's error if there was one, separated by tabs.
A wrong result ends the program. Each runs with and without a hash tag in the prefix, and with
redis.allow_non_atomic. Which of these runs a call passes decides its row.
"""

import re
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from redis import Redis

from launcher import PATIENCE, exit_on_sigterm
from nodes import Nodes

MANUAL = Path(__file__).parents[3] / "docs/redis.md"
PROGRAMS = {"py": sys.executable, "js": "node", "php": "php", "rb": "ruby"}
DEFAULT = "Work by default"
# The start of a row, for the runs that its calls pass.
ROWS = {
    ("plain", "tag", "non-atomic"): DEFAULT,
    ("tag", "non-atomic"): "Calls on several keys",
    ("tag",): "Need a hash tag",
    (): "Calls that fail",
}


class Call(NamedTuple):
    library: str
    version: str
    name: str


def run(port: int, prefix: str) -> dict[Call, str]:
    """The error of each call, which is empty if it has passed."""
    errors = {}
    for suffix, interpreter in PROGRAMS.items():
        Redis("127.0.0.1", port).flushall()
        command = [interpreter, f"checks.{suffix}", str(port), prefix]
        for line in subprocess.check_output(command, text=True, timeout=3 * PATIENCE).splitlines():
            *call, error = line.split("\t")
            errors[Call(*call)] = error
            if error:
                print(f"with the prefix {prefix}, {' '.join(call)}: {error}")
    return errors


def run_all(binary: str) -> dict[str, dict[Call, str]]:
    runs = {}
    with ExitStack() as stack:
        port = Nodes(binary, stack).port(0, "redis")
        runs["plain"] = run(port, "app")
        runs["tag"] = run(port, "{app}")
    with ExitStack() as stack:
        port = Nodes(binary, stack, "redis.allow_non_atomic=true").port(0, "redis")
        runs["non-atomic"] = run(port, "app")
    return runs


def tested_rows(runs: dict[str, dict[Call, str]]) -> dict[str, set[str]]:
    """A library that works by default has its version there, and names calls in the other rows."""
    calls: dict[str, list[Call]] = defaultdict(list)
    for call in runs["plain"]:
        passed = tuple(name for name, errors in runs.items() if not errors[call])
        assert passed in ROWS, f"no row fits {call}, which passes only {passed}"
        calls[ROWS[passed]].append(call)
    working = {it.library for it in calls[DEFAULT]}

    def entry(row: str, call: Call) -> str:
        is_exception = row != DEFAULT and call.library in working
        return f"{call.library} {call.name if is_exception else call.version}"

    return {row: {entry(row, call) for call in calls[row]} for row in ROWS.values()}


def listed_row(row: str) -> set[str]:
    """The entries `LIBRARY VERSION` and `LIBRARY CALL` of the row that starts with these words."""
    (cell,) = re.findall(rf"^\| {row}[^|]*\| (.+) \|$", MANUAL.read_text(), re.MULTILINE)
    without_links = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", cell)
    entries = set()
    for library, version, remark in re.findall(r"([\w.-]+)( [\d.]+)?( \(.*?\))?", without_links):
        details = [version.strip()] if version else re.findall(r"`(.*?)`", remark)
        entries.update(f"{library} {it}" for it in details or ["?"])
    return entries


def compare(row: str, tested: set[str]) -> None:
    listed = listed_row(row)
    assert tested == listed, f"only listed: {listed - tested}; only tested: {tested - listed}"


if __name__ == "__main__":
    exit_on_sigterm()
    for row, tested in tested_rows(run_all(sys.argv[1])).items():
        print(f"{row}: {', '.join(sorted(tested))}")
        compare(row, tested)
