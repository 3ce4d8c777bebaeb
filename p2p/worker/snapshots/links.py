"""Finds where the links among a job's kept paths lead. Blocks. Call it on the job's behalf.

A link that leads to another part of the attempt's folder makes its target a kept path too, so that a model is not lost
for being a link to the newest checkpoint. `result_tree` puts that target in the link's place.
"""

# ruff: noqa: PTH114, PTH115, PTH118, PTH120 - paths are bytes
from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.snapshots import uploaded_project

MOST_HOPS = 40  # as in Linux


class LinkTargets(NamedTuple):
    """Where one link leads, as locations on the host. They need not exist."""

    first: bytes
    last: bytes  # differs if `first` is a link too
    via: Sequence[bytes]  # the other links on the way


class JobLinks:
    def __init__(self, job: LocalJob) -> None:
        self._job = job

    @cached_property
    def folder(self) -> bytes:
        return _real(self._job.folder)

    @cached_property
    def _work(self) -> bytes:
        return _real(self._job.work)

    @cached_property
    def _inputs(self) -> list[bytes]:
        return [os.path.normpath(self._work + b"/" + os.fsencode(path)) for path in self._job.spec.inputs]

    @cached_property
    def _seen_at(self) -> dict[bytes, bytes]:
        """The job may know its folders by other paths than the node does."""
        places = dict.fromkeys(map(os.fsencode, self._job.seen_paths()), self.folder)
        start = self._job.spec.image_start
        return places | ({os.fsencode(start): self._work} if start not in ("", "/") else {})

    def targets(self, link: bytes) -> LinkTargets:
        """Raises OSError if there is no link at this location."""
        via: list[bytes] = []
        first = last = self._hop(link, via)
        for _ in range(MOST_HOPS):
            if not os.path.islink(last):
                break
            via.append(last)
            last = self._hop(last, via)
        return LinkTargets(first, last, via)

    def _hop(self, link: bytes, via: list[bytes]) -> bytes:
        target = os.readlink(link)
        if seen := next((path for path in self._seen_at if is_below(target, [path])), None):
            target = self._seen_at[seen] + target[len(seen) :]
        above = target
        while (above := os.path.dirname(above)).strip(b"/"):
            if os.path.islink(folder := os.path.join(os.path.dirname(link), above)):
                via.append(_located(folder))
        return _located(os.path.join(os.path.dirname(link), target))

    def user_has(self, location: bytes) -> bool:
        """Whether it is as ``p2pctl run`` has uploaded it, so that a link to it works in the user's project too."""
        path = location.removeprefix(self._work + b"/")
        if os.fsdecode(path) in self._job.spec.env_files:
            return True
        uploaded_ns = self._uploaded_times.get(path)
        return uploaded_ns is not None and os.path.lexists(location) and os.lstat(location).st_mtime_ns == uploaded_ns

    @cached_property
    def _uploaded_times(self) -> Mapping[bytes, int]:
        manifest = None if self._job.spec.publish else uploaded_project.of(self._job)
        return {} if manifest is None else manifest.times

    def is_input(self, location: bytes) -> bool:
        return is_below(location, self._inputs)

    def is_in_work(self, location: bytes) -> bool:
        return is_below(location, [self._work])

    def is_scratch(self, location: bytes) -> bool:
        """Whether it is in the working directory, and the next attempt has it only if a snapshot does."""
        return self.is_in_work(location) and not self.is_input(location)


def is_below(location: bytes, tops: Iterable[bytes]) -> bool:
    """Whether it is one of the `tops`, or inside one."""
    return any(location == top or location.startswith(top + b"/") for top in tops)


def _located(path: bytes) -> bytes:
    """Resolves the links above the path, but not the path itself."""
    parent, name = os.path.split(path.rstrip(b"/") or b"/")
    return os.path.normpath(os.path.join(os.path.realpath(parent), name))


def _real(path: os.PathLike[str]) -> bytes:
    return os.path.realpath(os.fsencode(path))
