"""A node replaces its runner as soon as it is idle, which may be during a rolling restart."""

import pytest


@pytest.fixture
def ends_during_restart(fleet):
    def replace_runner(host, op):
        if (host, op) == ("h2", "wait_ready"):
            fleet.work("h2")

    fleet.work("h2", "short")
    fleet.during = replace_runner


@pytest.mark.usefixtures("ends_during_restart")
@pytest.mark.parametrize("reason", [None, "retry: exit"])
def test_job_that_ends_by_itself_does_not_stop_the_restart(fleet, reason):
    fleet.histories["short"] = [{"attempt": 0, "reason": "retry: runner_lost"}, {"attempt": 1, "reason": reason}]
    assert "h2: is back" in fleet("restart")


@pytest.mark.usefixtures("ends_during_restart")
def test_job_that_has_been_deleted_does_not_stop_the_restart(fleet):
    assert "h2: is back" in fleet("restart")


@pytest.mark.usefixtures("ends_during_restart")
def test_job_that_is_lost_with_its_runner_stops_the_restart(fleet):
    fleet.histories["short"] = [{"attempt": 1, "reason": "retry: runner_lost"}]
    assert "its runner was lost, and with it the job short" in fleet("restart", code=1)


def test_job_that_a_new_runner_is_still_stopping_stops_the_restart(fleet):
    def lose_runner(host, op):
        if (host, op) == ("h2", "wait_ready"):
            fleet.work("h2", "saving")

    fleet.work("h2", "saving")
    fleet.during = lose_runner
    assert "its runner was lost, and with it the job saving" in fleet("restart", code=1)
