"""Fake hosts for fleet commands, without SSH or nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.p2p.deploy.fake_fleet import FakeFleet


@pytest.fixture
def bare(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeFleet:
    """Three empty hosts."""
    return FakeFleet(tmp_path, monkeypatch)


@pytest.fixture
def fleet(bare: FakeFleet) -> FakeFleet:
    """A running cluster of three hosts."""
    bare("up")
    return bare
