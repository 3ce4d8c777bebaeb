"""When a claimed attempt of a component may start, and where the ports that it needs are."""

from __future__ import annotations

from coordination.leader.core import LeaderCore


async def needed_is_down(leader: LeaderCore, job_id: str) -> str:
    """The name of a component that this copy needs and that is not ready, or ""."""
    return ""
