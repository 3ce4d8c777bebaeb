"""Extracting warnings from a job's error text, including texts that earlier releases stored."""

from __future__ import annotations

import pytest

from coordination.job_warnings import MOST_OF_GANG, drops_results, of_gang, split
from coordination.queue import commands as c
from tests.unit.coordination.drive import T0, Queue, new_job
from tests.unit.coordination.leader.placing.test_gangs import GANG

LINK = "left out of its outputs: 'a' is a link to '/b', which leads out of the folder"
INVALID = "its result was not taken: result.json is not JSON: Expecting value"
CHANGED = "result.json has NaN, which JSON has not: null stands in its place"
NOT_RETRIED = " (exit code 2 is one of no_retry_exit_codes)"


@pytest.mark.parametrize(
    ("error", "cause", "warnings"),
    [
        (None, "", []),
        ("exit code 1: a; b", "exit code 1: a; b", []),
        (f"exit code 1: x\nKeyError: 7; {INVALID}; {LINK}", "exit code 1: x\nKeyError: 7", [INVALID, LINK]),
        ("exit code 1; result.json is not a file", "exit code 1", ["result.json is not a file"]),
        (f"exit code 1: x; {LINK}\nKeyError", f"exit code 1: x; {LINK}\nKeyError", []),
        ("exit code 1: x\nresult.json is missing", "exit code 1: x\nresult.json is missing", []),
        (f"exit code 2; {LINK}{NOT_RETRIED}", f"exit code 2{NOT_RETRIED}", [LINK]),
    ],
)
def test_warnings_are_separated_from_the_cause(error: str | None, cause: str, warnings: list[str]) -> None:
    assert split(error) == (cause, warnings)


def test_whole_error_of_a_completed_job_is_warnings() -> None:
    warnings = split(f"it used 9 MB; too much; {CHANGED}; {LINK}", completed=True).warnings
    assert warnings == ["it used 9 MB; too much", CHANGED, LINK]
    assert [drops_results(warning) for warning in warnings] == [False, False, True]


@pytest.mark.parametrize(("level", "kept"), [(c.LEVEL, f"rank 0 of attempt 1: {LINK}"), (6, None)])
def test_gang_keeps_the_warning_of_a_member_that_completes_before_the_others(tmp_path, level, kept) -> None:
    """An entry that older voters read must have the same effect here as it has there."""
    queue = Queue(str(tmp_path / "state.db"))
    queue.submit(new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}'))
    queue.apply(GANG)
    for worker, error in (("w0", LINK), ("w1", None)):
        done = c.AttemptDone("g", 1, worker, True, None, error, 0, True, 1, "exit")
        queue.apply(c.decode(c.encode(c.Finish(T0, (done,), gang_warnings=True), level)))
    assert (queue.column("g", "state"), queue.column("g", "error")) == ("completed", kept)


def test_gang_forgets_earlier_attempts_and_keeps_dropped_results_when_it_has_too_many_warnings() -> None:
    assert of_gang(f"rank 0 of attempt 1: {LINK}", 2, 0, None) is None
    stored: str | None = f"rank 1 on w1: exit code 1; {INVALID}"
    for rank in range(100):
        stored = of_gang(stored, 2, rank, LINK if rank == 70 else CHANGED)
    warnings = split(stored, completed=True).warnings
    assert len(warnings) == MOST_OF_GANG + 1
    assert [warning for warning in warnings if drops_results(warning)] == [f"rank 70 of attempt 2: {LINK}"]
