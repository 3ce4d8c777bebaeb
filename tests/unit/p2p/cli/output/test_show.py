"""The CLI's display of jobs and nodes shows current facts, or states how old they are."""

from __future__ import annotations

from typing import Any

import pytest

from coordination import causes, job_warnings
from coordination.wording import size_of
from p2p.cli.commands import cluster_requests, files
from p2p.cli.jobs.why import node_trouble
from p2p.cli.output import cluster as show
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import queue as show_queue
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table

NOW = 10_000.0


def job(**more: Any) -> dict[str, Any]:
    usual = {
        "id": "j", "state": "running", "kind": "command", "worker": "n1", "attempt": 1, "max_attempts": 3,
        "created_at": NOW - 900, "claimed_at": NOW - 601, "started_at": NOW - 600, "finished_at": None,
    }  # fmt: skip
    return usual | more


def test_status_starts_with_the_most_severe_alerts() -> None:
    alerts = [
        {"alert": "a", "severity": severity, "message": f"{severity} {since}", "since": since}
        for severity, since in (("info", 9), ("warning", 1), ("critical", 2), ("critical", 5), ("warning", 7))
    ]
    queue = dict.fromkeys(("in_progress", "pending", "waiting", "completed_hour", "failed_hour"), 0)
    data = {"nodes": [], "leader": "n1", "term": 1, "cluster": "c", "asked": "n1", "cut_off": None, "not_ready": None}
    lines = show.status({**data, "queue": queue, "alerts": alerts})
    told = [
        "critical: critical 5",
        "critical: critical 2",
        "warning: warning 7",
        "and 2 more alerts: p2pctl cluster alerts",
        "",
    ]
    assert lines[:5] == told
    assert not isinstance(show.status({**data, "queue": queue, "alerts": []})[0], str), "nothing is wrong"


@pytest.mark.parametrize(
    ("record", "time"),
    [
        (job(), "10 min"),
        (job(state="completed", finished_at=NOW - 570), "30 s"),
        (job(state="waiting", worker=None, error="exit code 1"), "-"),
        (job(state="pending", worker=None), "-"),
        (job(state="claimed", started_at=None), "-"),
        (job(state="cancelled", finished_at=NOW - 300), "5 min"),
        (job(state="cancelled", worker=None, finished_at=NOW), "-"),
    ],
    ids=["running", "over", "between attempts", "released", "claimed", "cancelled", "cancelled between attempts"],
)
def test_run_time_is_shown_only_for_jobs_that_are_running_or_finished_running(
    record: dict[str, Any], time: str
) -> None:
    table = show_jobs.table([record], NOW)
    assert table.rows[0][table.head.index("TIME")] == time
    assert any("took:" in str(line) or "runs for:" in str(line) for line in show_jobs.job(record, NOW)) == (time != "-")


def test_retried_job_shows_its_previous_error() -> None:
    record = job(state="waiting", worker=None, failure="exit code 9: boom", why_pending="retry: exit; due in 3 s")
    assert show_jobs.why(record, NOW) == "retry: exit; due in 3 s; before: exit code 9: boom"
    assert show_jobs.short_why(record) == "exit code 9: boom"
    assert "  last error:  exit code 9: boom" in show_jobs.job(record, NOW)


def test_job_list_shows_the_last_line_of_a_traceback() -> None:
    error = 'exit code 1: Traceback (most recent call last):\n  File "a.py", line 3\nValueError: the board is full\n'
    assert show_jobs.short_why(job(state="failed", failure=error)) == "ValueError: the board is full"


@pytest.mark.parametrize(
    ("member", "words"),
    [
        ({"state": "alive", "last_seen_age": 70.0}, ""),
        ({"state": "dead", "last_seen_age": 300.0}, "dead for 5 min"),
        ({"state": "dead", "last_seen_age": None}, "dead"),
        ({"state": "suspect", "last_seen_age": 3.0}, "suspect, heard 3.0 s ago"),
        ({}, ""),
    ],
)
def test_unreachable_node_is_shown_with_the_duration(member: dict[str, Any], words: str) -> None:
    assert show.gone_for(member) == words


def test_running_job_shows_that_its_node_is_dead() -> None:
    class Here:
        def get(self, path: str) -> dict[str, Any]:
            return {"nodes": {"n1": {"state": "dead", "last_seen_age": 300.0}, "n2": {"state": "alive"}}}

    assert node_trouble(Here(), job()).startswith("n1 has been dead for 5 min: ")  # type: ignore[arg-type]
    assert node_trouble(Here(), job(worker="n2")) == ""  # type: ignore[arg-type]


def test_unseen_learner_is_not_shown_as_a_voter() -> None:
    own_status = {"node_id": "n1", "term": 1, "voters": ["n2"], "learners": ["n3"]}
    told = cluster_requests.status(lambda path: {"alerts": []}, own_status)
    assert {row["node"]: row["role"] for row in told["nodes"]} == {"n2": "voter", "n3": "learner"}


@pytest.mark.parametrize(
    ("missing", "said"),
    [
        (None, ""),
        ([], ""),
        (["n3"], ""),
        (["n2", "n3"], "it reaches 1 of 3 voters, and needs 2: cannot reach n2 and n3"),
    ],
)
def test_a_voter_is_cut_off_when_it_reaches_less_than_a_majority(missing: list[str] | None, said: str) -> None:
    assert cluster_requests.cut_off({"voters": ["n1", "n2", "n3"], "unreached_voters": missing}) == said


def test_a_node_that_does_not_vote_is_not_called_cut_off() -> None:
    assert cluster_requests.cut_off({"voters": [], "unreached_voters": None}) == ""


def test_status_reports_missing_queue_data() -> None:
    told: dict[str, Any] = {"nodes": [], "leader": None, "term": 3, "cluster": "c", "asked": "n4", "not_ready": None}
    told["cut_off"] = None
    told |= {"queue": None, "alerts": []}
    assert show.status(told)[-1] == "queue: no data on this node"


def test_array_is_one_row_with_progress_even_in_a_narrow_terminal() -> None:
    counts = {"completed": 312, "failed": 1, "running": 1, "pending": 0, "waiting": 0, "claimed": 0, "cancelled": 0}
    array = {"id": "a" * 21, "state": "running", "kind": "training", "count": 900, "to_come": 586, "counts": counts,
             "name": "a sweep of many seeds", "created_at": NOW - 60, "seconds_left": 7_200.0}  # fmt: skip
    table = show_jobs.table([array, job(how_far={"says": "step 1635 of 4000", "seconds_left": 720.0})], NOW)
    assert table.rows[0][-1] == "[==x.....] 312 of 900 done, 1 failed, 1 running, 2 h left"
    assert table.rows[1][-1] == "step 1635 of 4000, 12 min left"
    lines = terminal.aligned(table, room=80)
    assert "312 of 900 done" in lines[1]
    assert "step 1635 of 4000, 12 min left" in lines[2]
    assert max(map(len, lines)) <= 80


def test_80_columns_keep_the_gpus_and_the_last_line_of_a_traceback() -> None:
    gpus = [{"model": "NVIDIA A100-SXM4-80GB", "memory_mb": 81920}] * 8
    has = {"cpus": 128, "memory_mb": 2_000_000, "disk_mb": 9_000_000, "gpus": gpus, "labels": {"zone": "eu-west"}}
    names = ("gpu-box-eu-west-10a", "gpu-box-eu-west-2a")
    node = {"role": "follower", "state": "alive", "running_jobs": 8, "resources": has, "address": "10.20.30.40:8770"}
    (table,) = show_queue.nodes({"nodes": dict.fromkeys(names, node)})
    assert isinstance(table, Table)
    lines = terminal.aligned(table, room=80)
    assert [line.split()[0] for line in lines[1:]] == [names[1], names[0]]
    assert "8x A100-SXM4-80GB (80G)" in lines[1]
    assert "10.20.30.40" not in lines[1]

    error = "exit code 1: Traceback (most recent call last):\n  File\nValueError: the board is full at move 17\n"
    failed = {"id": f"{'a' * 21}.900", "kind": "training", "worker": names[0], "failed_at": NOW - 200, "exit_code": 1}
    (table,) = show_queue.failures({"jobs": [{**failed, "error": f"{error}; a warning", "failure": error}]}, NOW)
    assert isinstance(table, Table)
    assert "ValueError: the board is full at move 17" in terminal.aligned(table, room=80)[1]

    members = [{**failed, "id": f"sweep.{n}", "error": error if n else "out of memory"} for n in range(4)]
    (table,) = show_queue.failures({"jobs": [{**failed, "error": error}, *members]}, NOW)
    assert isinstance(table, Table)
    assert [row[0] for row in table.rows] == [failed["id"], "sweep.0", "sweep.1 and 2 more"]


SNAPSHOT = {"attempt": 1, "at": NOW - 12, "final": False, "size": 3 << 20, "files": 2, "members": []}


def details(record: dict[str, Any]) -> dict[str, str]:
    lines = [line.partition(":") for line in show_jobs.job(record, NOW) if isinstance(line, str)]
    return {name.strip(): value.strip() for name, _, value in lines}


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ({"snapshot": SNAPSHOT}, f"12 s ago, 2 files, {size_of(3 << 20)}: p2pctl fetch j"),
        (
            {"snapshot": {**SNAPSHOT, "final": True}, "attempt": 2},
            f"12 s ago, 2 files, {size_of(3 << 20)}, at the end of attempt 1: p2pctl fetch j",
        ),
        ({"snapshot": None}, "none yet"),
        ({"snapshot": None, "output_paths": []}, None),
        ({"snapshot": None, "state": "pending", "attempt": 0}, None),
        ({"snapshot": None, "state": "failed"}, "none"),
        ({"snapshot": SNAPSHOT, "state": "completed"}, None),
        ({}, None),
    ],
)
def test_job_shows_the_age_and_size_of_its_snapshot(more: dict[str, Any], expected: str | None) -> None:
    assert details(job(**{"output_paths": ["out"], **more})).get("snapshot") == expected


def test_job_shows_the_snapshots_of_earlier_attempts() -> None:
    kept = job(id="j", earlier_snapshots=[{"attempt": 1, "files": 2, "size": 9}])
    assert details(kept)["earlier"] == "2 files, 9 B, last snapshot of attempt 1: p2pctl fetch --attempt 1 j"
    dropped = job(dropped_snapshots=[{"attempt": attempt, "reason": "of a limit"} for attempt in (3, 2)])
    assert details(dropped)["earlier"] == "the last snapshot of attempt 2, 3 was dropped, because of a limit"


def test_job_shows_its_declared_outputs() -> None:
    assert details(job(output_paths=["out", "my logs"]))["outputs"] == "out 'my logs'"


def test_progress_does_not_hide_a_warning_in_the_job_list() -> None:
    record = job(how_far={"says": "step 1 of 9"}, warning_details=[job_warnings.OTHER("the disk is full")])
    assert show_jobs.details(record) == "warning: the disk is full; step 1 of 9"


def test_job_shows_that_an_interrupted_attempt_does_not_count() -> None:
    record = job(number=1, attempt=2, max_attempts=3, failed_attempts=0)
    assert details(record)["attempt"] == "2 (0 of 3 allowed failures used)"
    assert details({**record, "failed_attempts": 1})["attempt"] == "2 of 3"


@pytest.mark.parametrize("rows", [[], [{"kind": "outputs", "id": "j", "message": "lost"}]])
def test_files_missing_fails_while_the_list_is_incomplete(rows: list[dict[str, str]]) -> None:
    assert files.missing_answer({"missing": rows, "complete": False}).code == 1
    assert files.missing_answer({"missing": rows, "complete": True}).code == 0


def test_running_runs_do_not_fill_the_bar() -> None:
    assert show_jobs.details(job(count=2, counts={"running": 2})) == "[........] 0 of 2 done, 2 running"


def test_running_array_points_to_its_runs() -> None:
    assert show_jobs.next_step(job(count=2, counts={"running": 2})).endswith("p2pctl jobs --array j")


@pytest.mark.parametrize(
    "record",
    [
        job(how_far={"says": "step 1 of 2", "seconds_left": 46}),
        job(count=2, to_come=0, counts={"running": 2}, seconds_left=46),
    ],
)
@pytest.mark.parametrize("trouble", ["", "n1 is dead"])
def test_time_left_is_hidden_while_the_node_is_silent(record: dict[str, Any], trouble: str) -> None:
    rows = show_jobs.table([record], NOW, troubles={"j": trouble}).rows
    for screen in (rows, show_jobs.job(record, NOW, trouble), show_jobs.why(record, NOW, trouble)):
        assert ("46 s left" in str(screen)) == (not trouble)


def test_array_names_its_runs_on_a_dead_node() -> None:
    class Here:
        def get(self, path: str) -> dict[str, Any]:
            runs = [job(id=f"a.{index}", worker=node) for index, node in enumerate(["n1", "n2", "n1"])]
            return {"nodes": {"n1": {"state": "dead"}, "n2": {"state": "alive"}}, "jobs": runs}

    trouble = node_trouble(Here(), job(id="a", counts={"running": 3}))
    assert trouble == "n1 is dead: unless it returns soon, runs 0, 2 are requeued"


def test_recovered_job_attributes_its_error_to_the_attempt_that_had_it() -> None:
    reasons = {1: "retry: lease_lapsed", 2: "released: preempted"}
    history = [{"at": NOW, "state": "pending", "attempt": n, "worker": "n2", "reason": reasons[n]} for n in reasons]
    record = job(attempt=3, failure="worker n2 stopped renewing its lease", history=history)
    for text in (show_jobs.why(record, NOW), str(show_jobs.job(record, NOW))):
        assert "in attempt 1, its node n2 stopped responding" in text and "last error" not in text


@pytest.mark.parametrize(("reason", "words"), [("operator", "by a user"), ("operator error", "operator error")])
def test_cancellation_without_a_reason_is_explained(reason: str, words: str) -> None:
    record = job(state="cancelled", reason=reason)
    assert show_jobs.details(record) == show_jobs.why(record, NOW) == causes.in_words(reason) == words
    assert causes.in_words(causes.RELEASED + reason).endswith(words)


@pytest.mark.parametrize("trouble", ["", "n1 is dead"])
def test_progress_is_shown_with_the_time_left_unless_the_node_is_down(trouble: str) -> None:
    record = job(how_far={"share": 0.5, "says": "step 40 of 80", "seconds_left": 720})
    table = show_jobs.table([record], NOW, troubles={record["id"]: trouble} if trouble else {})
    for text in (show_jobs.why(record, NOW, trouble), str(show_jobs.job(record, NOW, trouble)), str(table)):
        assert "step 40 of 80" in text and trouble in text
        assert ("12 min left" in text) == (not trouble)


@pytest.mark.parametrize(
    ("record", "title"),
    [
        (job(kind="selfplay", params={"size": 9, "fast": True}), "selfplay size=9 fast=true"),
        (job(kind="training", recurring=True), "training"),
        (job(kind="training"), "-"),
        (job(params={"lr": 0.1}), "-"),
    ],
)
def test_job_of_a_kind_is_named_by_its_params_only_on_a_terminal(
    record: dict[str, Any], title: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def name(*, on_terminal: bool) -> str:
        monkeypatch.setattr(show_jobs, "is_terminal", lambda _: on_terminal)
        table = show_jobs.table([record], NOW)
        return table.rows[0][table.head.index("NAME")]

    assert (name(on_terminal=True), name(on_terminal=False)) == (title, "-")
