"""Hosts for orders that need neither ssh nor nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.p2p.deploy.boxes import Boxes


@pytest.fixture
def bare(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Boxes:
    """Three hosts with nothing on them."""
    return Boxes(tmp_path, monkeypatch)


@pytest.fixture
def fleet(bare: Boxes) -> Boxes:
    """A cluster of three that is up."""
    bare("up")
    return bare
