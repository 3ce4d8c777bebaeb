"""Finds the cause of a failed build in the output of uv, pip, conda, pixi or a compiler.

Installers end with advice that is the same for every failure, and print the cause somewhere above it.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

from coordination.wording import last_line
from p2p.runner import logs
from p2p.runner.stream import CapturedStream

READ_BYTES = 256 << 10  # from the end of the output
LAST_LINES = 40  # that are searched for an exception or a general error
MOST_SHOWN = 400  # characters of a cause
ADVICE_LINES = 3
LONGEST_LINE = 1_000
_COLOURS = re.compile(r"\x1b\[[0-9;]*[A-Za-z]")
_MARGIN = re.compile(r"^[\s\u00d7│├╰└─▶]*(?:(?:error|critical) +libmamba |(?:error|hint|cause|caused by): )?", re.I)
_TRACE = re.compile(r"^(?:trace|debug|info) +libmamba .*\n?", re.MULTILINE)  # printed after some errors
_PACKAGE = re.compile(r"Failed (?:to (?:download and )?build `|building wheel for )([\w.=+-]+)")
_EXPLAINED = re.compile(r"^\[p2p: error: (.*)\]$", re.MULTILINE)  # by `requirements`, with the line of the file
_ADVICE = re.compile(r"\s*(?:$|hint:|help:|note:|critical |\[std|\[p2p)")
# Each of these matches the line with the cause. The first pattern that occurs decides, at its first occurrence.
_LINES = (
    r"No space left on device|Disk quota exceeded",
    r"^.*(?:401 Unauthorized|403 Forbidden|(?:status:|HTTP error|HTTP) 40[13]\b|\b40[13] (?:Client )?Error).*",
    r"^ *\S+(?::\d+:|\(\d+\):) (?:fatal )?error: .*|^.*\bld: cannot find .*",
    r"(?<=after connection broken by ').*(?=(?s:.*)\(from versions: none\))",  # pip then blames the package
    r"^ *ERROR: (?:Cannot install .* conflicting dependencies|No matching distribution found for ).*",
)
# These start a paragraph with a resolver's explanation.
_RESOLVER = re.compile(
    r"No solution found when|Could not solve for environment specs|failed to solve the|"
    r"PackagesNotFoundError|ResolvePackageNotFound|UnsatisfiableError"
)
_EXCEPTION = re.compile(r"[\s│╰─>]*(\w[\w.]*(?:Error|Exception): .*)")
_ERROR = re.compile(r" *(?:error:|ERROR:|Error:|critical |\u00d7) *\S")
_VAGUE = re.compile(
    r"subprocess-exited-with-error|metadata-generation-failed|failed-wheel-build|Encountered error while|"
    r"did not run successfully|Failed (?:building wheel|to build installable)|Could not build wheels"
)
_BOILERPLATE = re.compile(r"Build failures usually|See above for|ResolutionImpossible|/issues/new|os error")


class BuildOutput(NamedTuple):
    cause: str  # on one line; empty if none was recognized
    tail: str

    @classmethod
    def read(cls, log: Path) -> BuildOutput:
        """Blocks."""
        try:
            kept = (stream := CapturedStream(str(log))).look()
            raw = b"".join(chunk for _, chunk in stream.chunks(max(kept.start, kept.size - READ_BYTES), kept.size))
        except OSError:
            raw = b""
        tail = _TRACE.sub("", logs.tail(str(log.parent), log.name)).strip()
        return cls(cause(raw.decode(errors="replace")), tail)

    def message(self, what: str, *, is_setup: bool) -> str:
        """`what` is like "its setup failed with exit code 1". Any program may have written the output of a setup, so
        its last lines are always included."""
        first = self.cause or ("" if is_setup else last_line(self.tail)[:MOST_SHOWN])
        if not first:
            return self.after(what)
        rest = self.tail if is_setup or not (self.cause or first == self.tail) else self._advice(first)
        return f"{first} ({what}; the full output is in stderr)\n{rest}".strip()

    def _advice(self, cause: str) -> str:
        """The end of the output, unless it repeats the cause or follows every failure."""
        if explained := _EXPLAINED.findall(self.tail):
            return "\n".join(line for line in explained if line[:80] not in cause)
        lines = self.tail.rpartition("\n\n")[2].splitlines()[-ADVICE_LINES:]
        is_useful = lines and _bare(lines[-1])[:80] not in cause and not _BOILERPLATE.search(lines[-1])
        return "\n".join(lines) if is_useful else ""

    def after(self, what: str) -> str:
        """The message for a failure whose cause is `what` itself."""
        return f"{what} (the full output is in stderr)\n{self.tail}".strip()


def cause(output: str) -> str:
    lines = [line[:LONGEST_LINE] for line in _COLOURS.sub("", output).splitlines()]
    text = "\n".join(lines)
    matches = (re.search(pattern, text, re.MULTILINE) for pattern in _LINES)
    found = next((_bare(match[0]) for match in matches if match), "") or _explanation(lines) or _last_error(lines)
    if found and (package := _PACKAGE.search(text)) and not _PACKAGE.match(found):
        found += f", while building {package[1]}"
    if explained := _EXPLAINED.search(text):
        found = f"{explained[1]}. {found}" if found else explained[1]
    return found if len(found) <= MOST_SHOWN else f"{found[:MOST_SHOWN]}…"


def _explanation(lines: list[str]) -> str:
    at = next((at for at, line in enumerate(lines) if _RESOLVER.search(line)), None)
    if at is None:
        return ""
    first, *others = _paragraph(lines, at)
    return f"{first.rstrip(':')}: {' '.join(others)}" if others else first


def _last_error(lines: list[str]) -> str:
    """The last exception or error. uv and pixi follow an error with a chain of causes, of which the last says most.
    mamba says what failed on the line before its last."""
    for at in reversed(range(len(lines))[-LAST_LINES:]):
        if exception := _EXCEPTION.match(lines[at]):
            return exception[1]
        if _ERROR.match(lines[at]) and not _VAGUE.search(lines[at]):
            causes = [line for line in lines[at + 1 :] if re.match(r" +(?:cause:|Caused by:|╰─▶)", line)]
            before = [line for line in lines[at - 1 : at] if re.match(r"error +libmamba ", line)]
            return ": ".join(dict.fromkeys(map(_bare, [*before, lines[at], *causes[-1:]])))
    return ""


def _paragraph(lines: list[str], at: int) -> list[str]:
    if lines[at + 1 : at + 2] == [""] and lines[at].endswith(":"):  # conda's list of packages
        lines = lines[: at + 1] + lines[at + 2 :]
    end = next((end for end in range(at + 1, len(lines)) if _ADVICE.match(lines[end])), len(lines))
    return [_bare(line) for line in lines[at:end]]


def _bare(line: str) -> str:
    return _MARGIN.sub("", line).strip()
