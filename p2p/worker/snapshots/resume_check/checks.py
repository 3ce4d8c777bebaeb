"""Keeps `LocalJob.resumption` up to date for the attempts of a node."""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import msgpack

from p2p.filestore.storing.store import Missing, Store
from p2p.job_folder.folder_scan import Stamp, read_manifest
from p2p.runner.confinement.behalf import thread_time
from p2p.snapshots.first_access import FirstAccess
from p2p.snapshots.listing.places import Listing, SnapshotPlaces, user_path
from p2p.snapshots.names import FileRole, role_of
from p2p.snapshots.restored import Contents
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.reports.report_file import FLAGS
from p2p.worker.snapshots.metrics import SnapshotMetrics
from p2p.worker.snapshots.resume_check import advice, roles
from p2p.worker.snapshots.resume_check.restored import RestoredFile, RestoredFiles, ResumeVerdict

log = logging.getLogger(__name__)

MANIFEST = "restored.manifest"  # in the attempt's folder, so that it outlasts a restart of the node
CPU_SHARE = 0.005  # of one core, for a running attempt without a verdict: large directories lengthen the interval


class ResumeWarningDetails(NamedTuple):
    """What a warning names. `restored_from` is an attempt or 0, `checkpoint` is from `advice.suggest`, and `saved` is
    the file that was written although no checkpoint was read. Without `has_checkpoint`, the restored files are
    results, and replacing them is no reason for a warning."""

    restored_from: int = 0
    checkpoint: str = ""
    saved: str = ""
    has_checkpoint: bool = False


@dataclass(slots=True)
class _Check:
    lock: threading.Lock = field(default_factory=threading.Lock)
    is_loaded: bool = False
    files: RestoredFiles | None = None  # until the verdict is final
    present: Collection[bytes] = ()  # the paths that existed at the start; likewise
    details: ResumeWarningDetails = field(default_factory=ResumeWarningDetails)
    look_at: float = 0.0  # monotonic
    has_resumed: Callable[[], bool] = lambda: False  # from a file that is not observed here


class ResumeChecks:
    """The resume checks of all attempts on a node. Thread-safe. All methods block, except `details` and
    `is_pending`."""

    def __init__(self) -> None:
        self._events = FirstAccess()
        self._checks: dict[Key, _Check] = {}

    def start(
        self,
        job: LocalJob,
        contents: Contents,
        store: Store,
        metrics: SnapshotMetrics,
        has_resumed: Callable[[], bool] = lambda: False,
    ) -> None:
        """Call this after the node's last read of the restored files, and before `SnapshotWatcher.start_from`. An
        interactive job is not checked, because a person decides what it reads. Nor is one that resumes from
        ``checkpoint.json``."""
        if job.attempt == 1 or not contents.entries or job.spec.interactive or job.spec.checkpoint is not None:
            return
        places, uploaded = SnapshotPlaces(job), _uploaded(job, store)
        listing = places.list()
        checkpoints = _checkpoints(job, contents, listing, uploaded, metrics)
        captured = {
            path
            for path, stamp in checkpoints.items()
            if (stamp.size, stamp.mtime_ns) == (contents.entries[path].size, contents.times.get(path))
        }
        check = self._checks.setdefault(job.key, _Check())
        check.has_resumed = has_resumed
        job.resumption.has_own_checkpoint = any(
            role_of(path) >= FileRole.ARRAYS or places.is_for_resuming(path) for path in checkpoints
        )

        def observe() -> None:
            _close(check)
            check.is_loaded, check.present = True, listing.keys()
            check.files = RestoredFiles(places, self._events, check.present)
            check.files.observe(checkpoints, captured)
            versions = check.files.versions
            restored_from = job.spec.snapshots[0]["attempt"] if job.spec.snapshots else 0
            paths = [version.path for version in versions]
            is_training = bool(job.spec.resume_with) or metrics.has_several_values(contents)
            has_checkpoint = roles.has_checkpoint(paths, is_training=is_training)
            option = advice.suggest(job.spec, paths, check.present) if has_checkpoint else ""
            check.details = ResumeWarningDetails(restored_from, option, has_checkpoint=has_checkpoint)
            job.resumption.has_read_restored = False if versions else None
            for path in roles.essential(paths)[:1]:
                job.resumption.newest_checkpoint_at = checkpoints[path].mtime_ns / 1e9
            _write(job, [check.details, job.resumption.has_read_restored, 0.0, list(listing), versions])
            if not versions:
                _close(check)

        with check.lock:
            job.act(observe)

    def update(self, job: LocalJob) -> None:
        """Brings the job's two fields up to date. The first call after the job has exited makes them final, and must
        precede the storing of its outputs. Costs nothing once there is a verdict."""
        if not _may_be_restored(job):
            return
        check = self._checks.setdefault(job.key, _Check())
        with check.lock:
            try:
                if self.is_pending(job):
                    job.act(self._update, job, check)
            except Exception:  # the result of the job must not wait for this
                log.exception("whether job %s, attempt %d has resumed is unknown", *job.key)
                job.resumption.has_read_restored = None
                _close(check)

    def _update(self, job: LocalJob, check: _Check) -> None:
        if not check.is_loaded:
            check.is_loaded = True
            self._load(job, check)
        has_ended, cpu = job.ended, thread_time()
        if check.files is not None and (has_ended or time.monotonic() >= check.look_at or check.files.was_read()):
            verdict = check.files.look()
            check.look_at = time.monotonic() + (thread_time() - cpu) / CPU_SHARE
            if verdict.is_final or has_ended:
                _settle(job, check, ResumeVerdict(True) if verdict.saved and check.has_resumed() else verdict)

    def _load(self, job: LocalJob, check: _Check) -> None:
        """Continues after a restart of the node. The job may have put anything in the manifest's place."""
        with suppress(OSError, ValueError, TypeError, AttributeError):
            noted, has_read, read_at, present, rows = read_manifest(job.folder / MANIFEST)
            restored_from, checkpoint, saved, has_checkpoint = noted
            places, restored_from = SnapshotPlaces(job), min(abs(int(restored_from)), job.attempt)
            details = ResumeWarningDetails(restored_from, str(checkpoint), str(saved), bool(has_checkpoint))
            versions = [RestoredFile(path, Stamp(*map(int, stamp)), bytes(tail), at) for path, stamp, tail, at in rows]
            if versions and all(places.of(version.path) for version in versions):
                check.present = set(present)
                check.files = RestoredFiles(places, self._events, check.present, versions)
            check.details, job.resumption.replaced_unread = details, bool(saved)
            job.resumption.has_read_restored, job.resumption.read_checkpoint_at = (
                None if has_read is None else bool(has_read),
                float(read_at),
            )

    def is_pending(self, job: LocalJob) -> bool:
        """Whether `update` may change anything."""
        check = self._checks.get(job.key)
        return _may_be_restored(job) and (check is None or not check.is_loaded or check.files is not None)

    def details(self, job: LocalJob) -> ResumeWarningDetails:
        check = self._checks.get(job.key)
        return ResumeWarningDetails() if check is None else check.details

    @property
    def attempts(self) -> list[Key]:
        return list(self._checks)

    def forget(self, keys: Collection[Key]) -> None:
        for check in filter(None, (self._checks.pop(key, None) for key in keys)):
            with check.lock:
                _close(check)


def _may_be_restored(job: LocalJob) -> bool:
    return job.attempt > 1 and job.started_ms is not None


def _uploaded(job: LocalJob, store: Store) -> set[tuple[bytes, bytes]]:
    """The name and content of each file of the working directory. With ``--output .`` they are restored too."""
    with suppress(Missing):
        if root := job.spec.working_dir:
            with store.using(root) as tree:
                return {(entry.path.rpartition(b"/")[2], entry.content) for entry in tree.entries}
    return set()


def _checkpoints(
    job: LocalJob, contents: Contents, listing: Listing, uploaded: set[tuple[bytes, bytes]], metrics: SnapshotMetrics
) -> Listing:
    """The restored files whose reading shows that the program resumes. The node itself reads those with metrics."""
    found, places = {}, SnapshotPlaces(job)
    for path, entry in contents.entries.items():
        name, stamp = path.rpartition(b"/")[2], listing.get(path)
        if stamp is None or not (stamp.is_file and stamp.size) or (name, entry.content) in uploaded:
            continue
        if path in contents.unreturned and not places.is_for_resuming(path):
            continue
        may_be_checkpoint = role_of(path) > (FileRole.LOG if places.is_for_resuming(path) else FileRole.RECORD)
        if may_be_checkpoint and not metrics.is_metric_file(os.fsdecode(name)):
            found[path] = stamp
    if job.spec.service and FileRole.WEIGHTS not in map(role_of, found):
        return {}  # a server rewrites its status files at every start
    return found


def _settle(job: LocalJob, check: _Check, verdict: ResumeVerdict) -> None:
    if verdict.saved and check.files is not None:
        option = advice.suggest(job.spec, [file.path for file in check.files.versions], check.present, verdict.saved)
        check.details = check.details._replace(checkpoint=option, saved=user_path(verdict.saved))
    job.resumption.read_checkpoint_at = verdict.read_at
    job.resumption.has_read_restored, job.resumption.replaced_unread = verdict.has_read, bool(verdict.saved)
    _write(job, [check.details, verdict.has_read, verdict.read_at, [], []])
    _close(check)


def _close(check: _Check) -> None:
    if check.files is not None:
        check.files.close()
        check.files, check.present = None, ()


def _write(job: LocalJob, record: list[object]) -> None:
    """Without the manifest, a restart of the node makes the verdict unknown."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | FLAGS
    with suppress(OSError), open(os.open(job.folder / MANIFEST, flags, 0o600), "wb") as file:  # noqa: PTH123
        file.write(msgpack.packb(record))
