"""Trace spans derived from a job's history in the queue."""

from __future__ import annotations

import random
from typing import Any

import pytest

from coordination.jobs.ids import id_time_ms, new_ids
from coordination.reads import trace

JOB, OTHER_JOB = new_ids(999_000, 2, random.Random(7).randbytes)
PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
Row = tuple[float, str, int] | tuple[float, str, int, str]


def record(*rows: Row, job: str = JOB, **more: Any) -> dict[str, Any]:
    story = [
        {"at": row[0], "state": row[1], "attempt": row[2], "worker": "w" if row[2] else None, "reason": (*row, None)[3]}
        for row in rows
    ]
    last = story[-1]
    return {
        "id": job, "kind": "selfplay", "group": "default", "priority": 75, "state": last["state"], "env": {},
        "attempt": last["attempt"], "failed_attempts": 0, "name": None, "worker": last["worker"], "exit_code": None,
        "history": story, **more,
    }  # fmt: skip


def told(told_record: dict[str, Any]) -> list[tuple[str, float, float, str | None]]:
    return [(span.name, span.begin, span.end, span.failed) for span in trace.spans_of(told_record)]


ALL = ((1000.0, "pending", 0), (1001.0, "claimed", 1), (1002.0, "running", 1), (1005.0, "completed", 1))


def test_spans_of_a_job_that_completes_on_its_first_attempt() -> None:
    assert told(record(*ALL)) == [
        ("job selfplay", 999.0, 1005.0, None),
        ("submit", 999.0, 1000.0, None),
        ("queue", 1000.0, 1001.0, None),
        ("attempt 1", 1001.0, 1005.0, None),
        ("start", 1001.0, 1002.0, None),
        ("run", 1002.0, 1005.0, None),
    ]


@pytest.mark.parametrize(
    ("rows", "spans"),
    [
        ([(1000.0, "waiting", 0), (1009.0, "cancelled", 0, "a dep. failed")], [("waiting", 1000.0, 1009.0, None)]),
        ([(1000.0, "cancelled", 0, "a dependency failed")], []),
        (
            [*ALL[:2], (1003.0, "pending", 1, "released: stuck"), (1004.0, "cancelled", 1, "operator")],
            [
                ("queue", 1000.0, 1001.0, None),
                ("attempt 1", 1001.0, 1003.0, None),
                ("start", 1001.0, 1003.0, None),
                ("queue", 1003.0, 1004.0, None),
            ],
        ),
        (
            [*ALL[:3], (1004.0, "waiting", 1, "retry: timeout"), (1005.0, "pending", 1), (1006.0, "claimed", 2),
             (1007.0, "failed", 2, "lease")],
            [
                ("queue", 1000.0, 1001.0, None),
                ("attempt 1", 1001.0, 1004.0, "timeout"),
                ("start", 1001.0, 1002.0, None),
                ("run", 1002.0, 1004.0, "timeout"),
                ("waiting", 1004.0, 1005.0, None),
                ("queue", 1005.0, 1006.0, None),
                ("attempt 2", 1006.0, 1007.0, "lease"),
                ("start", 1006.0, 1007.0, None),
            ],
        ),
    ],
    ids=["cancelled while waiting", "cancelled on submission", "released and cancelled", "retried and failed"],
)  # fmt: skip
def test_spans_of_cancelled_released_and_retried_jobs(rows: list[Row], spans: list[Any]) -> None:
    ended = record(*rows)
    assert told(ended)[2:] == spans
    assert trace.spans_of(ended)[0].failed == ("lease" if ended["state"] == "failed" else None)


def test_manual_retry_gets_new_spans_in_the_same_trace() -> None:
    first = record(*ALL[:3], (1005.0, "failed", 1, "exit"))
    again = record(
        *ALL[:3],
        (1005.0, "failed", 1, "exit"),
        (2000.0, "pending", 1, "retried by hand"),
        (2001.0, "claimed", 2),
        (2002.0, "running", 2),
        (2003.0, "completed", 2),
    )
    assert [name for name, *_ in told(again)] == ["job selfplay", "queue", "attempt 2", "start", "run"]
    spans, other = trace.spans_of(first), trace.spans_of(again)
    assert other[0].begin == 2000.0
    assert not {span.id for span in spans} & {span.id for span in other}


def test_span_ids_are_deterministic_and_unique() -> None:
    spans = trace.spans_of(record(*ALL))
    assert spans == trace.spans_of(record(*ALL))
    assert len({span.id for span in spans}) == len(spans)
    assert all(len(span.id) == 16 and int(span.id, 16) for span in spans)
    other = trace.spans_of(record(*ALL, job=OTHER_JOB))
    assert not {span.id for span in spans} & {span.id for span in other}
    assert trace.for_process(JOB, 1, {}) == f"00-{trace.context_of(JOB, {}).trace}-{spans[-1].id}-01"


def test_array_member_span_starts_when_the_member_is_created() -> None:
    spans = trace.spans_of(record(*ALL, job=f"{JOB}.3"))
    assert [span.name for span in spans] == ["job selfplay", "queue", "attempt 1", "start", "run"]
    assert spans[0].begin == 1000.0


def test_no_spans_are_invented_for_truncated_history() -> None:
    rows = [*ALL[:3], (1004.0, "pending", 1, "released: x"), (9000.0, "claimed", 95), (9002.0, "completed", 95)]
    names = [name for name, *_ in told(record(*rows))]
    assert names == ["job selfplay", "submit", "queue", "attempt 1", "start", "run", "attempt 95", "start"]


@pytest.mark.parametrize("rows", [ALL[:1], ALL[:3]])
def test_unfinished_job_has_no_spans(rows: tuple[Row, ...]) -> None:
    assert trace.spans_of(record(*rows)) == []


@pytest.mark.parametrize(
    ("text", "sampled"),
    [
        (PARENT, True),
        (f"  {PARENT} ", True),
        (PARENT[:-2] + "00", False),
        (PARENT[:-2] + "03", True),
        ("cc" + PARENT[2:] + "-what-comes-later", True),
        (PARENT + "-more", None),
        ("ff" + PARENT[2:], None),
        (PARENT.upper(), None),
        (PARENT.replace("0af7651916cd43dd8448eb211c80319c", "0" * 32), None),
        (PARENT.replace("b7ad6b7169203331", "0" * 16), None),
        (PARENT[:-1], None),
        ("", None),
        ("00-é", None),
    ],
)
def test_traceparent(text: str, sampled: bool | None) -> None:
    found = trace.parse_traceparent(text)
    if sampled is None:
        assert found is None
        assert trace.context_of(JOB, {"TRACEPARENT": text}) == trace.context_of(JOB, {})
    else:
        assert found == trace.TraceContext("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331", sampled)
        assert trace.for_process(JOB, 1, {"TRACEPARENT": text}).endswith("-01" if sampled else "-00")
        assert trace.spans_of(record(*ALL, env={"TRACEPARENT": text}))[0].parent == "b7ad6b7169203331"


@pytest.mark.parametrize("ms", [0, 1_700_000_000_123])
def test_id_encodes_its_creation_time(ms: int) -> None:
    assert id_time_ms(new_ids(ms, 1)[0]) == ms


@pytest.mark.parametrize("id", ["x", f"{JOB}.1", "u" * 21, "é" * 21, ""])
def test_other_ids_have_no_creation_time(id: str) -> None:
    assert id_time_ms(id) is None
