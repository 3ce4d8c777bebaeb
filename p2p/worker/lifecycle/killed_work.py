"""Decides whether an attempt is incomplete because work that it had started in the background was killed. Blocks.

The runner has waited for that work, and has recorded what was still going on (`p2p.runner.leftovers`).
"""

from __future__ import annotations

from coordination.wording import span
from p2p.job_folder.small_files import read_json
from p2p.runner.client import AttemptReport
from p2p.runner.leftovers import record
from p2p.runner.leftovers.record import KilledWork
from p2p.snapshots import names
from p2p.snapshots.listing.places import SnapshotPlaces, user_path
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.lifecycle.job_files import ran_to_end

MOST_RECORD_BYTES = 1 << 20
CLOCKS_APART_NS = 60 * 10**9  # a file server has a clock of its own


def killed_work(job: LocalJob, report: AttemptReport) -> str:
    """The reason for the user, or "". Pass it through `LocalJob.reportable`."""
    # The report of a success has an error only if a process was killed. A batch script's are watched inside the job.
    if not ran_to_end(report) or not (report.error or job.spec.slurm) or not (killed := _recorded(job)):
        return ""
    since_ns = killed[0].since_ns - CLOCKS_APART_NS
    listing = SnapshotPlaces(job).list()
    kept = {stamp.inode: path for path, stamp in listing.items() if stamp.is_file and stamp.ctime_ns >= since_ns}
    for work in killed:
        created = (kept[inode] for inode in work.created if inode in kept and not _is_bookkeeping(kept[inode]))
        if paths := [*created, *(kept[inode] for inode in work.rewritten if inode in kept)]:
            return _reason(work, f"writing {user_path(paths[-1])}")
    return next((_reason(work, "working") for work in killed if work.is_busy), "")


def _recorded(job: LocalJob) -> list[KilledWork]:
    try:
        return record.parse(read_json(job.folder / record.FILE, MOST_RECORD_BYTES) or b"[]")
    except (ValueError, TypeError, OverflowError):
        return []


def _is_bookkeeping(path: bytes) -> bool:
    """A server or a monitor that has only just started may create such a file."""
    is_log = (names.is_log(path) and names.is_monitoring(path)) or names.is_about_machine(path)
    return is_log or names.suffix(path) in (b"pid", b"lock")


def _reason(work: KilledWork, doing: str) -> str:
    return (
        f"{work.command!r} was still {doing} in the background {span(work.waited_seconds)} after the main process had "
        "exited, and was killed; make the main process wait for it (in a shell script, end with `wait`), or stop it"
    )
