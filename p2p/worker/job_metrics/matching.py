"""The program that matches the patterns of jobs against their output. It imports only the standard library.

A regular expression can take exponential time, and holds the interpreter's lock meanwhile, so the node never runs one
itself. Each line of stdin is a request, ``[pattern, CPU seconds, text]``. The response is
``{"found": [[line, is redrawn, text], …], "seconds": …}`` or ``{"problem": …}``.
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
_ESCAPE = re.compile(r"\x1b(?:\[[0-?]{0,40}[ -/]{0,4}[@-~]|\([A-Z])")  # colours and cursor movements
_ERASED = re.compile(r"\r +\r(?=[^\r\n]*\n)")  # tqdm erases its bar to print an ordinary line
_LINE_END = re.compile(r"(\r\n|\n|[\r\x08]+)")  # Keras redraws its bar with backspaces
_WITH_EXPONENT = re.compile(r"([-+]?[0-9.]{1,40})[eE][-+]?[0-9]{1,3}")


def lines_of(text: str) -> list[tuple[str, bool]]:
    """Each line without escape sequences, and whether it is part of a progress bar that is drawn repeatedly."""
    parts = ["\n", *_LINE_END.split(_ERASED.sub("\n", _ESCAPE.sub("", text))), "\n"]
    return [
        (parts[at], not (parts[at - 1].endswith("\n") and parts[at + 1].endswith("\n")))
        for at in range(1, len(parts), 2)
        if parts[at]
    ]


def captured(match: re.Match[str]) -> str:
    """The first group that took part in the match. A pattern such as ``[0-9.]+`` stops before the exponent of
    ``1e-05``, which is added so that the value is not read as 1."""
    start, end = next((span for span in map(match.span, range(1, match.re.groups + 1)) if span[0] >= 0), (0, 0))
    whole = _WITH_EXPONENT.match(match.string, start)
    if whole is not None and whole.end(1) <= end < whole.end():
        end = whole.end()
    return match.string[start:end][:MOST_CAPTURED]


def search(pattern: str, seconds: float, lines: list[tuple[str, bool]]) -> dict[str, Any]:
    started = time.process_time()
    try:
        try:
            signal.setitimer(signal.ITIMER_PROF, seconds)
            find = re.compile(pattern).search
            found = [(n, redrawn, captured(match)) for n, (line, redrawn) in enumerate(lines) if (match := find(line))]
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
        pattern, seconds, text = json.loads(line)
        sys.stdout.write(json.dumps(search(pattern, seconds, lines_of(text))) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
