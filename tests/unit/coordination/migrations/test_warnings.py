"""Finding the warnings in the error texts of earlier releases."""

from __future__ import annotations

from zlib import crc32

import pytest

from coordination.job_warnings import CATALOGUE, UNPARSED_UUID, Trait, has, messages
from coordination.jobs import error_text
from coordination.migrations import warnings as stored
from coordination.queue import commands as c
from coordination.queue.tables.warnings import MOST_OF_GANG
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
        (f"exit code 2; {LINK}{NOT_RETRIED}", "exit code 2", [LINK]),
    ],
)
def test_warnings_are_separated_from_the_cause(error: str | None, cause: str, warnings: list[str]) -> None:
    parts = error_text.split(error or "", stored.of_job(error, completed=False))
    assert (parts.failure or "", messages(parts.warnings)) == (cause, warnings)
    assert [ending["code"] for ending in parts.not_retried] == ["listed_exit_code"] * (NOT_RETRIED in (error or ""))


def test_whole_error_of_a_completed_job_is_warnings() -> None:
    warnings = stored.of_result(f"it used 9 MB; too much; {CHANGED}; {LINK}", completed=True)
    assert [warning["message"] for warning in warnings] == ["it used 9 MB; too much", CHANGED, LINK]
    assert [has(warning, Trait.DROPS_RESULTS) for warning in warnings] == [False, False, True]


@pytest.mark.parametrize(
    ("message", "code", "fields"),
    [
        (f"rank 2 of attempt 3: {LINK}", "some_outputs_dropped", {"rank": 2, "attempt": 3}),
        ("it may be hung: no progress", "may_hang", {}),
        ("attempt 2 did not resume: it wrote 'last.pt'", "not_resumed", {}),
        ("something else", "other", {}),
    ],
)
def test_stored_warning_gets_a_code(message: str, code: str, fields: dict[str, object]) -> None:
    assert stored.of_job(message, completed=True) == [{"code": code, "fields": fields, "message": message}]


def test_prefixes_and_traits_that_old_entries_depend_on_are_unchanged() -> None:
    kinds = list(CATALOGUE.values())
    split_at = kinds[: kinds.index(UNPARSED_UUID) + 1]
    fixed = sorted(
        (kind.prefix, Trait.DROPS_RESULTS in kind.traits, Trait.ABOUT_FILES in kind.traits) for kind in split_at
    )
    assert crc32(repr(fixed).encode()) == 626523588


@pytest.mark.parametrize(("flag", "kept"), [(True, f"rank 0 of attempt 1: {LINK}"), (False, None)])
def test_gang_keeps_the_warning_of_a_member_that_completes_before_the_others(tmp_path, flag, kept) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    queue.submit(new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}'))
    queue.apply(GANG)
    for worker, error in (("w0", LINK), ("w1", None)):
        done = c.AttemptDone("g", 1, worker, True, None, error, 0, True, 1, "exit")
        queue.apply(c.Finish(T0, (done,), gang_warnings=flag))
    assert (queue.column("g", "state"), queue.column("g", "error")) == ("completed", kept)


def test_gang_forgets_earlier_attempts_and_keeps_dropped_results_when_it_has_too_many_warnings() -> None:
    queue, workers = Queue(), [f"w{rank}" for rank in range(100)]
    queue.submit(new_job("g", requires='{"cpus":1.0,"nodes":100}'))

    def report(attempt: int, rank: int, error: str, *, ok: bool = True) -> None:
        done = c.AttemptDone("g", attempt, workers[rank], ok, None, error, int(not ok), True, 1, "exit")
        assert queue.apply(c.Finish(T0, (done,), gang_warnings=True)) == [None]

    claim = c.ClaimGang(T0, 1, tuple(c.Place(worker, None) for worker in workers))
    queue.apply(claim)
    report(1, 0, LINK)
    queue.apply(c.Release(T0, ("g",), "by hand"))
    queue.apply(claim)
    report(2, 0, CHANGED)
    assert queue.column("g", "error") == f"rank 0 of attempt 2: {CHANGED}"
    report(2, 1, f"exit code 1; {INVALID}", ok=False)
    queue.apply(claim)
    for rank in range(100):
        report(3, rank, LINK if rank == 70 else CHANGED)
    warnings = stored.of_job(queue.column("g", "error"), completed=True)
    assert len(warnings) == MOST_OF_GANG + 1
    dropped = [warning["message"] for warning in warnings if has(warning, Trait.DROPS_RESULTS)]
    assert dropped == [f"rank 70 of attempt 3: {LINK}"]
