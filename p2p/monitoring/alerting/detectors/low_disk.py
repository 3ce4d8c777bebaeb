"""The alert about a node whose disk has too few bytes or inodes left. Pure."""

from __future__ import annotations

from pathlib import Path

from coordination.alert_catalogue import DISK_LOW, alert_finding
from coordination.findings.finding import Finding
from coordination.space.amounts import Disk


def low_disk(node: str, folder: Path, disk: Disk, min_free_mb: int, *, leads: bool) -> list[Finding]:
    reserve = disk.reserve(min_free_mb << 20)
    lacking = reserve - disk.free
    if not lacking:
        return []
    if lacking.bytes > 0:
        state, free, least, usage = "is nearly full", f"{disk.free.bytes >> 20} MB", f"{min_free_mb} MB", "du -shD"
    else:
        state, free, least = "is nearly out of inodes", f"{disk.free.inodes:,} inodes", f"{reserve.inodes:,}"
        usage = "du -sD --inodes"
    if leads:
        effect = ", so the populator is stopped until a voter with room takes over"
    else:
        effect = " if that node has to lead because no voter has room"
    says = f"the disk of {node} {state}: {free} are free under {folder}, and below {least} jobs are rejected{effect}"
    fix = (
        f"look with p2pctl files usage, or with {usage} {folder}/* on the node. "
        f"Delete the folders of finished jobs: p2pctl nodes clean {node}; "
        "or delete a job with its outputs: p2pctl jobs rm JOB. "
        "If that folder is small, free the space that other programs use on this disk"
    )
    return [alert_finding(DISK_LOW.name, says, fix)]
