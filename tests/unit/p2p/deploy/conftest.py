"""Fake hosts for fleet commands, without SSH or nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.p2p.deploy.boxes import Boxes


@pytest.fixture
def bare(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Boxes:
    """Three empty hosts."""
    return Boxes(tmp_path, monkeypatch)


@pytest.fixture
def fleet(bare: Boxes) -> Boxes:
    """A running cluster of three hosts."""
    bare("up")
    return bare
