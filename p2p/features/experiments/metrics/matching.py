"""The program that matches the patterns of jobs against their output. It imports only the standard library.

A regular expression can take exponential time, and holds the interpreter's lock meanwhile, so the node never runs one
itself. Each line of stdin is a request, ``[pattern, CPU seconds, lines, are masked]``. The response is
``{"found": [[number of the line, text], …], "seconds": …}`` or ``{"problem": …}``.
"""

from __future__ import annotations

import json
import re
import signal
import sys
import time
import warnings
from typing import Any

TOO_SLOW = "takes too much CPU time"
MOST_CAPTURED = 40  # characters
MASK = "***"  # replaces a secret in the logs
_WITH_EXPONENT = re.compile(r"([-+]?[0-9.]{1,40})[eE][-+]?[0-9]{1,3}")
# The parts of numbers that a pattern such as [0-9.]+ omits: a whole NaN or infinity, or a sign. A hyphen is no sign.
_OMITTED = re.compile(
    r"(?=[-+ni])(?:(?<![\w.])([-+]?(?:nan|inf|infinity))(?!\w)|(?<![\w.)\]+-])[-+](?=\.?[0-9]))", re.IGNORECASE
)
_STAND_INS = ("0.000000", "0", "0.0", "0.00", "0.000", "0.0000", "0.0e-00")  # one for each usual format of a number


def captured_unless_masked(pattern: re.Pattern[str], line: str) -> str | None:
    """Like `captured`, but MASK if the number depends on the digits that a mask may hide."""
    for digits in ("1111", "1", "1.11") if MASK in line else ():
        first, other = (captured(pattern, line.replace(MASK, digits.replace("1", digit))) for digit in "12")
        if first != other:
            return MASK
        if first is not None:
            return first
    return captured(pattern, line)


def captured(pattern: re.Pattern[str], line: str) -> str | None:
    """The text of the number that the pattern finds in the line, if any.

    A pattern such as ``loss=([0-9.]+)`` would skip ``loss=nan`` and ``loss=-1``, or match another number of that line.
    So the line is first searched without signs, and with an ordinary number in the place of each NaN and infinity.
    """
    omitted = list(_OMITTED.finditer(line))
    disguised = None
    for stand_in in _STAND_INS if any(omission[1] for omission in omitted) else _STAND_INS[: bool(omitted)]:
        text, places = _replaced(line, omitted, stand_in)
        if (disguised := pattern.search(text)) is None:
            continue
        start, end = _number_span(disguised)
        for omission, at in zip(omitted, places, strict=True):
            if at <= start < at + len(stand_in) and omission[1]:
                return omission[1]
            if start <= at < end:
                if not text[start:at].strip(" \t'\"([{"):
                    return omission[1] or omission[0] + text[at:end]
                disguised = None  # its group has a stand-in, or lacks a sign
                break
        break
    match = pattern.search(line) or disguised
    return None if match is None else match.string[slice(*_number_span(match))]


def _replaced(line: str, omitted: list[re.Match[str]], stand_in: str) -> tuple[str, list[int]]:
    """The line with stand-ins and without signs, and the position of each of `omitted` in it."""
    text, places, done = "", [], 0
    for omission in omitted:
        text += line[done : omission.start()]
        places.append(len(text))
        text += stand_in if omission[1] else ""
        done = omission.end()
    return text + line[done:], places


def _number_span(match: re.Match[str]) -> tuple[int, int]:
    """The first group that took part in the match. A pattern such as ``[0-9.]+`` stops before the exponent of
    ``1e-05``, which is added so that the value is not read as 1."""
    start, end = next((span for span in map(match.span, range(1, match.re.groups + 1)) if span[0] >= 0), (0, 0))
    whole = _WITH_EXPONENT.match(match.string, start)
    if whole is not None and whole.end(1) <= end < whole.end():
        end = whole.end()
    return start, end


def search(pattern: str, seconds: float, lines: list[str], are_masked: bool) -> dict[str, Any]:
    started = time.process_time()
    try:
        try:
            signal.setitimer(signal.ITIMER_PROF, seconds)
            compiled, find = re.compile(pattern), captured_unless_masked if are_masked else captured
            found = [
                (n, text[:MOST_CAPTURED]) for n, line in enumerate(lines) if (text := find(compiled, line)) is not None
            ]
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
    except (TimeoutError, MemoryError):
        return {"problem": TOO_SLOW}
    except (re.error, OverflowError, RecursionError) as error:
        return {"problem": f"is not a valid regular expression ({error})"}
    return {"found": found, "seconds": time.process_time() - started}


def _interrupt(*_: object) -> None:
    raise TimeoutError


def main() -> None:
    warnings.simplefilter("ignore")
    signal.signal(signal.SIGPROF, _interrupt)
    for line in sys.stdin:
        sys.stdout.write(json.dumps(search(*json.loads(line))) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
