"""The reference lists the variables that a job gets."""

from __future__ import annotations

import re

from p2p.reference.jobs import VARIABLES
from tests.support.nodes import ROOT


def test_every_variable_of_a_start_spec_is_listed() -> None:
    source = (ROOT / "p2p/worker/launch/start_specs.py").read_text(encoding="utf-8")
    assigned = set(re.findall(r'"([A-Z][A-Z0-9]*_[A-Z_]+)"(?::|\] =)', source))
    assert len(assigned) > 20
    assert not assigned - set(" ".join(VARIABLES).split())
