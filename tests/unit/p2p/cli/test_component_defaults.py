"""Which component of a job gets the default GPU of ``run``."""

from __future__ import annotations

import pytest

from p2p.cli.run import defaults


@pytest.mark.parametrize(("array", "is_component", "gpus"), [(None, True, 1), ("0-3", False, 1), ("0-3", True, None)])
def test_copies_of_the_first_component_leave_the_gpu_to_their_server(monkeypatch, array, is_component, gpus):
    monkeypatch.setattr(defaults, "_wants_gpu", lambda job, client: True)
    job = {"array": array} if array else {}
    default = defaults.resources(job | ({"component": {"name": "a"}} if is_component else {}), None)
    assert (default.fields.get("requires", {}).get("gpus"), "GPU" in default.line) == (gpus, True)
