"""The states of a job. Clients import this module too, so it needs no pydantic."""

from enum import StrEnum


class JobState(StrEnum):
    """The states of a job. The edges between them are `coordination.queue.state_machine.EDGES`."""

    WAITING = "waiting"
    PENDING = "pending"
    CLAIMED = "claimed"
    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"


IN_PROGRESS = (JobState.CLAIMED, JobState.RUNNING)
NOT_STARTED = (JobState.WAITING, JobState.PENDING)
FINISHED = (JobState.COMPLETED, JobState.FAILED, JobState.CANCELLED)
