"""Deals with the files that a job wrote in its working directory, outside its kept paths. Blocks.

`changes` finds the files. They become the outputs of a Python call or a recurring job that has no others. This module
writes the warnings about the rest. Files that stay on the node are listed in the attempt's folder, beside a script that
a second job can run to turn them into its own outputs.

Within the size limit, small top-level directories are kept first, and small files first within a directory.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shlex
import socket
import time
from collections import Counter
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from coordination.job_warnings import FILES_NOT_KEPT, MOST_NAMED, SOME_OUTPUTS_DROPPED, JobWarning, first_of
from coordination.jobs.values.kept_paths import NONE
from coordination.jobs.values.publish_if import HAS_OUTPUTS
from p2p.filestore.freeing.cleaner import size_text
from p2p.job_folder.small_files import write_new
from p2p.runner.confinement.behalf import by_node, thread_time
from p2p.snapshots.names import is_weights
from p2p.system.tasks import run_periodically
from p2p.transfer.sending.scan import Scanned, scan
from p2p.transfer.tree import MAX_ENTRIES, shown
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.folders.job_folders import protect
from p2p.worker.outputs.changes import ChangedPath, changes, record_start, start_folder, strays

log = logging.getLogger(__name__)

LARGE_BYTES = 5_000_000  # unkept files cause a warning from this total size; model weights always do
KEEP_SCRIPT, KEEP_LIST = "keep-files", "keep-files.list"  # in the attempt's folder
CHECK_SECONDS = 15.0  # the shortest interval of `watch_unprotected`, and the age at which it first checks a job
CPU_SHARE = 0.0025  # of one core, for all jobs of the node: large directories lengthen the interval


class UndeclaredOutputs(NamedTuple):
    """`scanned` is None if no file is kept. Add it to the store without hard links: a file in a working directory may
    be a hard link to one of the user's own."""

    scanned: Scanned | None
    warnings: list[JobWarning]
    exceeds_limit: bool = False  # some files are only in the attempt's folder


@dataclass(frozen=True, kw_only=True)
class UndeclaredFiles:
    """The policy of one node. Every method does nothing for a job without a private working directory."""

    node: str = ""
    limit_bytes: int = 1 << 30
    keep_hours: float = 24 * 7  # how long the node keeps the folders of finished attempts
    host: str = field(default_factory=socket.gethostname)

    def mark_start(self, job: LocalJob) -> None:
        """Call when the job's directory is complete, before its process starts. Raises OSError."""
        job.act(record_start, job)

    def has_any(self, job: LocalJob) -> bool:
        """Whether a finished attempt has files for `collect`. Stops at the first one."""
        if not job.spec.has_work_folder:
            return False
        if not may_fall_back(job):
            return job.spec.recurring and job.act(self._has_lost_files, job)
        return job.act(
            lambda: any(not change.is_link for change in changes(job)) or bool(self._strays(job, owes_outputs=True))
        )

    def _has_lost_files(self, job: LocalJob) -> bool:
        if rest_is_scratch(job, owes_outputs=True):
            return False
        return _matters(list(changes(job))) or bool(self._strays(job, owes_outputs=True))

    def collect(self, job: LocalJob, *, owes_outputs: bool = True) -> UndeclaredOutputs:
        """The outputs of a finished attempt that has no others. Raises BadTree."""
        outputs = job.act(self._collect, job, owes_outputs)
        if outputs.exceeds_limit:
            protect(job.folder)  # the job has no right to the records
        return outputs

    def _collect(self, job: LocalJob, owes_outputs: bool) -> UndeclaredOutputs:
        if job.spec.recurring and not may_fall_back(job):
            return UndeclaredOutputs(None, self._left_behind(job, owes_outputs))
        found = list(changes(job)) if may_fall_back(job) else []
        if all(change.is_link for change in found):
            return UndeclaredOutputs(None, self._strays(job, owes_outputs))
        base, found = _relative(job, found)
        kept, left = _within(found, self.limit_bytes)
        scanned = scan(base, [change.path for change in kept], lenient=True)
        warnings = _skipped_warnings(scanned, kept, is_published=job.spec.publish is not None)
        if rest_is_scratch(job, owes_outputs=owes_outputs):
            warnings = list(filter(SOME_OUTPUTS_DROPPED.matches, warnings))
        if left:
            limit = f"{self.limit_bytes >> 20:,} MiB, {MAX_ENTRIES:,} files"
            reason = f"exceeded the limit for undeclared files ({limit})"
            text = f"{_summary(left)} {reason}. {self._advice(job, base, left)}"
            warnings.insert(0, SOME_OUTPUTS_DROPPED(text, undeclared=True))
        warnings += self._strays(job, owes_outputs)
        return UndeclaredOutputs(scanned if scanned.tree.entries else None, warnings, exceeds_limit=bool(left))

    def left_behind(
        self, job: LocalJob, *, owes_outputs: bool = True, stored: Container[bytes] = ()
    ) -> list[JobWarning]:
        """The warnings for a finished attempt that has other outputs, so that its undeclared files are not kept. Those
        that are `stored` are the targets of links."""
        return job.act(self._left_behind, job, owes_outputs, stored)

    def _left_behind(self, job: LocalJob, owes_outputs: bool, stored: Container[bytes] = ()) -> list[JobWarning]:
        changed = () if rest_is_scratch(job, owes_outputs=owes_outputs) else changes(job)
        base, found = _relative(job, [change for change in changed if change.path not in stored])
        if not _matters(found):
            return self._strays(job, owes_outputs)
        text = f"{_summary(found)}, outside the job's outputs. {self._advice(job, base, found)}"
        return [FILES_NOT_KEPT(text, node=self.node, folder=job.directory), *self._strays(job, owes_outputs)]

    def _strays(self, job: LocalJob, owes_outputs: bool) -> list[JobWarning]:
        is_covered = job.spec.is_like_shell  # by `outside_files`
        found = [] if is_covered or rest_is_scratch(job, owes_outputs=owes_outputs) else list(strays(job))
        if not _matters(found):
            return []
        text = (
            f"{_summary(found)}, written into an input or above the working directory, where no file "
            f"is an output. Look in {job.folder} on node {self.node} (host {self.host}), and next time write elsewhere "
            "in the working directory"
        )
        return [FILES_NOT_KEPT(text, node=self.node, folder=job.directory)]

    def unprotected(self, job: LocalJob) -> str:
        """The warning for a running attempt that has written large files outside its snapshots, or ""."""
        if job.spec.recurring or job.spec.kept:  # only the end of a recurring job shows whether they are scratch files
            return ""
        base, found = _relative(job, job.act(list, changes(job)))
        if not _matters(found):
            return ""
        advice = f"To protect such files against a node failure, {_declare(job, 'submit the job with', base, found)}"
        return f"no snapshot covers {_summary(found)} in the working directory. {advice}"

    def _advice(self, job: LocalJob, base: Path, left: Sequence[ChangedPath]) -> str:
        days = self.keep_hours / 24
        period = f"{days:.3g} days" if days >= 2 else f"{self.keep_hours:.3g} h"
        where = f"The files stay in {base} on node {self.node} (host {self.host}) for up to {period}"
        text = f"{where}, or less if the node needs the space. Next time, {_declare(job, 'submit with', base, left)}"
        try:
            script = _write_keep_script(job, base, left)
        except OSError as error:
            by_node(log.warning, "job %s, attempt %d: cannot write %s: %s", *job.key, KEEP_SCRIPT, error)
            return text
        return f"{text}. To fetch them now, run: {self.fetch_command(script)}"

    def fetch_command(self, script: Path) -> str:
        """Runs a script on this node, and downloads its outputs."""
        submit = shlex.join(["p2pctl", "submit", "--node", self.node, "--no-cwd", "--", "sh", str(script)])
        return f"p2pctl fetch --watch $({submit})"


def may_fall_back(job: LocalJob) -> bool:
    """Whether files that the job did not declare can become its outputs. A stray log file must not replace the state
    of a training loop, nor be published for a gate that has lost."""
    group, user = job.spec.group or "", job.spec.user or ""
    is_in_loop = group.startswith("loops/") and user.startswith("loop ")
    return not is_in_loop and job.spec.publish_if != HAS_OUTPUTS and job.spec.kept != NONE


def rest_is_scratch(job: LocalJob, *, owes_outputs: bool) -> bool:
    """Whether the files outside a finished attempt's outputs need no warning. This decides nothing about the outputs.

    The author of jobs.yaml has declared what thousands of jobs should bring back. Their other files are a loss only if
    a job has not brought that back: its outputs, or its result if it declares none. `has_outputs` allows it to be
    nothing. `owes_outputs` is False if the attempt has written outputs, or was stopped in order to run again.
    """
    if job.spec.kept == NONE:
        return True
    if not job.spec.recurring:
        return False
    if not owes_outputs or job.spec.publish_if == HAS_OUTPUTS:
        return True
    return not job.spec.output_paths and os.path.lexists(job.folder / "result.json")


def _relative(job: LocalJob, found: list[ChangedPath]) -> tuple[Path, list[ChangedPath]]:
    """A directory, and the changes relative to it: the one where the job started, or the top of the working directory
    if the job wrote outside that."""
    start = start_folder(job)
    if not start or not all(change.path.startswith(start + b"/") for change in found):
        return job.work, found
    return job.work / os.fsdecode(start), [change._replace(path=change.path[len(start) + 1 :]) for change in found]


def _within(found: Sequence[ChangedPath], limit_bytes: int) -> tuple[list[ChangedPath], list[ChangedPath]]:
    """Splits files into those that fit and the rest. Small top-level directories come first, so an unpacked dataset of
    small files does not displace a checkpoint. Within a directory, small files come first."""
    totals = _totals(found)
    kept: list[ChangedPath] = []
    left: list[ChangedPath] = []
    free = limit_bytes
    for change in sorted(
        found, key=lambda change: (totals[_top(change)], _top(change), change.data_bytes, change.path)
    ):
        if change.data_bytes <= free and len(kept) < MAX_ENTRIES:
            free -= change.data_bytes
            kept.append(change)
        else:
            left.append(change)
    return kept, left


def _skipped_warnings(scanned: Scanned, kept: Sequence[ChangedPath], *, is_published: bool) -> list[JobWarning]:
    """An unreadable file is a dropped result. A link that leads outside is one only if the result is published,
    because tools such as wandb make them in every run."""
    names = {shown(change.path) for change in kept if change.is_link} if scanned.skipped else set()
    links = [problem for problem in scanned.skipped if problem.partition(" is a link to ")[0] in names]
    others = sorted(set(scanned.skipped).difference(links))
    if is_published:
        others, links = [*others, *links], []
    dropped = [SOME_OUTPUTS_DROPPED(first_of(others), undeclared=True)] if others else []
    return dropped + ([FILES_NOT_KEPT(first_of(links))] if links else [])


def _write_keep_script(job: LocalJob, base: Path, left: Sequence[ChangedPath]) -> Path:
    script, names = job.folder / KEEP_SCRIPT, job.folder / KEEP_LIST
    write_new(names, b"".join(change.path + b"\0" for change in left if not change.is_link))
    link = f'xargs -0 cp -l --parents -t "$P2P_OUTPUT_DIR" -- < {shlex.quote(str(names))}'
    write_new(script, os.fsencode(f"cd {shlex.quote(str(base))} && {link}\n"))
    return script


def _declare(job: LocalJob, verb: str, base: Path, found: Sequence[ChangedPath]) -> str:
    """The advice to declare the largest top-level paths as outputs."""
    start = job.work / os.fsdecode(start_folder(job))
    if base != start:
        return f"{declare_outputs(job, verb, 'PATH')}, for a path inside the directory where the job starts"
    names = [os.fsdecode(name) for name, _ in _totals(found).most_common(MOST_NAMED)]
    return declare_outputs(job, verb, *(name if name.isprintable() else "PATH" for name in names))


def declare_outputs(job: LocalJob, verb: str, *paths: str) -> str:
    """The advice to declare outputs. For sbatch, ``--output`` would overwrite that file with the log."""
    return job.spec.spelling.use(verb, "--outputs" if job.spec.slurm and not job.spec.recurring else "--output", *paths)


def _summary(found: Sequence[ChangedPath]) -> str:
    """``2 files (1.3 GB, the largest is 'out/ckpt.pt')``"""
    largest, size = shown(max(found, key=lambda change: change.size).path), size_text(_size(found))
    return f"{largest} ({size})" if len(found) == 1 else f"{len(found):,} files ({size}, the largest is {largest})"


def _totals(found: Sequence[ChangedPath]) -> Counter[bytes]:
    totals: Counter[bytes] = Counter()
    for change in found:
        totals[_top(change)] += change.data_bytes
    return totals


def _top(change: ChangedPath) -> bytes:
    return change.path.partition(b"/")[0]


def _matters(found: Sequence[ChangedPath]) -> bool:
    return _size(found) >= LARGE_BYTES or any(change.size and is_weights(change.path) for change in found)


def _size(found: Sequence[ChangedPath]) -> int:
    return sum(change.size for change in found)


async def watch_unprotected(undeclared: UndeclaredFiles, allocations: Allocations) -> None:
    """Warns, in its progress, about a running job that writes large files which no snapshot covers."""

    async def check() -> float:
        jobs = [job for job in allocations.jobs.values() if job.spec.has_work_folder]
        return await asyncio.to_thread(check_unprotected, undeclared, jobs) if jobs else CHECK_SECONDS

    await run_periodically(check, CHECK_SECONDS, wait_first=True)


def check_unprotected(undeclared: UndeclaredFiles, jobs: Iterable[LocalJob]) -> float:
    """Updates the warning of each job, and returns the seconds until the next check. Blocks."""
    cpu_before, started_by_ms = thread_time(), (time.time() - CHECK_SECONDS) * 1000
    for job in jobs:
        if job.is_running and (job.started_ms or 0) <= started_by_ms:
            job.heartbeat.unprotected_warning = undeclared.unprotected(job)
    return max(CHECK_SECONDS, (thread_time() - cpu_before) / CPU_SHARE)
