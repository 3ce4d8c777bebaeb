"""The table of `p2pctl jobs schedules list`."""

import pytest

from p2p.cli.output.queue import schedules


@pytest.mark.parametrize(
    ("job", "state", "shown"), [("j1", "failed", "failed"), ("j1", None, "deleted"), (None, None, "-")]
)
def test_state_of_the_last_job_is_shown(job, state, shown):
    row = {"name": "a", "schedule": {"cron": "0 3 * * *", "job": {}}, "next_due_at": None, "runs": 1, "origin": "api"}
    (table,) = schedules({"schedules": [row | {"note": None, "last_job": job, "last_state": state}]})
    assert table.rows[0][table.head.index("STATE")] == shown
