"""Rendering and key handling of `top` on synthetic data, across terminal sizes, states and hostile text."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from rich.text import Text

from p2p.cli.output import status_rows
from p2p.cli.output.status_rows import AlertRow, GpuRow
from p2p.cli.top import draw, picture
from p2p.cli.top.fetch import Detail, TopState
from p2p.cli.top.picture import JobRow, NodeRow, NodeUsageSample, Picture
from p2p.cli.top.screen import keys
from p2p.cli.top.view import JOBS, NODES, Action, TopView

NOW = 1_000.0


def node(name: str, **more: Any) -> NodeRow:
    usual: dict[str, Any] = {
        "node": name,
        "state": "alive",
        "role": "follower",
        "jobs": 2,
        "last_seen": 0.4,
        "version": "1.0",
        "gpus": tuple(GpuRow(uuid=f"{name}-{n}", model="NVIDIA H100", memory_mb=80_000) for n in range(4)),
        "sample": NodeUsageSample(
            cpu=50.0, memory_used_mb=64, memory_mb=256, gpus={f"{name}-{n}": (75.0, 20_000) for n in range(4)}
        ),
    }
    return NodeRow(**usual | more)


def job(id: str, **more: Any) -> JobRow:
    usual: dict[str, Any] = {
        "id": id,
        "name": f"train {id}",
        "kind": "training",
        "state": "running",
        "node": "n1",
        "attempt": 1,
        "attempts": 3,
        "seconds": 75.0,
        "progress": 0.5,
        "progress_text": "5/10",
    }
    return JobRow(**usual | more)


def cluster(**more: Any) -> Picture:
    usual: dict[str, Any] = {
        "made": NOW,
        "asked": "n1",
        "cluster": "c0ffee00",
        "leader": "n3",
        "term": 7,
        "voters": ("n1", "n2", "n3"),
        "voters_here": 3,
        "nodes": tuple(node(f"n{n}", role="leader" if n == 3 else "follower") for n in range(1, 6)),
        "nodes_in_all": 5,
        "by_state": {"running": 8, "pending": 12},
        "completed_hour": 120,
        "healthy": True,
        "ends": (0, 3, 9, 4),
        "jobs": tuple(job(f"j{n}") for n in range(8)),
    }
    return Picture(**usual | more)


def shown(
    found: Picture | None = None, view: TopView | None = None, width: int = 120, height: int = 30, **state: Any
) -> list[Text]:
    lines = draw.frame(view or TopView(), TopState(picture=found, **state), width, height, now=NOW + 0.5)
    assert len(lines) == height
    assert {line.cell_len for line in lines} == {width}
    return lines


def text(lines: list[Text]) -> str:
    return "\n".join(line.plain for line in lines)


SIZES = [(width, height) for width in (20, 40, 60, 80, 81, 100, 200) for height in (6, 10, 24, 60)]


@pytest.mark.parametrize(("width", "height"), SIZES)
def test_every_size_is_filled_exactly(width: int, height: int) -> None:
    views = [
        TopView(),
        TopView(focus=JOBS),
        TopView(help=True),
        TopView(looking=("job", "j1")),
        TopView(confirming="j1"),
    ]
    states = [TopState(), TopState(picture=cluster()), TopState(picture=cluster(), trouble="it does not answer")]
    for view in views:
        for state in states:
            lines = draw.frame(view, state, width, height, now=NOW)
            assert len(lines) == height
            assert {line.cell_len for line in lines} == {width}


def test_a_small_terminal_shows_what_matters_most() -> None:
    small = text(shown(cluster(), width=80, height=24))
    for words in (
        "n3 leads term 7",
        "voters 3/3",
        "running 8",
        "pending 12",
        "120 done",
        "healthy",
        "4 H100",
        "50%",
        "75%",
    ):
        assert words in small, words
    assert "train j0" in small
    narrow = text(shown(cluster(), width=60, height=24))
    for words in ("n3 leads term 7", "alive", "50%", "train j0", "1m15s", "q quit"):
        assert words in narrow, words


def test_only_the_focused_pane_is_shown_if_both_do_not_fit() -> None:
    nodes = text(shown(cluster(), TopView(focus=NODES), height=12))
    jobs = text(shown(cluster(), TopView(focus=JOBS), height=12))
    assert ("nodes (5" in nodes, "jobs (8" in nodes) == (True, False)
    assert ("nodes (5" in jobs, "jobs (8" in jobs) == (False, True)


def test_unresponsive_node_leaves_the_last_data_with_its_age() -> None:
    old = draw.frame(TopView(), TopState(picture=cluster(), trouble="no node responds"), 100, 24, now=NOW + 83)
    assert "NO RESPONSE, 1m23s old" in old[0].plain
    assert any("red" in str(span.style) for span in old[0].spans)
    assert "no node responds; showing the last data received" in text(old)
    assert "train j0" in text(old)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"leader": None, "not_ready": "no leader"}, "no leader: requests are rejected (no leader)"),
        ({"leader": None, "voters_here": 1}, "no leader: requests are rejected (n1 reaches 1 of 3 voters)"),
        ({"healthy": False, "message": "9 of 10 failed"}, "unhealthy: 9 of 10 failed"),
        ({"stale": True, "age": 45.0}, "the queue is shown from a copy made 45 s ago"),
        ({"not_ready": "draining"}, "n1 is not ready: draining"),
        (
            {"alerts": (AlertRow(node="n4", name="b", severity="critical", message="worse"),
                        AlertRow(node="n2", name="a", severity="warning", message="w"))},
            "n4: b: worse (+1)",
        ),
    ],
)  # fmt: skip
def test_cluster_problem_is_shown_below_the_figures(changes: dict[str, Any], words: str) -> None:
    assert words in shown(cluster(**changes))[3].plain


def test_node_problem_is_shown_in_its_row() -> None:
    found = cluster(
        nodes=(
            node("dead", state="dead"),
            node("drains", mark="draining"),
            node("driver", gpu_error="NVML: Driver Not Loaded"),
            node("sick", gpus=(GpuRow(uuid="g", model="A100", memory_mb=1, healthy=False),), alerts=2),
        ),
        nodes_in_all=4,
    )
    lines = {line.plain.split()[0]: line.plain for line in shown(found, width=140) if line.plain.strip()}
    assert "dead" in lines["dead"].split()[1:]
    assert "draining" in lines["drains"]
    assert "no driver" in lines["driver"]
    assert "1 sick 1 A100" in lines["sick"]
    assert " 2 " in lines["sick"]


HOSTILE = "\x1b]0;owned\x07[bold red]x[/] \u202egnp.exe\x00\x9b2J"


def test_text_from_the_network_is_escaped_and_not_parsed_as_markup() -> None:
    status = {
        "node_id": HOSTILE,
        "cluster_id": HOSTILE,
        "leader_id": HOSTILE,
        "term": 1,
        "voters": [HOSTILE],
        "peers": {HOSTILE: {"state": HOSTILE, "role": HOSTILE, "address": HOSTILE, "version": HOSTILE,
                            "resources": {"gpus": [{"model": HOSTILE, "uuid": HOSTILE, "why": HOSTILE}]}}},
        "work_queue": {"by_state": {HOSTILE: 3}, "health": {"is_healthy": False, "message": HOSTILE}},
    }  # fmt: skip
    page = {
        "jobs": [{"id": HOSTILE, "name": HOSTILE, "kind": HOSTILE, "worker": HOSTILE, "progress": {HOSTILE: HOSTILE}}]
    }
    found = replace(
        picture.of_status(status, NOW, {}, {}),
        jobs=picture.jobs(page, NOW),
        alerts=status_rows.alerts({"alerts": [{"node": HOSTILE, "alert": HOSTILE, "message": HOSTILE, "since": 0}]}),
    )
    for focus in (NODES, JOBS):
        for line in shown(found, TopView(focus=focus), width=200):
            assert line.plain.isprintable(), line.plain
    marked = cluster(nodes=(node("[red]n[/]", role="[b]r[/]"),), nodes_in_all=1, message="[red]m[/]", healthy=False)
    marked = replace(marked, jobs=(job("[red]i[/]", name="[red]j[/]", kind="[b]k[/]", node="[b]w[/]", progress=None,
                                       progress_text="[red]p[/]"),))  # fmt: skip
    seen = text(shown(marked, width=200))
    for words in ("n", "m", "i", "j", "p"):
        assert f"[red]{words}[/]" in seen, "markup is shown literally"
    assert all(f"[b]{words}[/]" in seen for words in ("r", "k", "w"))


@pytest.mark.parametrize("wrong", [None, 7, "x", [], {}, {"peers": 7}, {"peers": {"a": 3}}, {"work_queue": [1]}])
def test_malformed_responses_are_treated_as_missing(wrong: Any) -> None:
    status = wrong if isinstance(wrong, dict) else {"peers": wrong, "voters": wrong, "work_queue": wrong, "term": wrong}
    found = picture.of_status(status, NOW, {}, {})
    assert picture.jobs({"jobs": wrong}, NOW) == ()
    assert picture.ends({"total": wrong}) == ()
    assert picture.sample({"at": wrong}) is None
    assert status_rows.alerts({"alerts": wrong}) == ()
    shown(found)


@pytest.mark.parametrize(
    ("told", "done", "words"),
    [
        (
            {"how_far": {"share": 0.25, "says": "step 3 of 12", "seconds_left": 90}},
            0.25,
            "step 3 of 12, 90 s left",
        ),
        ({"how_far": {"share": 0.25, "says": "25%", "seconds_left": None}}, 0.25, "25%"),
        ({"how_far": None, "progress": {"loss": 0.1}}, None, '{"loss": 0.1}'),
        ({"progress": 17}, None, "17"),
        ({}, None, ""),
    ],
)
def test_progress_shows_the_leaders_summary_or_raw_json(told: Any, done: float | None, words: str) -> None:
    assert picture.progress(told) == (done, words)


@pytest.mark.parametrize("width", [60, 80, 100, 140])
def test_numbers_are_never_truncated(width: int) -> None:
    row = job("j0", progress=0.41, progress_text="step 1635 of 4000, 12 min left", attempt=12, attempts=100)
    line = next(
        line.plain for line in shown(cluster(jobs=(row,)), TopView(focus=JOBS), width=width) if "train" in line.plain
    )
    assert "step 1635 of 4000 " in f"{line} ".replace(",", " ") or "41%" in line or "step" not in line
    assert "12/1 " not in line
    assert "12/1…" not in line


SWEEP = {
    "id": "a", "name": "sweep", "kind": "training", "state": "running", "created_at": 0.0, "count": 900, "to_come": 300,
    "counts": {"pending": 254, "claimed": 2, "running": 28, "completed": 312, "failed": 4},
    "seconds_left": 7_300.0,
}  # fmt: skip


def test_an_array_is_one_row_with_a_bar_and_its_figures() -> None:
    found = picture.jobs({"jobs": [SWEEP, {**SWEEP, "id": "b", "why_pending": "no node is free"}]}, 100.0)
    wide = text(shown(cluster(jobs=found, by_state={"pending": 254, "running": 28}), TopView(focus=JOBS), width=160))
    assert "[==x.....] 312 of 900 done, 4 failed, 30 running, 2 h left" in wide
    assert "done, 4 failed" in wide
    assert "unfinished jobs (2, by" in wide, "no other jobs are left out"
    narrow = text(shown(cluster(jobs=found), TopView(focus=JOBS), width=80))
    assert "312 of 900 done" in narrow
    view = TopView(focus=JOBS)
    press(view, ["c"], cluster(jobs=found))
    assert "cancel a with all its 900 runs? y: yes" in shown(cluster(jobs=found), view)[-1].plain


@pytest.mark.parametrize(("state", "says"), [("alive", "50%, 46 s left"), ("suspect", "50%"), ("dead", "50%")])
def test_job_on_a_silent_node_has_no_time_left(state: str, says: str) -> None:
    nodes = picture.of_status({"node_id": "n1", "peers": {"n2": {"state": state}}}, NOW, {}, {}).nodes
    row = {"id": "j", "state": "running", "worker": "n2", "how_far": {"share": 0.5, "says": "50%", "seconds_left": 46}}
    assert picture.jobs({"jobs": [row]}, 100.0, nodes)[0].progress_text == says


def test_a_thousand_nodes_and_a_page_of_jobs_are_drawn() -> None:
    row = {"state": "alive", "role": "worker", "running_jobs": 3, "resources": {"gpus": [{"model": "H100"}] * 8}}
    status = {"node_id": "n1", "peers": {f"node-{n:04}": row for n in range(1_000)}, "work_queue": {}}
    found = replace(picture.of_status(status, NOW, {}, {}), jobs=tuple(job(f"j{n}") for n in range(200)))
    shown(found, width=120, height=40)
    assert found.nodes_in_all == 1_000


# -- keys ------------------------------------------------------------------------------------------------------------


def press(view: TopView, typed: list[str], found: Picture | None = None) -> list[Action]:
    orders = [view.press(key, found if found is not None else cluster()) for key in typed]
    return [order for order in orders if order is not None]


def test_keys_move_the_cursor_and_stop_at_both_ends() -> None:
    view = TopView()
    press(view, ["down", "j", "down"])
    assert view.chosen[NODES] == "n4"
    press(view, ["end", "down"])
    assert view.chosen[NODES] == "n5"
    press(view, ["k"])
    assert view.chosen[NODES] == "n4"
    press(view, ["g", "up", "tab", "pgdn"])
    assert (view.chosen[NODES], view.focus, view.chosen[JOBS]) == ("n1", JOBS, "j7")
    assert press(TopView(), ["down", "enter", "c", "s"], Picture(made=NOW, asked="n1")) == []


def test_cursor_follows_its_row_and_stays_in_place_when_the_row_disappears() -> None:
    view = TopView(focus=JOBS)
    press(view, ["down", "down"])
    jobs = cluster().jobs
    assert view.row(JOBS, cluster(jobs=tuple(reversed(jobs)))) == 5
    assert view.row(JOBS, cluster(jobs=tuple(job for job in jobs if job.id != "j2"))) == 5
    assert view.row(JOBS, cluster(jobs=())) == 0


def test_a_job_is_cancelled_only_after_a_yes() -> None:
    for answer, orders in (("y", [Action("cancel", "j0")]), ("n", []), ("enter", []), ("q", []), ("esc", [])):
        view = TopView(focus=JOBS)
        press(view, ["c"])
        assert view.confirming == "j0"
        assert "cancel j0?" in shown(cluster(), view)[-1].plain
        assert press(view, [answer]) == orders
        assert view.confirming == ""
    over = cluster(jobs=(job("j0", state="completed"),))
    view = TopView(focus=JOBS)
    press(view, ["c"], over)
    assert view.confirming == "", "a finished job cannot be cancelled"
    nodes = TopView()
    press(nodes, ["c"])
    assert nodes.confirming == "", "a node is not cancelled"


def test_detail_view_scrolls_and_closes() -> None:
    view = TopView(focus=JOBS)
    assert press(view, ["enter"]) == [Action("poke")]
    detail = Detail(kind="job", id="j0", lines=tuple(f"line {n}" for n in range(100)))
    assert "line 0" in text(shown(cluster(), view, detail=detail))
    press(view, ["end"])
    assert "line 99" in text(shown(cluster(), view, detail=detail))
    other = Detail(kind="job", id="j5", lines=("of another job",))
    assert "loading …" in text(shown(cluster(), view, detail=other))
    assert press(view, ["q"]) == [Action("poke")]
    assert view.looking is None
    assert press(view, ["q"]) == [Action("quit")]


ORDERS: dict[str, Callable[[TopView], str]] = {"s": lambda v: v.orders[NODES], "f": lambda v: v.jobs_state}


@pytest.mark.parametrize("key", ORDERS)
def test_sort_and_filter_keys_cycle(key: str) -> None:
    view, seen = TopView(), []
    for _ in range({"s": 5, "f": 6}[key]):
        seen.append(ORDERS[key](view))
        view.focus = NODES
        press(view, [key])
    assert len(set(seen)) == len(seen)
    assert ORDERS[key](view) == seen[0]


def test_nodes_are_sorted_by_jobs_cpu_or_trouble() -> None:
    nodes = (node("a", jobs=1), node("b", jobs=9, sample=None), node("c", jobs=5, state="dead"))
    found = cluster(nodes=nodes)
    names = {
        order: [row.node for row in TopView(orders={NODES: order, JOBS: "newest"}).nodes(found)]
        for order in ("jobs", "cpu", "trouble")
    }
    assert names == {"jobs": ["b", "c", "a"], "cpu": ["a", "c", "b"], "trouble": ["c", "a", "b"]}


def test_unhealthy_nodes_come_first_among_hundreds() -> None:
    many = [node(f"n{n:03}", last_seen=0.1) for n in range(300)]
    many[200] = node("n200", state="dead", last_seen=190.0)
    many[250] = node("n250", gpus=(GpuRow(uuid="g", model="A100", memory_mb=1, healthy=False),))
    many[270] = node("n270", state="suspect")
    for height in (24, 60):
        lines = shown(cluster(nodes=tuple(many), nodes_in_all=300), width=80, height=height)
        for words in (
            "1 node gone: n200",
            "1 node with GPUs that are not offered: n250",
            "1 node suspected to be dead",
        ):
            assert words in text(lines[3 : 5 if height == 24 else 6]), (height, words)
        first = next(at for at, line in enumerate(lines) if line.plain.startswith("NODE")) + 1
        assert [line.plain.split()[0] for line in lines[first : first + 4]] == ["n200", "n270", "n250", "n000"]
        assert "dead 3m" in lines[first].plain
        assert any("red" in str(span.style) for span in lines[first].spans), "though it is the chosen row"


def test_unseen_voter_is_listed() -> None:
    """After restarting alone, a node knows the other voters only from its journal."""
    status = {"node_id": "n1", "voters": ["n1", "n2", "n3"], "peers": {"n1": {"state": "alive"}}}
    found = picture.of_status(status, NOW, {}, {})
    assert [(row.node, row.state) for row in found.nodes] == [("n1", "alive"), ("n2", "unheard"), ("n3", "unheard")]
    assert "2 nodes gone: n2, n3" in text(shown(found, height=30))


def test_stale_copy_is_shown_with_its_age_even_without_a_leader() -> None:
    for age, words in ((45.0, "made 45 s ago"), (None, "made at an unknown time")):
        lines = text(shown(cluster(leader=None, stale=True, age=age)))
        assert "no leader: requests are rejected" in lines
        assert f"the queue is shown from a copy {words}" in lines


def test_cluster_without_gpus_has_no_gpu_columns() -> None:
    plain = text(shown(cluster(nodes=(node("n1", gpus=()),)), width=80, height=24))
    assert ("BUSY" in plain, "MEMORY" in plain) == (False, True)


def test_job_row_shows_why_it_is_not_running() -> None:
    rows = [
        {"id": "a", "state": "pending", "created_at": 90.0, "started_at": 95.0, "failure": "exit code 1",
         "why_pending": "fits on none of 3 nodes, even when idle: needs 4 GPUs",
         "diagnosis": {"code": "fits_nowhere", "lacks": ["gpus"], "details": ["needs 4 GPUs"]}},
        {"id": "b", "state": "running", "created_at": 0.0, "started_at": 95.0, "worker": "n2", "failure": "of before"},
        {"id": "c", "state": "running", "created_at": 0.0, "started_at": 95.0, "worker": "n1", "failure": "of before"},
        {"id": "d", "state": "failed", "created_at": 0.0, "failure": "exit code 2: it begins\nno such file"},
    ]  # fmt: skip
    nodes = (node("n1"), node("n2", state="dead"))
    found = picture.jobs({"jobs": rows}, 100.0, nodes)
    assert [row.why for row in found] == [
        "fits nowhere: needs 4 GPUs", "n2 is gone", "", "no such file",
    ]  # fmt: skip
    assert [row.seconds for row in found][:2] == [10.0, 5.0], (
        "a requeued job's time is not counted from its first start"
    )
    assert "fits nowhere: needs 4" in text(shown(cluster(jobs=found), width=80, height=24))


def test_finished_job_shows_its_duration() -> None:
    rows = [{"id": "j", "state": "completed", "created_at": 10.0, "started_at": 20.0, "finished_at": 23.0}]
    assert picture.jobs({"jobs": rows}, 3_600.0)[0].seconds == 3.0


def test_ascii_terminal_gets_only_ascii() -> None:
    found = cluster(jobs=(job("j0", name="训练 é"),))
    for view in (TopView(), TopView(help=True), TopView(looking=("job", "j0"))):
        lines = draw.frame(view, TopState(picture=found), 80, 24, now=NOW, style=draw.ASCII)
        assert text(lines).isascii()
        assert {line.cell_len for line in lines} == {80}


@pytest.mark.parametrize(
    ("typed", "found", "rest"),
    [
        (b"q", ["q"], b""),
        (b"\x1b[A\x1b[B", ["up", "down"], b""),
        (b"\x1bOA", ["up"], b""),
        (b"jk\t\r", ["j", "k", "tab", "enter"], b""),
        (b"\x1b", [], b"\x1b"),
        (b"\x1b[", [], b"\x1b["),
        (b"\x1b[5~", ["pgup"], b""),
        (b"\x1b[200;3;77z?", ["?"], b""),
        (b"\x1bq", ["esc", "q"], b""),
        ("é€".encode(), [], b""),
        (b"\x00\x1b[99999999999999999999", ["esc", *("9" * 20)], b""),
    ],
)
def test_keys_are_parsed_from_input_bytes(typed: bytes, found: list[str], rest: bytes) -> None:
    assert keys(typed) == (found, rest)
