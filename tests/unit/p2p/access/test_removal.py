"""Who is recorded as having removed a node."""

from __future__ import annotations

from unittest.mock import AsyncMock, MagicMock

import pytest

from coordination.access.callers import CALLER, Caller, Role
from p2p.access.removal import Removals


@pytest.mark.parametrize(("by", "written"), [(None, ["dev"]), ("ada", [])])
async def test_request_names_its_user_if_the_leader_locked_the_node_out_first(
    by: str | None, written: list[str]
) -> None:
    access = AsyncMock()
    access.stored.return_value = {"n3": {"locked": True, "by": by}}
    previous = CALLER.set(Caller(name="dev", role=Role.ADMIN, via="cluster", address="127.0.0.1"))
    try:
        await Removals(access, MagicMock(), MagicMock())._lock_out("n3")
    finally:
        CALLER.reset(previous)
    assert [call.args[0].body["by"] for call in access.change.await_args_list] == written
