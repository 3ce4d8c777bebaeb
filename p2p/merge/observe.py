"""Reads all that the plan of a merge needs to know about the project, and changes nothing. Blocks."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import cache
from typing import NamedTuple

from p2p.merge import databases
from p2p.merge.job_changes import ProjectChanges
from p2p.merge.ledger import Brought, ProjectLedger
from p2p.merge.local_project import LocalProject
from p2p.system import portable
from p2p.transfer.sending.choose import NEVER_SENT, OF_ENVIRONMENT, folders_above
from p2p.transfer.sending.own_rules import OwnRules


class PathOrigin(Enum):
    UPLOADED = auto()  # the job was given this content
    OTHER_RUN = auto()
    UNTOUCHED = auto()  # not uploaded, but it may be replaced, and has not changed since the submission
    EDITED = auto()  # any other file of the user


class ChangeStamp(NamedTuple):
    """Differs after any change to a file."""

    mode: int
    size: int
    mtime_ns: int
    ctime_ns: int

    @classmethod
    def of(cls, status: os.stat_result) -> ChangeStamp:
        return cls(status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns)


class PathState(NamedTuple):
    """What is at a path of the project."""

    stamp: ChangeStamp
    origin: PathOrigin
    owner: Brought | None = None  # the run that has left it
    is_as_written: bool = False  # it has the content that the job wrote
    has_hard_links: bool = False

    @property
    def is_folder(self) -> bool:
        return stat.S_ISDIR(self.stamp.mode)


@dataclass(frozen=True)
class Observation:
    now_ns: int
    here: dict[str, PathState] = field(default_factory=dict)  # without the paths that do not exist
    in_the_way: dict[str, list[str]] = field(default_factory=dict)  # the files above or below a written path
    read_only: set[str] = field(default_factory=set)  # folders
    possible_databases: set[str] = field(default_factory=set)  # paths that have a side file, to judge by its name
    withheld: set[str] = field(default_factory=set)  # earlier results of a program that has started afresh
    withheld_folders: set[str] = field(default_factory=set)  # that those runs have created
    edited_meanwhile: list[str] = field(default_factory=list)  # uploaded files that are older than one of the job's


class ProjectObserver:
    """`started_ns` is the time of the submission by this machine's clock, if this machine has recorded it. `own` are
    the results of earlier runs, if the job's are to take their place."""

    def __init__(
        self,
        changes: ProjectChanges,
        ledger: ProjectLedger,
        local: LocalProject,
        started_ns: int | None,
        own: Collection[str] = (),
        *,
        is_unasked: bool = False,
    ) -> None:
        self._is_unasked = is_unasked
        self._changes = changes
        self._ledger = ledger
        self._local = local
        self._started_ns = started_ns
        self._own = own
        self._rules = OwnRules(ledger.top)
        self._is_environment = cache(self._has_environment_mark)

    def observe(self) -> Observation:
        changes = self._changes
        seen = Observation(time.time_ns())
        if changes.written:
            seen.withheld.update(set(self._own) - changes.uploaded.keys() - changes.uploaded_folders)
            seen.withheld_folders.update(self._ledger.created_folders(seen.withheld) - changes.uploaded_folders)
        paths = {*changes.written, *changes.deleted, *seen.withheld}
        folders = folders_above(paths)
        for path in changes.written:
            if obstacles := self._in_the_way(path):
                seen.in_the_way[path] = obstacles
                paths.update(obstacles)
        for database in set(map(databases.main_file, paths)):
            if any(map(self._exists_anywhere, databases.side_files(database))):
                seen.possible_databases.add(database)
                paths.update(filter(self._exists_anywhere, databases.members(database)))
        for path in {*paths, *folders, *changes.times}:
            if (status := self._local.status(path)) is not None:
                seen.here[path] = self._version(path, status)
        for path in folders & seen.here.keys():
            if seen.here[path].is_folder and not os.access(self._local.top / path, os.W_OK):
                seen.read_only.add(path)
        seen.edited_meanwhile.extend(self._edited_meanwhile(seen.now_ns))
        return seen

    def _edited_meanwhile(self, now_ns: int) -> list[str]:
        changes, started_ns = self._changes, self._started_ns
        of_job = (*changes.times.values(), *(new.mtime_ns or 0 for new in changes.written.values()))
        newest_ns = max((time_ns for time_ns in of_job if time_ns <= now_ns), default=0)
        if started_ns is None or newest_ns <= started_ns:
            return []
        times = {}
        for path in changes.uploaded.keys() - changes.written.keys():
            with suppress(OSError):
                status = os.lstat(f"{self._local.top}/{path}")
                if stat.S_ISREG(status.st_mode) and started_ns < status.st_mtime_ns <= newest_ns:
                    times[path] = status.st_mtime_ns
        own = (path for path in times if self._ledger.owner(path) is None and self._local.status(path) is not None)
        return sorted(
            (path for path in own if not self._local.has(path, changes.uploaded[path])), key=times.__getitem__
        )

    def _in_the_way(self, path: str) -> list[str]:
        if above := self._local.obstacle_above(path):
            return [above]
        if not stat.S_ISDIR(self._changes.written[path].entry.mode) and self._local.is_folder(path):
            return sorted(self._local.files_in(path))
        return []

    def _exists_anywhere(self, path: str) -> bool:
        is_known = path in self._changes.written or path in self._changes.uploaded
        return is_known or os.path.lexists(f"{self._local.top}/{path}")

    def _version(self, path: str, status: os.stat_result) -> PathState:
        owner = self._ledger.owner(path)
        if self._local.has(path, self._changes.uploaded.get(path)):
            origin = PathOrigin.UPLOADED
        elif owner is not None:
            origin = PathOrigin.OTHER_RUN
        elif self._is_untouched(path, status) and (self._is_unasked or self._may_replace(path)):
            origin = PathOrigin.UNTOUCHED
        else:
            origin = PathOrigin.EDITED
        new = self._changes.written.get(path)
        is_as_written = new is not None and self._local.has(path, new.entry)
        return PathState(ChangeStamp.of(status), origin, owner, is_as_written, status.st_nlink > 1)

    def _may_replace(self, path: str) -> bool:
        """For a file that was not uploaded. A rule of git says nothing about whether the program needs it."""
        return path in self._ledger.files or path in self._changes.copied or self._rules.leave_out(path)

    def _is_untouched(self, path: str, status: os.stat_result) -> bool:
        """Unlike the modification time, the ctime also shows ``cp -p`` and ``mv``."""
        if self._started_ns is None or path in self._changes.uploaded:  # then it has changed during the upload
            return False
        if path in self._changes.from_output_dir:  # the job has not written this path of the project
            return False
        if not (stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)) or self._belongs_to_a_tool(path):
            return False
        if portable.WINDOWS:  # its ctime is the time of creation
            return max(status.st_ctime_ns, status.st_mtime_ns) < self._started_ns
        return status.st_ctime_ns < self._started_ns

    def _belongs_to_a_tool(self, path: str) -> bool:
        """A job gets no repository and no environment. Files of one that it has created would break the user's."""
        return not NEVER_SENT.isdisjoint(path.lower().split("/")) or any(
            map(self._is_environment, folders_above([path]))
        )

    def _has_environment_mark(self, folder: str) -> bool:
        return any(os.path.lexists(self._local.top / folder / mark) for mark in OF_ENVIRONMENT)
