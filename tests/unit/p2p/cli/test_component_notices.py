"""What ``--wait`` says about the components after the first."""

from __future__ import annotations

import pytest

from p2p.cli import follow
from p2p.cli.output import components


def test_component_that_has_completed_before_its_job_is_named_once(monkeypatch):
    """Such as a server that has put itself into the background, which explains why its clients fail."""
    monkeypatch.setattr(follow, "WAIT_NOTICE_SECONDS", 0.0)
    said = []
    notice = follow.WaitNotice(said.append)
    for counts in ({"completed": 1, "running": 1}, {"completed": 2}, {"completed": 2}):
        row = {"name": "db", "id": "b", "counts": counts, "nodes": ["n1"], "warnings": []}
        notice.update({"id": "a", "state": "running", "components": [{}, row]})
    assert said == ["db: 2 completed (n1)"]


@pytest.mark.parametrize(
    ("ports", "counts", "times"),
    [([8000], {"completed": 2}, 1), ([8000], {"completed": 1, "pending": 1}, 0), ([], {"completed": 2}, 0)],
)
def test_run_and_why_say_that_only_a_server_is_left(monkeypatch, ports, counts, times):
    monkeypatch.setattr(follow, "WAIT_NOTICE_SECONDS", 0.0)
    server = {"name": "model", "id": "a", "counts": {"running": 1}, "nodes": [], "warnings": []}
    rows = [server, server | {"name": "askers", "id": "b", "counts": counts}]
    record = {"id": "a", "number": 4, "state": "running", "components": rows}
    record["component"] = {"name": "model", "ports": ports}
    said = []
    notice = follow.WaitNotice(said.append)
    notice.update(record)
    notice.update(record)
    for lines in (said, components.lines(record)):
        assert sum("only model is left" in line and "put askers first" in line for line in lines) == times
