"""A followed sweep says why a run needs another attempt."""

from __future__ import annotations

from coordination.causes import RETRY
from p2p.cli.attempt_notice import RunAttemptNotices


def test_retried_run_gives_its_cause_once() -> None:
    run = {"id": "a.1", "state": "running", "attempt": 2}
    records = {"a.1": run | {"history": [{"attempt": 1, "worker": "n1", "reason": RETRY + "lease_lapsed"}]}}
    lines: list[str] = []
    notices = RunAttemptNotices(lines.append, records.__getitem__)
    notices.update({"id": "a.2", "state": "running", "attempt": 1})
    notices.update(run | {"state": "claimed"})
    notices.update(run)
    assert lines == ["a.1: attempt 1 ended on n1: its node was silent for too long; trying again"]
