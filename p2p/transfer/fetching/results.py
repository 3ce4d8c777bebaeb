"""Decides which files of a job are fetched, where they go, and how they are described.

A job's result is the output of its completed attempt. Any other job has *partial* files: an attempt's published output
or its snapshot, whichever is newer. They go to the same place as a result, which replaces them. Files requested with
``--failed`` or ``--attempt`` go into a folder ``attempt-N`` instead. Of an earlier attempt that published nothing,
``--attempt`` gives the last snapshot.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from coordination.job_warnings import SAVE_INTERRUPTED
from coordination.jobs import outcome
from coordination.jobs.outcome import deletion
from coordination.jobs.received import AnyRecord
from coordination.jobs.states import FINISHED
from coordination.wording import few, span
from p2p.transfer.fetching.landing import Landed, WantedTrees
from p2p.transfer.fetching.layout import RankConflict
from p2p.transfer.fetching.selection import PathSelection

if TYPE_CHECKING:
    from coordination.jobs.records import FilesDeleted, FileTree, JobSnapshot
JsonObject = dict[str, Any]
_NO_SNAPSHOT: JobSnapshot = {"attempt": 0, "at": 0, "final": False, "size": 0, "files": 0, "members": []}
MOST_NAMED = 3
TRIES = 4  # downloads in a row of snapshots that are deleted before they have arrived


class FetchDestination(NamedTuple):
    """Where the files of a job or an array go. Each member of an array has a folder there, named by its index."""

    id: str
    folder: Path


class AttemptChoice(NamedTuple):
    """The options of ``fetch`` that decide which attempt's files are fetched."""

    attempt: int | None = None
    failed: bool = False
    completed: bool = False
    checkpoints: bool = False


class RankTree(NamedTuple):
    """The tree of a job, or of one member of a gang."""

    rank: int
    ok: bool
    root: str
    size: int
    files: int
    project: FileTree | None = None  # the second tree of a job that ``p2pctl run`` has submitted
    times: str = ""  # see `coordination.jobs.values.file_times`


class AttemptDownload(NamedTuple):
    """The files of one attempt, and where they go."""

    job: str
    state: str
    attempt: int
    parts: tuple[RankTree, ...]
    into: Path
    at: float | None  # when the files were taken, in unix seconds
    is_snapshot: bool
    is_partial: bool  # neither the job's result nor an ended attempt that was asked for
    skips_end: bool  # a snapshot is taken in place of what the attempt published at its end
    rank_folders: bool
    checkpoints: bool
    is_replaced: bool = False  # the snapshot of an earlier attempt that was asked for

    @property
    def version(self) -> tuple[object, ...]:
        """Changes when there is something new to download or to report."""
        return self.parts, self.into, self.state

    @property
    def has_files_above(self) -> bool:
        """Whether the job has files above the folder where it started, which only ``p2pctl run`` brings back."""
        return not self.is_snapshot and any(part.project and part.project["files"] > 1 for part in self.parts)

    def wanted(self, selection: PathSelection, *, overwrite: bool) -> WantedTrees:
        return WantedTrees(
            {part.rank: part.root for part in self.parts},
            self.into,
            self.at,
            owner=f"{self.job} checkpoints" if self.checkpoints else self.job,
            rank_folders=self.rank_folders,
            selection=selection,
            overwrite=overwrite,
            times={part.rank: part.times for part in self.parts if part.times},
            is_first=self.attempt == 1,
        )

    def origin(self, now: float) -> str:
        """``running; snapshot taken 4 s ago``."""
        age = "" if self.at is None else f" {span(max(now - self.at, 0))} ago"
        if self.is_replaced:
            return f"last snapshot of attempt {self.attempt}, taken{age}"
        what = f"snapshot taken{age}" if self.is_snapshot else f"attempt {self.attempt} ended{age}"
        return f"{self.state}; {what}"


def record_batches(ids: list[str]) -> list[list[str]]:
    """The ids, in as few requests to ``/retention`` as possible."""
    return [ids[at : at + 1_000] for at in range(0, len(ids), 1_000)]


def places(ids: Iterable[str], folder: Path | None) -> list[FetchDestination]:
    """A single job or array goes into `folder` itself. Several, or any without `folder`, get a subfolder each."""
    arrays = {id: id.partition(".")[0] for id in ids}
    alone = len(set(arrays.values())) == 1 and folder is not None
    base = folder if folder is not None else Path()
    return [FetchDestination(id, base if alone else base / array) for id, array in arrays.items()]


def folder_of(record: AnyRecord, folder: Path) -> Path:
    """The folder of a job, given that of its `FetchDestination`."""
    return folder if record.get("array") is None else folder / str(record["array"]["index"])


def left_by(record: AnyRecord, into: Path, choice: AttemptChoice) -> AttemptDownload | None:
    """The job's files to fetch, if any."""
    published = [] if choice.checkpoints else record.get("outputs") or []
    snapshot = snapshot_of(record, choice.attempt) or _NO_SNAPSHOT
    kind: Literal["checkpoints", "outputs"] = "checkpoints" if choice.checkpoints else "outputs"
    taken = [
        RankTree(member["rank"], False, *_tree(tree), member.get("project"))
        for member in snapshot["members"]
        if (tree := member[kind])
    ]
    attempt = _attempt(record, choice, [row["attempt"] for row in published] + [snapshot["attempt"] for _ in taken])
    is_result = record["state"] == "completed" and attempt == record["attempt"]
    is_apart = not is_result and (choice.failed or choice.attempt is not None)
    skips_attempt = bool(taken) and not (is_result or is_apart) and _died_in_first_save(record, attempt, snapshot)
    if skips_attempt:
        attempt = snapshot["attempt"]
    rows = (row for row in published if row["attempt"] == attempt)
    parts = {
        row["rank"]: RankTree(row["rank"], row["ok"], *_tree(row), row.get("project"), row.get("times", ""))
        for row in rows
    }
    if snapshot["attempt"] != attempt or (is_result and not choice.checkpoints):
        taken = []
    is_running = attempt == record["attempt"] and record["state"] in ("claimed", "running")
    # An attempt that ended without a final snapshot died during a save, so what it published may be half written.
    # That does not apply if it failed after exit code 0. An interactive job has its result however it ends.
    is_session = bool(record.get("interactive") and parts) and outcome.is_over(record)
    is_whole = snapshot["final"] or (attempt == record["attempt"] and record.get("exit_code") == 0)
    skips_end = bool(taken and parts) and not (is_whole or is_apart or is_running or is_session)
    if skips_end:
        parts = {rank: part for rank, part in parts.items() if all(rank != taken_part.rank for taken_part in taken)}
    taken = [part for part in taken if part.rank not in parts]
    # A component is stopped when its job ends, and its result is what it has left then.
    is_last = (attempt == record["attempt"] or not record.get("started_at")) and (snapshot["final"] or not taken)
    is_result |= is_last and record["state"] == "cancelled" and outcome.is_part(record)
    if attempt is None or not (parts or taken):
        return None
    return AttemptDownload(
        job=record["id"],
        state=record["state"],
        attempt=attempt,
        parts=tuple(sorted([*parts.values(), *taken])),
        into=into / f"attempt-{attempt}" if is_apart else into,
        at=snapshot["at"] if taken else _ended_at(record, attempt),
        is_snapshot=bool(taken),
        is_partial=not (is_result or is_session) and (not is_apart or (is_running and bool(taken))),
        skips_end=skips_end or skips_attempt,
        rank_folders=record.get("nodes", 1) > 1 and not record.get("output_paths") and not choice.checkpoints,
        checkpoints=choice.checkpoints,
        is_replaced=bool(taken) and is_apart and attempt < record["attempt"],
    )


def snapshot_of(record: AnyRecord, attempt: int | None) -> JobSnapshot | None:
    """The last snapshot of this earlier attempt if it is kept, or else the job's newest."""
    earlier = (snapshot for snapshot in record.get("earlier_snapshots", ()) if snapshot["attempt"] == attempt)
    return next(earlier, record.get("snapshot"))


def _died_in_first_save(record: AnyRecord, attempt: int | None, snapshot: JobSnapshot) -> bool:
    interrupted = filter(SAVE_INTERRUPTED.matches, record.get("warning_details", ()))
    return attempt != snapshot["attempt"] and any(found["fields"].get("attempt") == attempt for found in interrupted)


def _tree(row: FileTree) -> tuple[str, int, int]:
    return row["root"], row["size"], row["files"]


def _attempt(record: AnyRecord, choice: AttemptChoice, with_files: list[int]) -> int | None:
    if choice.completed and record["state"] != "completed":
        return None
    if choice.attempt is not None:
        return choice.attempt
    if record["state"] == "completed":
        return int(record["attempt"])
    return None if choice.failed and not outcome.is_over(record) else max(with_files, default=None)


def _ended_at(record: AnyRecord, attempt: int) -> float | None:
    """None if unknown, as in a list without history. The earliest time counts, since a cancellation may be later."""
    finished = [record["finished_at"]] if attempt == record["attempt"] and record["finished_at"] is not None else []
    if finished and record["state"] != "cancelled":
        return float(finished[0])
    steps = [step for step in record.get("history", ()) if step["attempt"] == attempt]
    ends = [step["at"] for step in steps if step["state"] not in ("claimed", "running")]
    if (snapshot := record.get("snapshot")) and snapshot["attempt"] == attempt and snapshot["final"]:
        ends.append(snapshot["at"])
    return min(finished + ends, default=None)


class NothingToFetch(NamedTuple):
    """A job without files to fetch."""

    id: str
    state: str
    has_left: bool
    output_paths: tuple[str, ...] = ()
    files_deleted: FilesDeleted | None = None
    stopped_early: bool = False
    dropped: str | None = None  # why the snapshot of the requested attempt is not kept

    @classmethod
    def of(cls, record: AnyRecord, attempt: int | None = None) -> NothingToFetch:
        has_left = bool(record.get("outputs") or record.get("snapshot"))
        output_paths = (".",) if record.get("kept") == "written" else tuple(record.get("output_paths") or ())
        is_stopped = bool(record.get("stopped_early"))
        dropped = next(
            (snapshot["reason"] for snapshot in record.get("dropped_snapshots", ()) if snapshot["attempt"] == attempt),
            None,
        )
        deleted = record.get("files_deleted")
        return cls(record["id"], record["state"], has_left, output_paths, deleted, is_stopped, dropped)


def why_nothing(jobs: Iterable[NothingToFetch], choice: AttemptChoice) -> list[tuple[str, str]]:
    """A (message, hint) for each distinct reason."""
    found: dict[tuple[str, str], list[str]] = {}
    for job in jobs:
        found.setdefault(_why(job, choice), []).append(job.id)
    return [(f"{named(ids)}: {why}", hint.format(id=ids[0])) for (why, hint), ids in found.items()]


def _why(job: NothingToFetch, choice: AttemptChoice) -> tuple[str, str]:
    is_over = job.state in FINISHED
    if job.files_deleted and not job.has_left:
        return f"{job.state}, but its files were {deletion(job.files_deleted)}", "see its record: p2pctl job {id}"
    if job.state != "completed" and (choice.completed or (choice.failed and not is_over)):
        return f"{job.state}, so it is skipped", "fetch its newest files with: p2pctl fetch {id}"
    if job.dropped:
        why = f"the last snapshot of attempt {choice.attempt} was dropped, because {job.dropped}"
        return why, "see which attempts have files: p2pctl job {id}"
    if choice.checkpoints and choice.attempt is not None:
        return f"attempt {choice.attempt} has no snapshot of $P2P_CHECKPOINT_DIR", "see what it has: p2pctl job {id}"
    if choice.checkpoints:
        return f"{job.state}, and has no snapshot of $P2P_CHECKPOINT_DIR", "see what it has: p2pctl job {id}"
    if choice.attempt is not None:
        return f"attempt {choice.attempt} left no files", "see which attempts did: p2pctl job {id}"
    if job.stopped_early:
        return "stopped early, before it had saved any files", "run it to its end: p2pctl rerun {id}"
    if job.state == "completed" and job.output_paths == (".",):
        return "completed, and wrote no files in its working directory", "see what it printed: p2pctl logs {id}"
    if job.state == "completed" and job.output_paths:
        return f"completed, and left no files in {named(job.output_paths)}", "check that --output names where it writes"
    if job.state == "completed":
        hint = "submit with --output PATH to keep a folder or file that the job writes, or write to $P2P_OUTPUT_DIR"
        hint += "; sbatch calls it --outputs"
        return "completed, and left no files", hint
    if job.state == "running" and not job.output_paths:
        hint = "wait with p2pctl fetch --watch {id}, or submit with --output PATH to fetch a folder while the job runs"
        return "running, and has no snapshot yet", f"{hint}; sbatch calls it --outputs"
    if not is_over:
        return f"{job.state}, and has no files yet", "fetch them as they appear: p2pctl fetch --watch {id}"
    return f"{job.state}, and left no files", "see why: p2pctl why {id}"


def differing(landed: Landed) -> str:
    """The first paths that were left alone."""
    return named([str(landed.path / name) for name in landed.differing])


def conflicts(found: Sequence[RankConflict]) -> str:
    """A warning about the paths at which the members of a gang have written different things."""
    paths = named(list(dict.fromkeys(os.fsdecode(conflict.path) for conflict in found)))
    kept = named([os.fsdecode(conflict.kept_at) for conflict in found])
    return f"ranks wrote different versions of {paths}; the lowest rank's is at that path, the others at {kept}"


def named(names: Sequence[str]) -> str:
    return few(names, MOST_NAMED)
