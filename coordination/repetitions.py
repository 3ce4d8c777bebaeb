"""Failures that the node may have caused, after which an attempt is repeated once without that cause. Pure.

A worker reports its suspicion as a warning. The leader decides (`coordination.leader.retrying.retry_decision`), and the
job's history then has the cause, from which each claim takes the fields that it overrides.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from coordination import causes, job_warnings
from coordination.causes import BY_HAND, HUNG, RELEASED, RETRY

PAUSE_SECONDS = 10.0  # a failure within this time follows a pause; a launcher may outlive its child by some seconds
KILLED = frozenset({128 + signal.SIGKILL, 128 + signal.SIGTERM})  # by something other than the program


class Repetition(NamedTuple):
    cause: str
    warning: job_warnings.WarningKind
    description: str  # for docs/reference/retries.md
    fields: Mapping[str, bool]  # of `ClaimedSpec`, for the later attempts
    is_ended_by: Callable[[str], bool] = lambda reason: False  # a later reason in the job's history


HUB_CACHE = Repetition(
    causes.HUB_CACHE_MISS,
    job_warnings.HUB_CACHE_MISS,
    "The program missed a file in the `HF_HUB_CACHE` of its `hf://` inputs. The variable is unset.",
    {"own_hub_cache": True},
    # The program may need its inputs in that cache as well.
    lambda reason: reason in (BY_HAND, f"{RETRY}exit") or reason.startswith(RETRY + causes.OWN_ERROR),
)
LOG_FILES = Repetition(
    causes.NEEDS_LOG_FILES,
    job_warnings.NEEDS_LOG_FILES,
    "The program called `fsync` or `seek` on its output, which was a pipe. It gets log files.",
    {"piped_logs": False, "switched_to_log_files": True},
)
PAUSE = Repetition(
    causes.AFTER_PAUSE,
    job_warnings.AFTER_PAUSE,
    f"It failed or hung within {PAUSE_SECONDS:g} seconds of a pause for a snapshot. It is not paused again.",
    {"may_be_paused": False},
)
AFRESH = Repetition(
    causes.STARTS_AFRESH,
    job_warnings.FAILED_RESTORED,
    "A restored job without `--output` failed at its start, without advancing. One attempt starts from the "
    "upload, and the snapshot is kept.",
    {"starts_afresh": True},
    lambda reason: reason == BY_HAND or reason.startswith((RETRY, RELEASED)),
)
REPETITIONS = (HUB_CACHE, LOG_FILES, PAUSE, AFRESH)  # the first that a failure shows applies
_BY_CAUSE = {repetition.cause: repetition for repetition in REPETITIONS}


def pause_can_cause(cause: str, exit_code: int | None) -> bool:
    """Whether the program has failed without being killed. A negative `exit_code` is a signal."""
    code = exit_code or 0
    return cause == HUNG or (cause == "exit" and (128 - code if code < 0 else code) not in KILLED)


def in_force(reasons: Iterable[str]) -> tuple[str, ...]:
    """The causes of the repetitions that apply to a job's next attempt. `reasons` are those of its history."""
    found: list[str] = []
    for reason in reasons:
        found = [cause for cause in found if not _BY_CAUSE[cause].is_ended_by(reason)]
        if reason.startswith(RETRY) and (cause := causes.key_of(reason)) in _BY_CAUSE:
            found.append(cause)
    return tuple(found)


def fields_of(repeated_for: Iterable[str]) -> dict[str, bool]:
    """What these causes override in a claim."""
    return {name: value for cause in repeated_for for name, value in _BY_CAUSE[cause].fields.items()}
