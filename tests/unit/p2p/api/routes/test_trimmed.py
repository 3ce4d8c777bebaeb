"""The requests that free the space of what `keep` has deleted."""

from __future__ import annotations

from functools import partial
from unittest.mock import AsyncMock, call

import pytest

from coordination.queue.versions.keeping import Trimmed
from p2p.api.routes.files import trimmed
from p2p.system.tasks import spawn


@pytest.mark.parametrize(("is_complete", "requests"), [(True, 1), (False, trimmed.MOST_TRIES)])
async def test_deletions_share_a_request_that_is_repeated_while_a_node_has_not_finished(
    monkeypatch, is_complete, requests
):
    monkeypatch.setattr(trimmed, "PAUSE_SECONDS", 0)
    free, tasks = AsyncMock(return_value=is_complete), set()
    files = trimmed.TrimmedFiles(free, partial(spawn, tasks))
    for _ in range(2):
        files.add(Trimmed(2, {"a": 1}, ["one"]))
        files.add(Trimmed(2, {"b": 3}, ["two"]))
        await tasks.pop()
    assert free.await_args_list == 2 * requests * [call({"a": 1, "b": 3}, {"one", "two"})]
