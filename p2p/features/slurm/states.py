"""Translates the state and exit code of a job to Slurm's terms."""

from __future__ import annotations

from collections.abc import Iterable

from coordination.jobs.received import AnyRecord
from p2p.system.errors import Usage

QUEUED = ("waiting", "pending")
UNFINISHED = (*QUEUED, "claimed", "running")
FINISHED = ("completed", "failed", "cancelled")
# Slurm's states with their codes, and the job states that they can stand for. Some never occur, but scripts name them.
STATES: dict[str, tuple[str, tuple[str, ...]]] = {
    "PENDING": ("PD", QUEUED), "CONFIGURING": ("CF", ("claimed",)), "RUNNING": ("R", ("running",)),
    "COMPLETED": ("CD", ("completed",)), "CANCELLED": ("CA", ("cancelled",)), "FAILED": ("F", ("failed",)),
    "TIMEOUT": ("TO", ("failed",)), "NODE_FAIL": ("NF", ("failed",)), "OUT_OF_MEMORY": ("OOM", ("failed",)),
    "BOOT_FAIL": ("BF", ()), "COMPLETING": ("CG", ()), "DEADLINE": ("DL", ()), "PREEMPTED": ("PR", ()),
    "REQUEUED": ("RQ", ()), "RESIZING": ("RS", ()), "REVOKED": ("RV", ()), "SPECIAL_EXIT": ("SE", ()),
    "STOPPED": ("ST", ()), "SUSPENDED": ("S", ()),
}  # fmt: skip
_PLAIN = {
    "waiting": "PENDING", "pending": "PENDING", "claimed": "CONFIGURING", "running": "RUNNING",
    "completed": "COMPLETED", "cancelled": "CANCELLED",
}  # fmt: skip
_FAILURES = {
    **dict.fromkeys(("timeout", "idle"), "TIMEOUT"),
    **dict.fromkeys(("memory_limit", "out_of_memory"), "OUT_OF_MEMORY"),
    **dict.fromkeys(
        ("lease_lapsed", "lease_lost", "machine_restarted", "never_started", "runner_lost", "runner_stopped"),
        "NODE_FAIL",
    ),
    "gpu_failed": "NODE_FAIL",
}
_EXIT_CODES = {"TIMEOUT": (0, 0), "OUT_OF_MEMORY": (0, 125)}


def state_of(job: AnyRecord) -> str:
    cause = str(job.get("reason") or "").partition(":")[0]
    return _PLAIN.get(job["state"]) or _FAILURES.get(cause, "FAILED")


def exit_of(job: AnyRecord) -> tuple[int, int]:
    """The exit code and the signal. A job that failed without either has the exit code 1."""
    if job["state"] != "failed":
        return 0, 0
    code = int(job.get("exit_code") or 1)
    return _EXIT_CODES.get(state_of(job)) or (max(code, 0), max(-code, 0))


def named(words: Iterable[str], option: str) -> set[str]:
    """Slurm's states, given by name or by code. Raises Usage."""
    found: set[str] = set()
    for word in words:
        names = {name for name, (code, _) in STATES.items() if word.upper() in (name, code, "ALL")}
        if not names:
            raise Usage(f"{option}: {word[:20]!r} is not a state; use PD, CF, R, CD, CA, F, TO, NF, OOM or all")
        found |= names
    return found


def job_states(names: Iterable[str]) -> list[str]:
    """The job states behind these states of Slurm, in the order in which a job passes through them."""
    wanted = {state for name in names for state in STATES[name][1]}
    return [state for state in (*UNFINISHED, *FINISHED) if state in wanted]
