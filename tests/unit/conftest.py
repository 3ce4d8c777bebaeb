"""Property tests use the same few examples in every run of `scripts/test`, and many in the scale campaign. Only
``--all`` draws new ones each time, so that the run that gates a change cannot fail by chance."""

from __future__ import annotations

import pytest
from hypothesis import settings

from tests.tools.campaigns import changed_since, watching


def pytest_configure(config: pytest.Config) -> None:
    asked = config.option
    many = asked.all_campaigns or (asked.changed and "scale" in watching(changed_since(asked.changed)))
    settings.register_profile("few", derandomize=True, max_examples=15, stateful_step_count=30)
    same = not asked.all_campaigns
    settings.register_profile("many", derandomize=same, max_examples=300, stateful_step_count=60)
    settings.load_profile("many" if many else "few")
