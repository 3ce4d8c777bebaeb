"""Compares readings to decide which GPUs are not offered, and which have failed under their jobs. Does no I/O.

Any sign of a fault takes a GPU out of service, because that costs little. A fault is *fatal* only if no program can
continue on the GPU, because its jobs are then killed.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from p2p.worker.gpu.devices import UNIDENTIFIED, Fault, GpuReading, NodeGpuReading
from p2p.worker.gpu.library import GPU_IS_LOST, RESET_REQUIRED

# Errors for which NVIDIA's catalogue (https://docs.nvidia.com/deploy/xid-errors/) may require a GPU reset or a reboot.
# Others, such as 13, 31 and 45, only require restarting the program, so a buggy job must not disable the GPU.
FATAL_XIDS: Mapping[int, str] = {
    46: "the GPU stopped processing",
    48: "an uncorrectable (double bit) ECC error",
    62: "its internal micro-controller halted",
    64: "a broken memory row could not be remapped",
    74: "an NVLink error",
    79: "it has fallen off the bus",
    95: "an uncontained memory error",
    109: "a context switch timed out",
    110: "a security fault",
    119: "its system processor (GSP) does not respond",
    120: "its system processor (GSP) failed",
    136: "link training failed",
    140: "an unrecovered ECC error",
    143: "it could not be initialised",
    155: "an NVLink error that its software found",
    156: "a part of it was retired",
    158: "a fatal timeout",
}
# What the driver asks for, by nvmlDeviceGpuRecoveryAction_t. It keeps asking until that is done, so a restarted node
# sees it too. This covers errors that are harmless in many of their variants, such as the Xids 144 to 150.
RECOVERY_ACTIONS: Mapping[int, str] = {
    1: "a reset",
    2: "a reboot",
    3: "an end of all peer-to-peer traffic",
    4: "a reset after the running jobs",
    6: "a reset of the PCIe bus",
    7: "a reboot of the whole system",
}
NO_RECOVERY = (0, 5)  # none, or only that of the IMEX domain, which shares memory between machines
FATAL_RECOVERY = (1, 6)  # a reboot is not fatal, because the driver asks for it on all GPUs if one has failed
CONTAINED = 94  # a memory error that affects only the program that hit it
GONE = "NVML does not list it any more: lost off the bus"
DOUBLE_BIT, CONTEXT_TIMEOUT = 48, 109  # Xids that may affect only one program
UNKNOWN_ERROR = 999  # nvmlReturn_t
CONFIRM_SECONDS = 2.0  # a sign other than an Xid must last this long to be fatal
CONFIRM_UNKNOWN_SECONDS = 8.0  # recent drivers report a lost GPU as an unknown error, which may also be transient
RECENT_SECONDS = 15.0  # jobs that outlive a fault for this long are not affected by it


@dataclass(slots=True)
class _Trouble:
    """The time since a GPU was last healthy."""

    began: float
    fatal_at: float = math.inf  # if the present sign lasts
    is_contained: bool = False


class GpuHealthTracker:
    """Tracks GPU health across readings. Not thread-safe. A fatal Xid lasts until this node restarts, because a GPU
    reset requires all its users to exit, including this node."""

    def __init__(self) -> None:
        self._known: dict[str, GpuReading] = {}
        self._uncorrected: dict[str, tuple[int, int]] = {}  # errors that do not count, and all at the last reading
        self._xids: dict[str, list[int]] = {}
        self._contained: set[str] = set()  # GPUs that had such an error at the last reading
        self._parents: dict[str, str] = {}  # of MIG instances, which a lost GPU no longer lists
        self._healthy_at: dict[str, float] = {}  # by whole GPU
        self._troubles: dict[str, _Trouble] = {}
        self._faults: tuple[Fault, ...] = ()

    def judge(self, reading: NodeGpuReading, now: float = 0.0) -> NodeGpuReading:
        """Returns the reading with `why` and `faults` filled in, plus the GPUs that have disappeared. `now` is when
        the reading started, in monotonic seconds."""
        if reading.error is not None:
            known = (replace(gpu, holders=(), utilization=None) for gpu in self._known.values())
            fatal = tuple(fault for fault in self._faults if fault.is_fatal)
            return replace(reading, gpus=tuple(known), faults=fatal).all_unhealthy(reading.error)
        seen = {gpu.uuid for gpu in reading.gpus} | {gpu.parent for gpu in reading.gpus} | {*reading.undivided}
        checked = [replace(gpu, why=self._problem(gpu)) for gpu in reading.gpus]
        # A MIG instance disappears when the GPU is reconfigured, which is not a fault.
        gone = [gpu for uuid, gpu in self._known.items() if uuid not in seen and gpu.parent is None]
        checked += [replace(gpu, holders=(), utilization=None, why=GONE, fault=GONE) for gpu in gone]
        # A GPU without a uuid may be listed under its real one next time.
        self._known = {gpu.uuid: gpu for gpu in checked if not gpu.uuid.startswith(UNIDENTIFIED)}
        self._note_faults(checked, now)
        return replace(reading, gpus=tuple(checked), faults=self._faults)

    def _problem(self, gpu: GpuReading) -> str | None:
        for number in gpu.xids:
            if number in FATAL_XIDS and number not in self._xids.setdefault(gpu.uuid, []):
                self._xids[gpu.uuid].append(number)
        errors = self._ecc_errors(gpu)
        if gpu.fault is not None:
            return gpu.fault
        if gpu.uuid in self._xids:
            return _in_words(self._xids[gpu.uuid][0])
        if gpu.recovery not in NO_RECOVERY:
            return f"the driver asks for {RECOVERY_ACTIONS.get(gpu.recovery, f'recovery action {gpu.recovery}')}"
        if gpu.remap_failed:
            return "a broken memory row could not be remapped"
        if errors:
            return f"{errors} new uncorrected ECC error{'s' * (errors > 1)}"
        return None

    def _ecc_errors(self, gpu: GpuReading) -> int:
        """The number of new uncorrected errors, excluding contained ones, which NVML may count one reading late."""
        contained = CONTAINED in gpu.xids or gpu.uuid in self._contained
        self._contained.discard(gpu.uuid)
        if CONTAINED in gpu.xids:
            self._contained.add(gpu.uuid)
        count = gpu.uncorrected
        if count is None:
            return 0
        baseline, previous = self._uncorrected.get(gpu.uuid, (count, count))
        if count < baseline:  # it was reset
            baseline = previous = count
        if contained:
            baseline += max(count - previous, 0)
        self._uncorrected[gpu.uuid] = baseline, count
        return count - baseline

    def _note_faults(self, gpus: list[GpuReading], now: float) -> None:
        self._parents |= {gpu.uuid: gpu.parent for gpu in gpus if gpu.parent is not None}
        self._healthy_at |= {gpu.parent or gpu.uuid: now for gpu in gpus if gpu.healthy}
        self._troubles = {gpu.uuid: self._troubles.get(gpu.uuid) or _Trouble(now) for gpu in gpus if not gpu.healthy}
        any_responds = any(gpu.fault is None for gpu in gpus)
        faults = (self._fault(gpu, now, any_responds=any_responds) for gpu in gpus if not gpu.healthy)
        self._faults = tuple(filter(None, faults))

    def _fault(self, gpu: GpuReading, now: float, *, any_responds: bool) -> Fault | None:
        trouble = self._troubles[gpu.uuid]
        trouble.is_contained |= gpu.uuid in self._contained
        # A MIG instance gets the errors of the whole GPU. The job that was hit fails anyway.
        local = (DOUBLE_BIT, CONTEXT_TIMEOUT) if gpu.parent is not None else (DOUBLE_BIT,)
        xid = next((number for number in self._xids.get(gpu.uuid, ()) if number not in local), None)
        wait = 0.0 if xid is not None else self._seconds_to_confirm(gpu, trouble, any_responds=any_responds)
        trouble.fatal_at = min(trouble.fatal_at, now + wait) if wait < math.inf else math.inf
        is_fatal = now >= trouble.fatal_at
        if not is_fatal and now - trouble.began >= RECENT_SECONDS:
            return None
        return Fault(
            uuids=(gpu.uuid, *(uuid for uuid, parent in self._parents.items() if parent == gpu.uuid)),
            message=f"GPU {gpu.uuid} ({gpu.model}) failed: {gpu.why if xid is None else _in_words(xid)}",
            healthy_at=self._healthy_at.get(gpu.parent or gpu.uuid, -math.inf),
            is_fatal=is_fatal,
        )

    def _seconds_to_confirm(self, gpu: GpuReading, trouble: _Trouble, *, any_responds: bool) -> float:
        """If no GPU responds, the cause may be the driver or a container, and running programs often continue."""
        if gpu.fault_code in (GPU_IS_LOST, RESET_REQUIRED) or (gpu.fault == GONE and any_responds):
            return CONFIRM_SECONDS
        if gpu.recovery in FATAL_RECOVERY:
            return CONFIRM_SECONDS
        if gpu.fault_code == UNKNOWN_ERROR and any_responds:
            return CONFIRM_UNKNOWN_SECONDS
        baseline, count = self._uncorrected.get(gpu.uuid, (0, 0))
        is_corrupt = count > baseline or DOUBLE_BIT in self._xids.get(gpu.uuid, ())
        return CONFIRM_SECONDS if is_corrupt and gpu.parent is None and not trouble.is_contained else math.inf


def _in_words(xid: int) -> str:
    return f"Xid {xid}: {FATAL_XIDS[xid]}"
