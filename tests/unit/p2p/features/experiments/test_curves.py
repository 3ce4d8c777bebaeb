"""The leader collects a job's curves from the nodes that ran its attempts."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.jobs.experiments.result_rows import in_display_order
from coordination.queue import commands as c
from coordination.reads.experiments.curves import ReportedSample
from p2p.api.routes.jobs.stored_logs import COPY_FROM
from p2p.features.experiments.routes import curves
from p2p.worker.reports import progress_log
from tests.unit.p2p.api.boxes import Box, Boxes, boxes


@pytest.fixture
async def led(tmp_path: Path) -> AsyncIterator[Boxes]:
    """`a` leads; jobs ran on `b` and `c`."""
    async with boxes(tmp_path) as made:
        await made.elect(made.a)
        made.a.cluster.ways = {"b": (made.b.address, ()), "c": (made.c.address, ())}
        yield made


async def ran(led: Boxes, workers: str, *, result: object = None) -> str:
    """Creates a job with one attempt on each of these nodes, each continuing from the previous step."""
    spec = {"command": ["true"], "max_attempts": 9, "retry_backoff_seconds": 0}
    job: str = (await led.a.dispatcher.submitter.submit([spec], batch=True, key="", digest=""))["ids"][0]
    (number,) = [
        row["number"] for row in led.queue.reader.jobs(filters={}, limit=100, before=None)[0] if row["id"] == job
    ]
    for attempt, name in enumerate(workers.split(), 1):
        await led.a.dispatcher.propose(c.Claim(led.a.clock.now_ms(), name, (c.Pick(number, None),)))
        box: Box = getattr(led, name)
        folder = box.folder / f"{job}.{attempt}"
        folder.mkdir()
        for step in (2 * attempt - 1, 2 * attempt):
            progress_log.add(folder, 1_000_000 * step, json.dumps({"step": step, "loss": 10 - step}).encode())
        ok = attempt == len(workers.split())
        body = json.dumps(result).encode() if ok and result is not None else None
        end = c.AttemptDone(job, attempt, name, ok, body, None, 0 if ok else 1, True, 1, "exit")
        assert await led.a.dispatcher.results.finish((end,)) == [None]
    return job


async def test_attempts_of_a_job_form_one_line_on_any_node(led: Boxes) -> None:
    job = await ran(led, "b c a", result={"loss": 0, "step": 9})
    for asked in (led.a, led.b):
        told = (await asked.ask("GET", f"/curves?jobs={job}")).body
        assert told["jobs"] == [{"id": job, "name": None, "state": "completed"}]
        assert told["missing"] == []
        loss = told["charts"][0]
        assert (loss["name"], loss["over"]) == ("loss", "step")
        assert loss["lines"] == [{"jobs": [job], "points": [*([n, 10 - n] for n in range(1, 7)), [9, 0]]}]
    single = (await led.a.ask("GET", f"/curves?jobs={job}&name=loss&over=time")).body
    assert [chart["name"] for chart in single["charts"]] == ["loss"]
    (first, _), (second, _), *_ = single["charts"][0]["lines"][0]["points"]
    assert second - first == 1_000  # seconds


@pytest.mark.parametrize(
    ("axis", "copied", "later", "warns"),
    [
        ("step", [5, 10], [5, 10, 15], False),
        ("step", [5, 10], [15, 20], False),
        ("step", [], [5, 10, 15], False),
        ("step", [5, 10], [20, 25], True),
        ("step", [], [20, 25], True),
        ("step", [], [20], True),
        ("step", [5, 10], [], True),
        ("no_step", [5, 10], [15, 20], True),
    ],
)
def test_partial_copy_warns_only_if_drawn_points_may_be_missing(axis, copied, later, warns) -> None:
    def reported(steps, *gaps):
        return progress_log.Reported([ReportedSample(step, {axis: step, "loss": 1}) for step in steps], None, gaps)

    warnings = curves._gaps({"a": {1: reported(copied, "other", COPY_FROM), 2: reported(later)}})
    assert warnings == ["a, attempt 1: other"] + [f"a, attempt 1: {COPY_FROM}"] * warns


async def test_unavailable_attempts_are_listed_as_missing(led: Boxes) -> None:
    job = await ran(led, "b c a")
    await led.b.stop()
    led.a.cluster.ways = {"b": (led.b.address, ())}
    told = (await led.a.ask("GET", f"/curves?jobs={job}")).body
    assert all(", and no copy is stored on another node" in gap["why"] for gap in told["missing"])
    assert [(gap["attempt"], gap["node"], gap["why"].partition(", and")[0]) for gap in told["missing"]] == [
        (1, "b", "the node is unreachable"),
        (2, "c", "the node has gone"),
    ]
    assert told["charts"][0]["lines"][0]["points"] == [[5, 5], [6, 4]]


async def test_several_jobs_and_array_members_are_overlaid(led: Boxes) -> None:
    first, second = await ran(led, "b"), await ran(led, "c")
    told = (await led.a.ask("GET", f"/curves?jobs={first},{second},{first}&name=loss")).body
    assert [line["jobs"] for line in told["charts"][0]["lines"]] == [[first], [second]]
    array = (
        await led.a.dispatcher.submitter.submit([{"command": ["true"], "array": "0-2"}], batch=True, key="", digest="")
    )["ids"][0]
    members = (await led.a.ask("GET", f"/curves?jobs={array}")).body["jobs"]
    assert [member["id"] for member in members] == [f"{array}.{n}" for n in range(3)]


@pytest.mark.parametrize(
    ("query", "status", "words"),
    [
        ("", 422, "is needed"),
        ("?jobs=,", 422, "is needed"),
        ("?jobs=nobody", 404, "there is no job 'nobody'"),
        ("?jobs=a%2F..%2Fb", 404, "there is no job"),
    ],
)
async def test_missing_or_unknown_job_ids_are_rejected(led: Boxes, query: str, status: int, words: str) -> None:
    answer = await led.a.ask("GET", f"/curves{query}")
    assert (answer.status, answer.body["field"]) == (status, "jobs")
    assert words in answer.detail


async def test_too_many_jobs_are_rejected(led: Boxes) -> None:
    array = (
        await led.a.dispatcher.submitter.submit(
            [{"command": ["true"], "array": "0-100"}], batch=True, key="", digest=""
        )
    )["ids"][0]
    answer = await led.a.ask("GET", f"/curves?jobs={array}")
    assert (answer.status, answer.detail) == (422, "are more than 100: name some of them")


async def test_job_id_cannot_traverse_to_another_folder(led: Boxes) -> None:
    (led.a.folder / "secret.1").mkdir()
    assert (await led.a.ask("GET", "/peer/progress/x%2F..%2Fsecret/1")).status == 404
    assert (await led.a.ask("GET", "/peer/progress/..%2Fa%2Fsecret/1")).status == 404


@pytest.mark.parametrize("worker", ["a", "b"])
async def test_repeated_requests_parse_only_new_reports(
    led: Boxes, monkeypatch: pytest.MonkeyPatch, worker: str
) -> None:
    job = await ran(led, worker)
    file = getattr(led, worker).folder / f"{job}.1" / "reports.jsonl"
    file.write_text("".join(f'{{"step": {step}, "loss": 1, "at": {step}}}\n' for step in range(3_010)))
    await led.a.ask("GET", f"/curves?jobs={job}")
    with file.open("a") as lines:
        lines.write('{"step": 9000, "loss": 0, "at": 9000}\n')
    parsed, loads = list[bytes](), json.loads

    def counting(text: Any, **options: Any) -> Any:
        if isinstance(text, bytes) and text.startswith(b'{"step"'):
            parsed.append(text)
        return loads(text, **options)

    monkeypatch.setattr(json, "loads", counting)
    (chart,) = (await led.a.ask("GET", f"/curves?jobs={job}&name=loss")).body["charts"]
    assert (chart["lines"][0]["points"][-1], len(parsed)) == ([9000, 0], 1)
    page = (await led.a.ask("GET", f"/jobs/{job}/reports?after=3007&limit=2")).body
    assert ([row["at"] for row in page["reports"]], page["more"]) == ([3008, 3009], True)
    assert len(parsed) < 20
    assert (await led.a.ask("GET", f"/jobs/{job}/reports?limit=1")).body["reports"][0]["numbers"]["step"] == 0


async def test_numbers_beyond_the_limit_give_a_warning(led: Boxes) -> None:
    wide = {f"m{n}": n for n in range(101)}
    job = await ran(led, "b", result=wide)
    (led.b.folder / f"{job}.1" / "progress.json").write_text(json.dumps(wide))
    assert (await led.a.ask("GET", f"/curves?jobs={job}")).body["warnings"] == [
        f"{job}, {where}: only the first 100 numbers of a report are drawn" for where in ("result.json", "attempt 1")
    ]


async def test_display_order_leaves_the_order_of_charts_and_metrics_unchanged(led: Boxes) -> None:
    job = await ran(led, "a", result={"eval_entropy": 1, "eval_loss": 2})
    for path, field, first in (("curves", "charts", "loss"), ("results", "metrics", "eval_entropy")):
        body = (await led.a.ask("GET", f"/{path}?jobs={job}")).body
        assert (body[field][0]["name"], in_display_order(body, field)[0]["name"]) == (first, "eval_loss")
