"""The phases of an attempt on its node, and the transitions between them. `LocalJob.enter` makes a transition."""

from enum import StrEnum


class Phase(StrEnum):
    CLAIMED = "claimed"
    PREPARING = "preparing"
    READY = "ready"
    SENT = "sent"
    RECALLED = "recalled"
    RUNNING = "running"
    STOPPING = "stopping"
    ENDED = "ended"
    STORING = "storing"


P = Phase
UNSENT = frozenset({P.CLAIMED, P.PREPARING, P.READY})
STARTED = frozenset({P.RUNNING, P.STOPPING})
FINISHED = frozenset({P.ENDED, P.STORING})
ENDING = FINISHED | {P.RECALLED, P.STOPPING}

# The legal transitions and their meanings. A test generates the table in docs/internals/runner.md from this.
EDGES: dict[tuple[Phase, Phase], str] = {
    (P.CLAIMED, P.PREPARING): "it needs secrets, an image or files",
    (P.CLAIMED, P.SENT): "it needs no preparation, or the restarted node adopted it from the runner",
    (P.CLAIMED, P.ENDED): "it was stopped, or cannot start",
    (P.PREPARING, P.READY): "its preparation succeeded",
    (P.PREPARING, P.ENDED): "it was stopped, or its preparation failed",
    (P.READY, P.SENT): "the worker asked the runner to start it",
    (P.READY, P.ENDED): "it was stopped, or cannot start",
    (P.SENT, P.RUNNING): "the runner reported its start",
    (P.SENT, P.RECALLED): "the worker asked the runner to stop it",
    (P.SENT, P.READY): "the worker reconnected, and the runner does not know it",
    (P.SENT, P.ENDED): "the runner could not start it",
    (P.RECALLED, P.STOPPING): "the runner reported its start",
    (P.RECALLED, P.SENT): "the worker reconnected, so the request to stop may be lost",
    (P.RECALLED, P.ENDED): "the runner did not start it",
    (P.RUNNING, P.STOPPING): "the worker asked the runner to stop it",
    (P.RUNNING, P.ENDED): "it exited, or a new runner has no record of it",
    (P.STOPPING, P.RUNNING): "the worker reconnected, so the request to stop may be lost",
    (P.STOPPING, P.ENDED): "it exited",
    (P.ENDED, P.STORING): "its result must wait until its files or logs are stored",
    (P.ENDED, P.ENDED): "its exit was reported again",
    (P.STORING, P.ENDED): "its files or logs are stored, or its exit was reported again",
}
