"""What a node reports to the leader about its configuration. Fields of later releases are ignored."""

from __future__ import annotations

from pydantic import BaseModel, Field

from config.settings import NodeName
from p2p.monitoring.drift.values import MAX_VALUES, ComparedValue, Outline


class FileState(BaseModel):
    """A node's jobs.yaml on disk."""

    outline: Outline | None = None  # None: it is invalid or missing, or the node has no regular file
    error: str = Field("", max_length=5_000)
    is_missing: bool = False
    edited_ms: int = 0  # when its meaning last changed; 0: not since the node was installed or upgraded


class ConfigurationReport(BaseModel):
    node: NodeName
    code: str  # the report is void once the node runs other code
    file: FileState
    read: Outline  # the file as the node last read it
    can_run_example: bool | None = None  # None if its populator is off
    timeouts: dict[str, float] = Field(max_length=MAX_VALUES)  # seconds, by variable
    settings: dict[str, ComparedValue] = Field(max_length=MAX_VALUES)  # empty on a node without a copy of the queue
