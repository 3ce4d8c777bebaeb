"""The response of ``/jobs/{id}/entrance``."""

from __future__ import annotations

from typing_extensions import TypedDict


class Entrance(TypedDict):
    """Where a running job can be entered."""

    job: str
    attempt: int
    node: str
