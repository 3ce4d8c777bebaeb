"""Reads a project's files on this machine, to say before the upload how a job's packages will differ from them."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Container, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from coordination.jobs.values import project_tools
from coordination.jobs.values.environment_files import LOCKS
from coordination.jobs.values.environment_warnings import of_job
from coordination.jobs.values.project_tools import MAX_TEXT_BYTES, PYPROJECT
from p2p.transfer.sending.choose import OWN
from p2p.transfer.sending.omitted import as_line
from p2p.transfer.sending.working_dir import WorkingDir


class LocalFiles:
    """The files below `top`, or only those of them that are `sent`."""

    def __init__(self, top: Path, sent: Container[bytes] | None = None) -> None:
        self._top, self._sent = top, sent

    def has(self, path: str) -> bool:
        is_sent = self._sent is None or os.fsencode(path) in self._sent
        return is_sent and os.path.isfile(self._top / path)  # noqa: PTH113 - it never raises

    def text(self, path: str) -> str:
        if not self.has(path):
            return ""
        try:
            with (self._top / path).open("rb") as file:
                return project_tools.decoded(file.read(MAX_TEXT_BYTES))
        except OSError:
            return ""  # the upload reports it


def environment_warnings(working: WorkingDir, jobs: Iterable[Mapping[str, Any]]) -> list[str]:
    """Each warning once. Of the jobs that differ only in their arguments, one is examined."""
    sent, found = LocalFiles(working.top, working.chosen.sizes), list[str]()
    commands = ((job, list(map(str, job.get("command") or ()))) for job in jobs)
    distinct = {
        (str(job.get("environment") or ""), str(job.get("cwd") or ""), *command[:3]): command
        for job, command in commands
        if job.get("environment") or not job.get("setup")
    }
    for (named, cwd, *start), command in distinct.items():
        path = posixpath.normpath(named) if named else None
        try:
            found += of_job(sent, path, command, cwd)
            if path is None and start[:2] in (["uv", "run"], ["poetry", "run"]):
                path = project_tools.nearest(sent, cwd, PYPROJECT)
            found += _ignored(LocalFiles(working.top), sent, path) if path else ()
        except ValueError:
            continue  # the cluster rejects a file of an unknown format
    return list(dict.fromkeys(found))


def _ignored(local: LocalFiles, sent: LocalFiles, path: str) -> Iterator[str]:
    """Libraries often list their lock file in .gitignore."""
    lock = LOCKS.get(project_tools.tool_of(local, path), posixpath.basename(path))
    for file in {path, posixpath.join(posixpath.dirname(path), lock)}:
        if local.has(file) and not sent.has(file):
            yield f"{file} is ignored, so the job does not get it. To send it, add {as_line(file)} to {OWN}"
