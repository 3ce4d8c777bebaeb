"""Tells the cluster why a pool's node did not start, with the end of its output."""

from __future__ import annotations

import contextlib
import os
import threading
from collections import deque
from collections.abc import Iterable, Iterator

from p2p.access import join_script
from p2p.deploy.onhost.protocol import JsonObject

KEPT_LINES = 20
FLUSH_SECONDS = 5.0


def step(plan: JsonObject, text: str) -> None:
    if "report_to" in plan:  # the join script of an earlier release does not report
        join_script.Reporter(*plan["report_to"]).step(text)


def failure(plan: JsonObject, problem: str, output: Iterable[str] = ()) -> None:
    if "report_to" in plan:
        join_script.Reporter(*plan["report_to"]).failure(problem, "".join(output))


@contextlib.contextmanager
def last_errors() -> Iterator[deque[str]]:
    """Keeps the last lines that this process and its children write to stderr, and passes all of them on."""
    lines, original, (source, sink) = deque[str](maxlen=KEPT_LINES), os.dup(2), os.pipe()

    def copy() -> None:
        with os.fdopen(source, "rb") as pipe:
            for line in pipe:
                lines.append(line.decode(errors="replace"))
                with contextlib.suppress(OSError):  # a full disk or a closed terminal must not block the node
                    os.write(original, line)

    copier = threading.Thread(target=copy, daemon=True)
    copier.start()
    os.dup2(sink, 2)
    os.close(sink)
    try:
        yield lines
    finally:
        os.dup2(original, 2)
        copier.join(FLUSH_SECONDS)
