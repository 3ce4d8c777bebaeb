"""What ``--wait`` says about the components after the first."""

from __future__ import annotations

from p2p.cli import follow


def test_component_that_has_completed_before_its_job_is_named_once(monkeypatch):
    """Such as a server that has put itself into the background, which explains why its clients fail."""
    monkeypatch.setattr(follow, "WAIT_NOTICE_SECONDS", 0.0)
    said = []
    notice = follow.WaitNotice(said.append)
    for counts in ({"completed": 1, "running": 1}, {"completed": 2}, {"completed": 2}):
        row = {"name": "db", "id": "b", "counts": counts, "nodes": ["n1"], "warnings": []}
        notice.update({"id": "a", "state": "running", "components": [{}, row]})
    assert said == ["db: 2 completed (n1)"]
