"""Lets a module's fixture run all the scripts that its selected tests need."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest


@pytest.fixture(scope="module")
def selected(request: pytest.FixtureRequest) -> list[Path]:
    """The `script` parameters of the module's tests that were not deselected."""
    items: list[Any] = [item for item in request.session.items if item.path == request.path]
    return [item.callspec.params["script"] for item in items]
