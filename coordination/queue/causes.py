"""Why attempts end, in words for people. The words of the table are the causes that a node reports; `reason` in a job's
record has them as they are, for programs."""

from __future__ import annotations

RETRY = "retry: "  # before the cause, if another attempt follows
CAUSES = {
    "exit": "its process failed",
    "timeout": "it reached its time limit",
    "cuda_oom": "it ran out of GPU memory",
    "memory_limit": "it used more memory than it may",
    "out_of_memory": "its machine ran out of memory",
    "gpu_memory": "its GPU had too little memory free",
    "spawn_failed": "its process could not be started",
    "runner_lost": "the runner that had it is gone",
    "runner_stopped": "the runner that had it was stopped",
    "machine_restarted": "its machine was restarted",
    "lease_lapsed": "its node was silent for too long",
    "lease_lost": "its node was cut off for too long",
    "never_started": "its node took it and did not start it",
    "no_sign_of_life": "it showed no sign of life",
    "preempted": "it made way for more urgent work",
    "drained": "its node was drained",
    "files_missing": "files that it needs could not be had",
    "outputs_not_stored": "its outputs could not be stored",
    "setup_failed": "its setup failed",
}


def in_words(reason: str) -> str:
    """The reason of a change in a job's story, for people. What a person gave as a reason stays as it is."""
    cause, colon, more = reason.removeprefix(RETRY).partition(": ")
    words = CAUSES.get(cause, cause) + colon + more
    return f"{words}, will retry" if reason.startswith(RETRY) else words
