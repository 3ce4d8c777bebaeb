"""Attempts whose process has exited, and whose files are still being stored and copied. Pure.

Such a job stays `running` until its outputs are safe, but placement gives its resources to the next job. Workers list
these attempts with their capacity (`p2p.worker.agent.exits`), so a new leader learns of them from the first claim.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from coordination.jobs.records import StoringMember


class Exit(NamedTuple):
    job: str
    attempt: int
    rank: int = 0
    gpus: tuple[str, ...] = ()
    holds_resources: bool = False  # because it may be retried, or too many earlier results wait on its node
    outputs: bytes | None = None  # that its result will probably have (`Outputs.packed`), once its node can serve them

    def shown(self, worker: str) -> StoringMember:
        row = {"attempt": self.attempt, "rank": self.rank, "ok": False}
        outputs = json.loads(self.outputs) | row if self.outputs else None
        return StoringMember(rank=self.rank, worker=worker, holds_resources=self.holds_resources, outputs=outputs)
