"""The nodes that the API lists for files which a busy node has not reported yet."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from coordination.reads.files.names import NameVersion
from p2p.api.routes.files import names, outputs

NOW = 1_000


@pytest.mark.parametrize(
    ("age_seconds", "others", "reports", "listed"),
    [
        (0, ["n2"], [[], ["n1"], ["n1", "n2"]], ["n1", "n2"]),
        (0, [], [[], ["n1"]], ["n1"]),
        (0, ["n2"], [["n1"]] * 100, ["n1"]),
        (60, ["n2"], [[]], []),
    ],
    ids=["late reports", "one node", "no second copy", "old files"],
)
async def test_listing_waits_briefly_for_the_reports_of_new_files(monkeypatch, age_seconds, others, reports, listed):
    monkeypatch.setattr(outputs, "time", SimpleNamespace(time=lambda: NOW))
    monkeypatch.setattr(outputs, "asyncio", SimpleNamespace(sleep=AsyncMock()))
    node = Mock()
    node.dispatcher.ask = AsyncMock(return_value=({}, {}, set(), set()))  # no owner, lineage, pin or hold
    node.files.settings.copies = 2
    node.files.others.return_value = others
    node.files.leader.holders = AsyncMock(side_effect=[{"root": nodes} for nodes in reports])
    version = NameVersion("model", 1, "root", 1, 1, "model", "", 0, (NOW - age_seconds) * 1000)
    (row,) = await names.shown(node, [version])
    assert row["nodes"] == listed
