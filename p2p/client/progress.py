"""A progress bar for waiting on many calls."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future
from typing import Any

FEWEST = 2


def shown(each: Iterable[Any], waited: Sequence[Future[Any]], wanted: bool | None) -> Iterator[Any]:
    """Yields `each` and shows how many of `waited` are done. If `wanted` is None, only notebooks show the bar."""
    if len(waited) < FEWEST or not (_in_notebook() if wanted is None else wanted):
        yield from each
        return
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns) as progress:
        task = progress.add_task("calls", total=len(waited))
        for future in waited:
            future.add_done_callback(lambda _: progress.advance(task))
        yield from each


def _in_notebook() -> bool:
    shell = sys.modules.get("IPython")
    return shell is not None and type(shell.get_ipython()).__name__ == "ZMQInteractiveShell"
