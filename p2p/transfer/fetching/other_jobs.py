"""Finds the files of other jobs in the destination of a fetch, so that two results are not mixed. Blocks."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from coordination.wording import few
from p2p.transfer.fetching.fetch_log import NAME_PREFIX, owners_in

BEST_OWNER = "best run"
MOST_NAMED = 3
_RUN_OR_ATTEMPT = re.compile(r"(attempt-)?[0-9]+")


def refusal(folder: Path, id: str, *, is_best: bool = False) -> str:
    """Why this job or array must not be fetched into the folder, or "". A folder that has files of both is accepted,
    because the user has mixed them already."""
    found, own = set(_jobs_in(folder)), _own(id, is_best=is_best)
    return "" if found & own else _in_words(folder, found)


def remainder(folder: Path, id: str, *, is_best: bool = False) -> str:
    """Names the other jobs that have files in the folder, or returns ""."""
    return _in_words(folder, set(_jobs_in(folder)) - _own(id, is_best=is_best))


def _own(id: str, *, is_best: bool) -> set[str]:
    return {id, id.partition(".")[0], *([BEST_OWNER] if is_best else [])}


def _in_words(folder: Path, jobs: set[str]) -> str:
    names = ["an earlier fetch --best" if job == BEST_OWNER else f"job {job}" for job in sorted(jobs)]
    return f"{folder} has files of {few(names, MOST_NAMED)}" if names else ""


def _jobs_in(folder: Path) -> Iterator[str]:
    """The jobs and arrays whose destination was this folder. Any other subfolder is a destination of its own."""
    yield from _jobs_at(folder)
    with suppress(OSError):
        for name in filter(_RUN_OR_ATTEMPT.fullmatch, os.listdir(folder)):  # noqa: PTH208 - only the names are needed
            for job in _jobs_at(folder / name):
                array, _, index = job.partition(".")
                if index == name or not name.isdigit():
                    yield array


def _jobs_at(folder: Path) -> list[str]:
    owners = (owner for owner in owners_in(folder) if not owner.startswith(NAME_PREFIX))
    return [owner if owner == BEST_OWNER else owner.partition(" ")[0] for owner in owners]
