"""Decides which use of a GPU keeps whole-GPU jobs away, and puts it into words. Pure.

`p2p.worker.attempt.occupancy` decides whose use it is.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from coordination.job_warnings import first_of
from coordination.wording import size
from p2p.worker.gpu.devices import MPS, GpuMemoryHolder, GpuReading

CONTEXT_MB = 48  # a CUDA context takes more
DISPLAY_MB = 1024  # the most that a browser, a remote desktop or an idle daemon is expected to hold
DESKTOP_MB = 2048  # the most that a whole desktop is expected to hold
BUSY_PERCENT = 50.0
# These may have a CUDA context without doing work. The kernel cuts a name after 15 characters.
DISPLAY_SERVERS = ("Xorg", "Xwayland", "gnome-shell", "kwin_")
DAEMONS = (MPS, "nv-hostengine", "dcgm-exporter")
_UNUSUAL = re.compile(r"[^\w .@:+-]")


class Occupant(NamedTuple):
    """A process that computes on a GPU which it was not given. `holder` is None for memory whose processes NVML does
    not list. `job` is the running attempt of this node that the process belongs to, if any."""

    holder: GpuMemoryHolder | None
    memory_mb: int | None
    job: tuple[str, int] | None = None

    def __str__(self) -> str:
        memory = "" if self.memory_mb is None else size(self.memory_mb)
        if self.holder is None:
            return f"processes that the node cannot see ({memory})"
        process = self.holder.process
        name, user = (_plain(process.name), _plain(process.user)) if process is not None else ("", "")
        facts = [user and f"user {user}", f"pid {self.holder.pid}", memory]
        if self.job is not None:
            name = f"job {self.job[0]}"
        elif process is not None and process.job is not None:
            facts.insert(0, f"job {_plain(process.job)} of another node")
        return f"{name or 'a process that the node cannot see'} ({', '.join(filter(None, facts))})"


def computing(gpu: GpuReading) -> Iterator[Occupant]:
    """Everything that computes on this GPU, or keeps a CUDA context there, including the GPU's own jobs."""
    yield from (Occupant(holder, holder.memory_mb) for holder in gpu.holders if _computes(holder, gpu))
    if gpu.lends_memory or any(holder.memory_mb is None for holder in gpu.holders):
        return
    unlisted_mb = gpu.used_mb - sum(holder.memory_mb or 0 for holder in gpu.holders)
    is_busy = not gpu.holders and (gpu.utilization or 0.0) >= BUSY_PERCENT
    if unlisted_mb > (CONTEXT_MB if is_busy else DESKTOP_MB):
        yield Occupant(None, unlisted_mb)


def _computes(holder: GpuMemoryHolder, gpu: GpuReading) -> bool:
    name = holder.process.name if holder.process is not None else ""
    if holder.kind in ("graphics", "declared") or name.startswith(DISPLAY_SERVERS):
        return False
    is_idle_daemon = name.startswith(DAEMONS) and (holder.utilization or 0.0) < BUSY_PERCENT
    may_be_idle = is_idle_daemon or (holder.kind == "both" and not name.startswith("python"))  # a simulator draws too
    if holder.memory_mb is None:  # WSL2 lists the display server of another namespace in this way
        return not may_be_idle and (holder.process is not None or not gpu.lends_memory)
    return holder.memory_mb > (DISPLAY_MB if may_be_idle else CONTEXT_MB)


def name_of(gpu: GpuReading) -> str:
    return f"GPU {gpu.index}" if gpu.index is not None else gpu.uuid


def in_words(gpu: GpuReading, occupants: Sequence[Occupant]) -> str:
    """``GPU 0 is used by python (user ann, pid 4711, 78000 MB)``"""
    return f"{name_of(gpu)} is used by {first_of([str(occupant) for occupant in occupants])}"


def _plain(text: str) -> str:
    """Other people choose these names, and they become part of messages in which ``;`` separates warnings."""
    return _UNUSUAL.sub("?", text[:64])
