"""Unit tests of the dashboard's JavaScript functions, run in the browser."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from playwright.sync_api import expect

from tests.browser.conftest import Watched

Says = Callable[..., Any]
ESC = "\x1b"


@pytest.fixture
def says(tab: Watched) -> Says:
    """Calls an exported function on each value: ``says("format.js", "duration", 5, 60)``. A tuple is several
    arguments."""

    def ask(module: str, function: str, *given: Any) -> Any:
        script = """async ([module, name, given]) => {
          const call = (await import(`/dashboard/${module}`))[name];
          return given.map((one) => call(...one));
        }"""
        calls = [list(arguments) if isinstance(arguments, tuple) else [arguments] for arguments in given]
        return tab.page.evaluate(script, [module, function, calls])

    return ask


def test_duration_format(says: Says) -> None:
    words = {
        0: "0.0 s",
        0.034: "0.03 s",
        0.44: "0.4 s",
        9.96: "10 s",
        59.9: "59 s",
        60: "1 min",
        200: "3 min 20 s",
        7_500: "2 h 5 min",
        273_600: "3 d 4 h",
        None: "\N{EN DASH}",
        -3: "0.0 s",
    }
    assert says("format.js", "duration", *words) == [*words.values()]


def test_number_formats(says: Says) -> None:
    sizes = {999: "999 MB", 1_024: "1.0 GB", 81_559: "80 GB", 2_097_152: "2.0 TB"}
    counts = {9_999: "9,999", 12_345: "12.3 k", 345_678: "346 k", 1_234_567: "1.2 M"}
    assert says("format.js", "megabytes", *sizes) == [*sizes.values()]
    assert says("format.js", "short", *counts) == [*counts.values()]
    assert says("format.js", "percent", 97.4) == ["97 %"]


def test_progress_of_jobs_and_arrays(says: Says) -> None:
    counts = {"completed": 312, "failed": 4, "running": 28, "claimed": 2, "pending": 254, "waiting": 0, "cancelled": 0}
    words = {
        "step 1635 of 4000, 12 min left": {"how_far": {"share": 0.4, "says": "step 1635 of 4000", "seconds_left": 725}},
        "40%": {"how_far": {"share": 0.4, "says": "40%", "seconds_left": None}},
        "312 of 900 done, 4 failed, 30 running, 2 h left": {"counts": counts, "count": 900, "seconds_left": 7200},
    }
    told = says("progress.js", "farOf", *words.values())
    assert [progress["words"] for progress in told] == [*words]
    assert [kind for kind, _ in told[-1]["parts"]] == ["completed", "failed"], "only finished runs fill the bar"
    assert says("progress.js", "farOf", {"progress": {"loss": 1}}) == [None]


def test_claimed_job_shows_the_step_of_its_preparation(says: Says) -> None:
    steps = {
        "building its environment uv.lock": "installing packages",
        "waiting for another job on this node to prepare it (setup)": "running setup",
        "pulling its image environment:1": "pulling image",
        "downloading s3://data/environment.tar": "preparing inputs",
        "checking its input s3://data/environment.tar": "preparing inputs",
        None: "starting",
    }
    jobs = [{"state": "claimed", "progress": {"preparing": words}} for words in steps]
    assert says("progress.js", "activityOf", *jobs, {**jobs[0], "state": "running"}) == [*steps.values(), "running"]


def test_latest_metric_is_not_a_counter_and_shows_divergence(says: Says) -> None:
    metrics = [{"name": name} for name in ("constructor", "step", "loss")]
    runs = [{"metrics": {"step": {"last": 9}, "loss": {"last": last}}} for last in (0.5, 0.25, None)]
    told = says("latest.js", "latestOf", (runs[:1], metrics), (runs, metrics), (runs, metrics[:2]))
    assert told == [{"name": "loss", "text": "0.5"}, {"name": "loss", "text": "0.25 to 0.5, NaN"}, None]


def test_axis_ticks_are_round_and_distinct(tab: Watched) -> None:
    script = """async (given) => {
      const { axis, tickText } = await import("/dashboard/axis.js");
      return given.map(([values, kind]) => axis(values, kind, 5).ticks.map(tickText).join(" "));
    }"""
    ticks = {
        "0 10k 20k 30k": ([0, 30_000], "linear"),
        "1 2 3": ([1, 3], "linear"),
        "-0.2 0 0.2 0.4": ([-0.3, 0.5], "linear"),
        "0.99991 0.99992 0.99993 0.99994": ([0.99991, 0.99994], "linear"),
        "1e-5 1e-4 0.001 0.01": ([3e-6, 0.02], "log"),
        "0.1 0.2 0.5 1 2": ([0.1, 3], "log"),
        "0 1800 3600 5400": ([0, 6_000], "time"),
        "": ([], "log"),
    }
    assert tab.page.evaluate(script, [list(axis) for axis in ticks.values()]) == [*ticks]


def test_smoothing_keeps_a_constant_and_has_no_bias_at_the_start(says: Says) -> None:
    constant, falling = says("axis.js", "smoothed", ([1e-4] * 50, 0.99), ([4, 1], 0.5))
    assert (constant, falling) == ([1e-4] * 50, [4, 2])


def test_command_is_shell_quoted(says: Says) -> None:
    assert says("format.js", "shell", ["sh", "-c", "echo it's"], ["a", ""]) == ["sh -c 'echo it'\\''s'", "a ''"]


def test_error_is_shortened_to_its_last_line(says: Says) -> None:
    brief = {
        "exit code 3": "exit code 3",
        "exit code 1: Traceback:\n  a\nValueError: no\n": "exit code 1: ValueError: no",
        "killed by SIGKILL: step 3\nkilled by SIGKILL, whose sender": "killed by SIGKILL, whose sender",
        "a line\nand another": "and another",
    }
    assert says("format.js", "inBrief", *brief) == [*brief.values()]
    assert says("format.js", "ending", "timeout after 1 s", "exit code 1: a\nb") == [
        {"how": "timeout after 1 s", "rest": ""},
        {"how": "exit code 1", "rest": "a\nb"},
    ]


def test_only_running_or_finished_attempts_have_a_run_time(says: Says) -> None:
    jobs = {
        "running": ({"state": "running", "started_at": 40}, 60),
        "over": ({"state": "completed", "started_at": 40, "finished_at": 50}, 10),
        "between attempts": ({"state": "waiting", "started_at": 40, "error": "exit code 1"}, None),
        "released": ({"state": "pending", "started_at": 40}, None),
        "cancelled": ({"state": "cancelled", "started_at": 40, "finished_at": 50, "worker": "n1"}, 10),
        "cancelled between attempts": ({"state": "cancelled", "started_at": 40, "finished_at": 90}, None),
    }
    told = says("format.js", "ranFor", *((job, 100) for job, _ in jobs.values()))
    assert dict(zip(jobs, told, strict=True)) == {name: seconds for name, (_, seconds) in jobs.items()}


def test_copy_of_unknown_age_is_described_as_unknown(says: Says) -> None:
    told = says("format.js", "copyOf", {"age_seconds": None}, {"age_seconds": 200})
    assert told == ["a copy of unknown age", "a copy from 3 min 20 s ago"]


def test_outcome_is_unknown_without_a_complete_response(tab: Watched) -> None:
    script = """async (statuses) => {
      const { Problem } = await import("/dashboard/api.js");
      return statuses.filter((status) => new Problem(status, "").unknown);
    }"""
    assert tab.page.evaluate(script, [0, 200, 400, 409, 503, 504]) == [0, 200, 504]


def test_chart_maximum_is_a_round_number(says: Says) -> None:
    tops = {1: 1, 61: 80, 1_000: 1_000, 0.07: 0.08, 11: 15}
    assert says("charts.js", "rounded", *tops) == pytest.approx([*tops.values()])


def test_error_search_text_omits_numbers(says: Says) -> None:
    common = {
        "OutOfMemoryError: tried to allocate 2.27 GiB": "OutOfMemoryError: tried to allocate",
        "exit code 3": "exit code 3",
        "no a1": "no a1",
    }
    assert says("reasons.js", "common", *common) == [*common.values()]


def test_similar_job_events_are_merged(says: Says) -> None:
    errors = ["exit code 1", "exit code 137", "exit code 1: 3 boards", "exit code 1: 12 boards", "exit code 1"]
    events = [{"type": "WORK_FAILED", "name": str(n), "data": {"error": error}} for n, error in enumerate(errors)]
    (once,) = says("events.js", "once", (events, True))
    told = [(event["data"]["error"], event["times"]) for event in once]
    assert told == [("exit code 1", 2), ("exit code 1: 12 boards", 2), ("exit code 137", 1)]


def test_members_of_an_array_that_fail_are_one_event(says: Says) -> None:
    dead = {"type": "NODE_DEAD", "name": "d", "data": {"node": "n2"}}
    members = [{"type": "WORK_FAILED", "name": str(n), "data": {"job": f"a.{n}", "error": str(n)}} for n in range(900)]
    told = says("events.js", "once", ([dead, *members, {**members[0], "name": "x", "data": {"job": "b"}}],))
    assert [(event["type"], event.get("array"), event["times"]) for event in told[0]] == [
        ("WORK_FAILED", None, 1), ("WORK_FAILED", "a", 900), ("NODE_DEAD", None, 1),
    ]  # fmt: skip


def test_shortened_node_names_stay_distinct(says: Says) -> None:
    shown = {
        ("node-0001", "node-0002"): ["0001", "0002"],
        ("gpu-eu-17", "gpu-eu-170"): ["17", "170"],
        ("a100-17.cluster.example", "a100-18.cluster.example"): ["17", "18"],
        ("n.rack1.example", "n.rack2.example"): ["rack1.example", "rack2.example"],
        ("gpu-box-eu-west-17a", "a100-17.cluster.example"): ["gpu-box-eu-west-17a", "a100-17"],
        ("only-one",): ["only-one"],
        ("abc1", "abc2"): ["abc1", "abc2"],
    }
    for (names, short), told in zip(shown.items(), says("cluster.js", "toldApart", *map(list, shown)), strict=True):
        assert [told[name][1] for name in names] == short
        assert ["".join(told[name]) for name in names] == list(names)


def test_terminal_control_sequences_are_removed_from_logs(tab: Watched) -> None:
    shown = {
        "plain\n": "plain\n",
        f"{ESC}[1;31mred{ESC}[0m\n": "red\n",
        f"{ESC}]0;title\x07text\n": "text\n",
        "10 %\r 50 %\r100 %\n": "100 %\n",
        "windows\r\nlines\r\n": "windows\nlines\n",
        "one\n 1 %\r 2 %\r\ntwo\n": "one\n 2 %\ntwo\n",
        "<b>bold</b>\n": "<b>bold</b>\n",
        f"\rtrain 1\n\reval 1{ESC}[A\n\reval 2{ESC}[A\rtrain 2": "train 2\neval 2",
        f"a 1\nb 1\n{ESC}[2Aa 2\nb 2\n": "a 2\nb 2\n",
        "step 10\b\b20": "step 20",
        "\rstep 1" * 700 + "\rstep 2": "step 2",
        "x" * 5_000 + "\n" * 30: "x" * 5_000 + "\n" * 30,
    }
    script = """async (logs) => {
      const { terminal } = await import("/dashboard/terminal.js");
      return logs.map((parts) => {
        const written = parts.map(terminal());
        return written.map(([final]) => final).join("") + written.at(-1)[1];
      });
    }"""
    assert tab.page.evaluate(script, [[log] for log in shown]) == [*shown.values()]
    assert tab.page.evaluate(script, [list(log) for log in shown]) == [*shown.values()], "in parts of one character"


def test_stream_event_parsing(says: Says) -> None:
    blocks = {
        'id: 7\nevent: WORK_QUEUED\ndata: {"at": 1}': {"id": 7, "type": "WORK_QUEUED", "data": {"at": 1}},
        'event: LOST\ndata: {"events": 3}': {"id": None, "type": "LOST", "data": {"events": 3}},
        ": ping": None,
        "id: 7\nevent: X\ndata: {half": None,
        'id: 1e9\nevent: X\ndata: {"at": 1}': {"id": None, "type": "X", "data": {"at": 1}},
    }
    assert says("stream.js", "parse", *blocks) == [*blocks.values()]


@pytest.mark.parametrize(
    ("kind", "data", "sentence"),
    [
        (
            "WORK_RETRIED",
            {"job": "j", "worker": "n1", "error": "exit code 1", "renewed": True, "backoff_seconds": 0},
            "Job j had a failed attempt on n1: exit code 1. Another attempt follows.",
        ),
        (
            "ALERT_CLEARED",
            {"alert": "node_dead:n2", "message": "node n2 is dead", "since": 10, "at": 70},
            "Resolved: the alert node_dead:n2 has ended, after 1 min.",
        ),
        (
            "WORK_FAILED",
            {"job": "j", "error": "exit code 1: Boom (exit code 1 is one of no_retry_exit_codes)"},
            "Job j failed: exit code 1: Boom.",
        ),
        (
            "WORK_FAILED",
            {"job": "j", "error": "worker n2 stopped renewing its lease"},
            "Job j failed: its node n2 stopped responding.",
        ),
        ("WORK_CANCELLED", {"job": "j", "reason": "operator"}, "Job j was cancelled by a user."),
        ("NODE_OF_A_LATER_RELEASE", {"node": "n2", "field": 1}, "n2 node of a later release."),
    ],
)
def test_events_are_sentences(tab: Watched, kind: str, data: dict[str, Any], sentence: str) -> None:
    shown = """async (event) => {
      const { eventRow, once } = await import("/dashboard/events.js");
      return eventRow(once([event])[0]).node.lastChild.textContent;
    }"""
    assert tab.page.evaluate(shown, {"type": kind, "data": data, "name": "e"}) == sentence


def test_no_part_of_an_alert_or_warning_becomes_a_button_or_link(tab: Watched) -> None:
    shown = """async (message) => {
      const warning = (await import("/dashboard/warnings.js")).warningLine({ code: "other", message });
      const alert = { alert: "kind_failing:a", message };
      const row = (await import("/dashboard/alerts.js")).alertRow(alert);
      row.update(alert);
      return [warning, row.node.querySelector(".what")].map((node) => (
        [node.textContent.includes(message), node.querySelectorAll("a, button, code").length]));
    }"""
    for message in (
        "left out of its outputs: 'a: sudo touch x' is neither a file nor a folder",
        "5 jobs failed: git clean -f. Read http://example.invalid/",
        "its metrics: p2pctl cancel 3",
    ):
        assert tab.page.evaluate(shown, message) == [[True, 0], [True, 0]]


def test_section_mentions_the_age_of_its_data_only_when_it_is_stale(tab: Watched) -> None:
    shown = """async (age) => {
      const { source } = await import("/dashboard/source.js");
      const trouble = document.createElement("p");
      const load = async () => ({ body: { as_of: { consistency: "stale", age_seconds: age } } });
      await source({ name: "The reasons", load, draw() {}, trouble, signal: new AbortController().signal }).look();
      return trouble.textContent;
    }"""
    expect(tab.page.locator("#status")).to_have_text("live")
    assert tab.page.evaluate(shown, 0) == ""
    assert tab.page.evaluate(shown, 120) == "The reasons could not be updated for 2 min: no leader has confirmed it."
