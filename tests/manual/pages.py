"""Reads the commands of the manual, and compares an output with the one on the page."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BLOCK_OR_HEADING = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$|^#+ ([^\n]*)", re.M | re.S)
# A command continues after a backslash or a pipe, and inside single quotes.
COMMAND = re.compile(r"""^\$ ((?:'[^']*'|"[^"]*"|[\\|]\n|[^\n])*)\n""", re.M)

DURATION = r"(?:\d[\d.]* ?(?:ms|µs|us|min|s|m|h|d)\b ?)+"
SIZE = r"\d[\d.]* (?:[KMGT]i)?B\b"
NODES = r"node-\d+(?:, node-\d+)+"
# What may differ between two runs: its form on the page, and in the output. A lone digit may not,
# because it is the point of "0 differences" and "all 4 nodes".
VARYING = [
    (r" ?\.\.\. ?", r".*?"),
    (r" ", r" "),
    (r"\b[0-9a-f]{8,}\b", r"[0-9a-f]+"),
    (NODES, NODES),
    (r"node-\d+", r"node-\d+"),
    (DURATION + r"(?<! )", DURATION),
    (SIZE, SIZE),
    (r"\d(?:[,.]?\d)+|\d(?=%|/s)", r"\d(?:[,.]?\d)*"),
]


@dataclass(frozen=True)
class Step:
    page: str
    heading: str
    line: int
    command: str
    shown: str

    def __str__(self):
        return f"{self.page}:{self.line}: $ {self.command}"


def user_pages():
    return [ROOT / "README.md", *sorted(ROOT.glob("docs/*.md"))]


def steps(path):
    """The commands of the `console` blocks, and each `sh` block that a `text` block follows."""
    text, heading, found = path.read_text(), "", []
    script, script_end = None, 0
    for match in BLOCK_OR_HEADING.finditer(text):
        heading = match[4] or heading
        language, body = match[2], textwrap.dedent(match[3] or "")
        line = text.count("\n", 0, match.start()) + 2
        if language == "console":
            before, *parts = COMMAND.split(body)
            assert not before, f"{path}:{line}: the block must start with `$ `"
            for command, shown in zip(parts[::2], parts[1::2], strict=True):
                found.append(Step(path.stem, heading, line, command, shown))
                line += command.count("\n") + 1 + shown.count("\n")
        elif language == "sh":
            script, script_end = (line, body.strip()), match.end()
        elif language == "text" and script and text[script_end : match.start()].isspace():
            found.append(Step(path.stem, heading, *script, body))
    return found


def fits(shown, output):
    """Whether the whole output has the form that is shown. Spacing and line breaks may differ."""
    # `...` must not hide a failure.
    if re.search(r"^error:", output, re.M) and not re.search(r"^error:", shown, re.M):
        return False
    tokens = "|".join(f"({form})" for form, _ in VARYING) + "|."
    pattern = "".join(
        VARYING[token.lastindex - 1][1] if token.lastindex else re.escape(token[0])
        for token in re.finditer(tokens, " ".join(shown.split()))
    )
    return re.fullmatch(pattern, " ".join(output.split())) is not None
