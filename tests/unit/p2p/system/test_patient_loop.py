"""Long timers are coalesced, and all others are exact."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from p2p.system.patient_loop import PatientLoop


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Iterator[PatientLoop]:
    made = PatientLoop()
    monkeypatch.setattr(made, "time", lambda: 1000.03)
    yield made
    made.close()


@pytest.mark.parametrize(
    ("delay", "rings"), [(0, 1000.03), (0.2, 1000.23), (1.0, 1001.2), (1.17, 1001.2), (30, 1030.2)]
)
def test_only_long_delays_are_coalesced(loop: PatientLoop, delay: float, rings: float) -> None:
    assert loop.call_later(delay, print).when() == pytest.approx(rings)


def test_call_at_is_exact(loop: PatientLoop) -> None:
    assert loop.call_at(1005.01, print).when() == 1005.01


def test_long_timeouts_are_coalesced(loop: PatientLoop) -> None:
    limit = asyncio.Timeout(None)
    assert loop.call_at(1001.03, limit.expired).when() == pytest.approx(1001.2)
    assert loop.call_at(1000.23, limit.expired).when() == 1000.23
