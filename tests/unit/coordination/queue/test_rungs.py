"""Early stopping in the queue: who passes a rung, and that a decision is made only once."""

from __future__ import annotations

import pytest

from coordination.causes import STOPPED_EARLY
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from tests.unit.coordination.drive import Queue, new_job


class Sweep(Queue):
    """A queue with the arrays ``a`` and ``b``, whose members are all claimed."""

    def __init__(self, path=":memory:", size=9):
        super().__init__(path)
        self.submit(new_job("a", array=f"1-{size}"), new_job("b", array="1-2"))
        self.claim(*(f"a.{n}" for n in range(1, size + 1)), "b.1", "b.2")

    def stops(self, id, values, *, attempt=1, highest=False):
        """Report values by rung, and return whether the job must stop."""
        rungs = tuple(c.Rung(*pair) for pair in values.items())
        return self.apply(c.ReachRungs(self.now, rungs, id, attempt, "val", highest, 3))

    def finish_stopped(self, id, attempt=1):
        return self.finish(id, attempt=attempt, cause=STOPPED_EARLY, exit_code=None)


@pytest.fixture
def sweep():
    return Sweep()


@pytest.mark.parametrize(
    ("values", "highest", "stopped"),
    [
        pytest.param([5.0, 6.0, 4.0, 4.5], False, [2, 4], id="only the best of fewer than six passes"),
        pytest.param([5.0, 6.0, 4.0, 4.5], True, [3, 4], id="highest"),
        pytest.param([1.0, 3.0, 4.0, 5.0, 6.0, 2.0, 2.5], False, [2, 3, 4, 5, 7], id="the best two of six pass"),
        pytest.param([5.0, 5.0, 5.0], False, [], id="ties pass"),
        pytest.param([None, 9.0, None], False, [1, 3], id="NaN loses"),
        pytest.param([None, None, None, None, 1.0, 2.0], False, [1, 2, 3, 4], id="NaN counts as a worse run"),
    ],
)
def test_member_passes_a_rung_if_it_is_in_the_best_third_so_far(sweep, values, highest, stopped):
    assert [n for n, value in enumerate(values, 1) if sweep.stops(f"a.{n}", {2: value}, highest=highest)] == stopped


def test_member_is_compared_only_within_its_array_and_rung(sweep):
    sweep.stops("a.1", {2: 9.0, 6: 1.0})
    assert not sweep.stops("b.1", {2: 20.0})
    assert not sweep.stops("a.2", {2: 8.0})


def test_stopped_member_completes_with_the_rung_its_value_and_the_cutoff(sweep):
    sweep.stops("a.1", {2: 0.9, 6: 0.500001})
    assert sweep.stops("a.2", {2: 0.8, 6: 0.500002, 18: 0.1})
    sweep.finish_stopped("a.2")
    reason = "stopped early at report 6 of val: 0.500002 missed the cutoff 0.500001 (the lowest 1 of 2 runs)"
    assert [sweep.column("a.2", name) for name in ("state", "reason", "failures")] == ["completed", reason, 0]
    assert not sweep.stops("a.3", {18: 0.4}), "a value after the decision must not count"


def test_member_that_finished_before_the_signal_is_not_marked_as_stopped(sweep):
    assert sweep.stops("a.1", {2: None})
    sweep.finish("a.1")
    assert (sweep.column("a.1", "state"), sweep.column("a.1", "reason")) == ("completed", None)


def test_repeated_report_changes_nothing(sweep):
    sweep.stops("a.1", {2: 5.0})
    sweep.stops("a.2", {2: 1.0})
    before = sweep.rows("rungs")
    assert not sweep.stops("a.1", {2: 5.0})
    assert sweep.rows("rungs") == before


def test_later_attempt_neither_counts_twice_nor_escapes_a_decision(sweep):
    sweep.stops("a.1", {2: 1.0})
    sweep.stops("a.2", {2: 2.0})
    before = sweep.rows("rungs")
    for id in ("a.1", "a.2"):
        sweep.finish(id, ok=False)
        sweep.claim(id)
    assert not sweep.stops("a.1", {2: 7.0}, attempt=2)
    assert sweep.stops("a.2", {}, attempt=2)
    assert sweep.stops("a.2", {2: 0.1}, attempt=2)
    assert not sweep.stops("a.1", {6: 0.1}, attempt=1)
    assert sweep.rows("rungs") == before


def test_stopped_member_that_runs_again_for_lost_files_reaches_its_rung_again(sweep):
    sweep.stops("a.1", {2: None})
    sweep.finish_stopped("a.1")
    sweep.apply(c.Retry(sweep.now, "a.1", rerun=True))
    sweep.claim("a.1")
    assert not sweep.stops("a.1", {}, attempt=2)


def test_decisions_survive_a_restart_and_are_pruned_with_their_jobs(tmp_path):
    sweep = Sweep(str(tmp_path / "state.db"))
    sweep.stops("a.1", {2: 1.0})
    sweep.stops("a.2", {2: 2.0})
    sweep.state.close()
    sweep.state = QueueState(str(tmp_path / "state.db"))
    assert sweep.stops("a.2", {})
    assert sweep.stops("a.3", {2: 3.0})
    sweep.cancel("a")
    sweep.prune()
    assert sweep.rows("rungs") == []
    sweep.state.close()
