"""Divides the seeds of a random test between its own tier and a campaign."""

from __future__ import annotations

import pytest


def seeds(count: int, *, in_campaign: int) -> pytest.MarkDecorator:
    """Parametrizes `seed`: `count` seeds run on every change, and `in_campaign` more in the part ``simulation``."""
    campaign = pytest.mark.campaign("simulation")
    more = (pytest.param(seed, marks=campaign) for seed in range(count, count + in_campaign))
    return pytest.mark.parametrize("seed", [*range(count), *more])
