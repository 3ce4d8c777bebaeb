"""What the loss of its host would cost a running job, and the warnings when its saves are not protected in time.
The time at risk comes from the journal, so it outlasts leaders and restarts. The rest comes from heartbeats."""

from __future__ import annotations

from collections.abc import Iterator

from coordination.job_warnings import DISKS_BEHIND, LINK_BEHIND, NOTICE_TOO_SHORT, JobWarning
from coordination.jobs.records import AtRisk, JobRecord
from coordination.leader.core import LeaderCore
from coordination.leader.files.reports import REPORTED_MS
from coordination.leader.term.leases import Lease, SaveReport
from coordination.wording import count, size_of, span

SLOW_SECONDS, LARGE_BYTES = 10.0, 1_000_000  # a quicker copy or a smaller save is not limited by the link


async def of_job(leader: LeaderCore, record: JobRecord) -> AtRisk | None:
    id, started_at = record["id"], record["started_at"]
    leases = leader.leases.members(id)
    if record["state"] != "running" or not (leases and started_at) or leases[0].interactive or leases[0].probe:
        return None
    standing = (await leader.ask(lambda reader: reader.standings([id]))).get(id)
    if standing is None or standing.attempt != record["attempt"]:
        return None
    saved = standing.new_work
    is_new = saved is not None and leader.now_ms() - started_at * 1000 - saved.after_ms < REPORTED_MS
    is_exposed = _is_exposed(leader, leases, saved.roots if saved else (), is_new=is_new)
    safe_ms = saved.after_ms if saved and not is_exposed else 0
    seconds = round(max((leader.now_ms() - safe_ms) / 1000 - started_at, 0.0), 1)
    reports = [lease.save_report for lease in leases if lease.save_report]
    if safe_ms:  # a node that knows of no recorded save has restarted, and has not counted all
        reports = [report for report in reports if report.unrecorded < report.saves]
    saves = max((report.saves if is_exposed else report.unrecorded for report in reports), default=None)
    says = f"{span(seconds)} of work" + (f" and {count(saves, 'save')}" if saves else "")
    is_retry = standing.attempt > 1
    if is_exposed:
        says += f"{', and the earlier attempts' if is_retry else ''}: no other node has its files"
    elif standing.started_over:
        says += ": it does not resume from its checkpoints"
    elif not saved:
        says += f": no checkpoint{' of this attempt' if is_retry else ''} is on another node yet"
    return {"seconds": seconds, "saves": saves, "is_protected": bool(saved) and not is_exposed, "says": says}


def _is_exposed(leader: LeaderCore, leases: list[Lease], roots: tuple[str, ...], *, is_new: bool) -> bool:
    """Whether one host has the only copy of these trees. A new leader first waits for the nodes' reports."""
    if all(node == leases[0].worker for node in leader.nodes()):
        return True
    if leader.led_for_seconds() * 1000 < leader.lease_ms and not leader.files.reported >= set(leader.nodes()):
        return False
    hosts = {lease.worker for lease in leases}
    if is_new and leader.files.has_second_copies:
        # A snapshot is recorded after its second copy is stored, which a busy node reports a moment later.
        roots = tuple(root for root in roots if leader.files.ever_had(root) - hosts)
    return any(len(holders) <= 1 and holders <= hosts for holders in map(leader.files.holders, roots))


def warnings(report: SaveReport | None) -> Iterator[JobWarning]:
    if report is None:
        return
    saves = f"{count(report.unrecorded, 'save')} {'is' if report.unrecorded == 1 else 'are'} at risk"
    if report.short_of_disk:
        text = f"the disks cannot keep up with its saves: {report.short_of_disk}, and {saves}"
        yield DISKS_BEHIND(f"{text}. Free space; look with p2pctl files usage", saves=report.unrecorded)
    if report.size < LARGE_BYTES:
        return
    fields = {"save_bytes": report.size, "copy_seconds": round(report.copy_seconds)}
    takes = "takes over" if report.is_copying else "takes"
    copy = f"copying a save of {size_of(report.size)} {takes} {span(report.copy_seconds)}"
    if report.copy_seconds > max(report.every_seconds, SLOW_SECONDS) and report.every_seconds:
        text = f"the link cannot keep up with its saves: it saves every {span(report.every_seconds)}, but {copy}"
        yield LINK_BEHIND(f"{text}, and {saves}. Make the saves smaller, or use a faster link", **fields)
    if report.copy_seconds > report.notice_seconds > 0:
        text = f"a save after a spot notice would be lost: the notice lasts {span(report.notice_seconds)}, but {copy}"
        yield NOTICE_TOO_SHORT(f"{text}. Save regularly, and not only on SIGTERM", **fields)
