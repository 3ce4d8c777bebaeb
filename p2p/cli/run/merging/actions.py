"""The plan of a merge, as data. A mode or a time of None is left as it is."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from p2p.cli.ledger import Brought
from p2p.cli.run.job_changes import WrittenEntry
from p2p.cli.run.merging.observe import PathOrigin


class RunToMerge(NamedTuple):
    """`folder` is that of the run in ``p2p-runs``, which is in `start`. With `is_apart`, all its files go there.
    `result` identifies the attempt, whose deletions are applied only once, because the user may have undone them."""

    result: str
    number: str
    command: str
    submitted_ns: int  # by the leader's clock
    start: str
    folder: str
    is_apart: bool
    started_ns: int | None = None  # the same moment by this machine's clock, if it was recorded for this project
    is_afresh: bool = False  # it was submitted with ``--no-continue``
    has_components: bool = False
    is_unasked: bool = False  # see `ledger.started_unasked`; all that its upload left out counts as the user's choice


class NewFile(NamedTuple):
    """The job's version of a file, link or empty folder."""

    path: str
    source: WrittenEntry
    mode: int | None
    mtime_ns: int | None


class OldFiles(NamedTuple):
    """A file, or a database with its side files, that moves aside. `owner` is set for `PathOrigin.OTHER_RUN`."""

    paths: list[str]
    origin: PathOrigin
    owner: Brought | None = None


class Replace(NamedTuple):
    """Happens entirely or not at all. Without `new` files, it is a deletion."""

    old: list[OldFiles]
    new: list[NewFile]


class WriteApart(NamedTuple):
    """The files go to the run's own folder."""

    new: list[NewFile]


class RemoveFolder(NamedTuple):
    """It stays unless it is empty."""

    path: str


class Adopt(NamedTuple):
    """The job's new content is here already."""

    path: str
    mode: int | None
    mtime_ns: int | None


class Touch(NamedTuple):
    path: str
    mode: int | None
    mtime_ns: int | None


class CopyToRun(NamedTuple):
    """A checkpoint that has moved also needs the files that every run writes alike, such as its configuration."""

    path: str
    owner: Brought


Step = Replace | WriteApart | RemoveFolder | Adopt | Touch | CopyToRun


@dataclass
class MergePlan:
    steps: list[Step] = field(default_factory=list)
    folders: list[Touch] = field(default_factory=list)  # after the steps, which change their times
    not_deleted: list[str] = field(default_factory=list)
    not_given: set[str] = field(default_factory=set)  # the user's files that the job lacked, and that stay in its way
    outdating: list[Touch] = field(default_factory=list)  # of the edits that must be newer than the job's files

    def downloads(self) -> dict[str, WrittenEntry]:
        writing = (step for step in self.steps if isinstance(step, Replace | WriteApart))
        return {new.path: new.source for step in writing for new in step.new}


def paths_of(step: Step) -> list[str]:
    """Those that the job has changed."""
    if isinstance(step, Replace) and not step.new:
        return [path for old in step.old for path in old.paths]
    if isinstance(step, Replace | WriteApart):
        return [new.path for new in step.new]
    return [step.path]
