"""The summary of a history: its figures, and its text."""

from __future__ import annotations

from datetime import UTC
from random import Random

import pytest

from coordination.reads.summary import screen
from coordination.reads.summary.compute import Present, summarize
from coordination.reads.summary.layout import COLUMNS
from coordination.reads.summary.names import CurrentVersion, NameRole
from coordination.reads.summary.runs import DeclaredRun
from coordination.widths import width

HOUR, DAY = 3_600, 86_400
START = 1_767_225_600  # 2026-01-01 00:00 UTC
AS_OF = {"term": 1, "index": 1, "age_seconds": 0.0, "consistency": "linearizable"}
TEXTS = (
    "short",
    "\x1b[2J\x1b]0;title\x07\x9b\r\n2026-01-01 forged row\u202e\u2028",
    "重み" * 300,
    "x" * 600,
    "word " * 120,
)


def history(days=7, **fields):
    lists = {name: [] for name in ("work", "names", "publications", "drops", "definitions", "incidents", "left_out")}
    period = {"since": START, "until": START + days * DAY, "step_seconds": HOUR, "recorded_since": 1}
    return {**period, "capacity": capacity(), **lists, **fields}


def capacity(resource="gpu", busy=0, **idle):
    total = {}
    for name in ("gpu", "cpu"):
        used, unused = (busy, idle) if name == resource else (0, {})
        total |= {f"{name}_seconds": used + sum(unused.values()), f"busy_{name}_seconds": used}
        total[f"idle_{name}_seconds"] = unused
    return {"total": total}


def step(hour, completed, failed=0, **values):
    numbers = {
        name: {"count": completed, "sum": value * completed, "mean": value, "min": value, "max": value, "last": value}
        for name, value in values.items()
    }
    times = {"run_seconds": completed * 60, "gpu_seconds": completed * 60}
    return {
        "at": START + hour * HOUR,
        "completed": completed,
        "failed": failed,
        "retried": 0,
        "numbers": numbers,
    } | times


def work(kind, steps, by="populator", **variant):
    return {"kind": kind, "variant": variant, "publishes": None, "by": by, "name": None, "steps": steps}


def incident(hour, seconds, subject, cause, type="alert", *, is_over=True, severity="warning"):
    started_at = START + hour * HOUR
    times = {"started_at": started_at, "ended_at": started_at + seconds if is_over else None, "seconds": seconds}
    return {"type": type, "subject": subject, "node": None, "severity": severity, "cause": cause, "times": 1} | times


def publication(name, version, **numbers):
    return {"at": START + version * HOUR, "name": name, "version": version, "numbers": numbers}


def text(recorded, versions=(), populated=(), *, whole=False, since=START, lags=()):
    series = [*((row["kind"], row["variant"]) for row in recorded["work"]), *((kind, {}) for kind in populated)]
    runs = [DeclaredRun(kind, "populator", None, params, "", "".__eq__) for kind, params in series]
    summary = summarize(recorded, Present(runs, (), versions, AS_OF, lags=lags), since)
    return screen.render(summary, UTC, whole=whole, how_to_see_all="add all=1 to the query.")


def test_week_is_summarized():
    week = history(
        capacity=capacity(busy=1_400 * HOUR, no_jobs=80 * HOUR, node_away=200 * HOUR),
        work=[
            work("selfplay", [step(hour, 10 if hour < 84 else 15, games=20) for hour in range(168)]),
            work("gauntlet", [step(1, 1, win_rate=0.9, games=5), step(99, 1, 2, win_rate=0.6, games=5)], size="9"),
            work("gauntlet", [step(160, 1, win_rate=0.5, games=5)], size="13"),
        ],
        names=[{"name": "best", "published": 3}],
        publications=[publication("best", version, elo=version * 100) for version in (2, 3, 4)],
        definitions=[{"at": START + DAY, "version": 5, "user": "ann", "reverted_to": 3}],
        drops=[
            {"at": START + 2 * DAY, "name": "best", "version": 4, "user": None},
            {"at": START + 3 * DAY, "name": "calls/f00", "version": None, "user": None},
        ],
        incidents=[
            incident(30, 8_940, "box-2", "node box-2 is dead", "node_lost"),
            incident(160, 8 * HOUR, "kind_failing:training", "ValueError: nan", is_over=False),
        ],
    )
    versions = [
        CurrentVersion("games", 9, START + 7 * DAY - 30, NameRole.DATA),
        CurrentVersion("best", 3, START, NameRole.PROMOTED),
    ]
    assert "\n".join(text(week, versions, ["training"])) == EXPECTED


EXPECTED = """\
From 2026-01-01 00:00 to 2026-01-08 00:00 UTC (7 d): 2 incidents, 1 ongoing.
The GPUs were 83% busy (1,400 of 1,680 GPU hours). Idle: 12% because nodes were away, 5% because no job was waiting.

KIND       COMPLETED  FAILED  RETRIED  PER HOUR  TREND  GPU HOURS  RESULT
gauntlet           3       2        0     0.018      -       0.05  -
  size=13          1       0        0     0.006      -      0.017  win_rate 0.5
  size=9           2       2        0     0.012      -      0.033  win_rate 0.9 -> 0.6
selfplay       2,100       0        0        12   +50%         35  250 games per hour
training           0       0        0         0      -          0  -

NAME   VERSION     AGE  NEW VERSIONS  RESULT
best         3  7 days             3  elo 200 -> 300
games        9    30 s             0  -

TIME              DEPLOY OR ROLL-BACK
2026-01-02 00:00  definition 5, a return to definition 3, was applied by ann
2026-01-03 00:00  best@4 was dropped

STARTED                LASTED  INCIDENT AND CAUSE
2026-01-02 06:00   2 h 29 min  [node_lost box-2] node box-2 is dead
2026-01-07 16:00          8 h  ONGOING [kind_failing:training] ValueError: nan"""


def test_rates_and_trends_count_only_the_time_since_the_records_begin():
    steps = [step(hour, 6) for hour in range(158, 168)]
    young = history(recorded_since=START + 158 * HOUR, work=[work("play", steps)], capacity=capacity("cpu", HOUR))
    (kind,) = summarize(young, Present((), (), (), AS_OF), START)["kinds"]
    assert (kind["per_hour"], kind["trend"]) == (6, 0)
    first, second, *_ = text(young)
    assert "when the records begin" in first
    assert second == "The CPUs were 100% busy (1 of 1 CPU hours)."


def test_work_without_a_recorded_name_is_current_until_its_series_has_one():
    earlier, named = work("train", [step(1, 1, elo=9)]), work("train", [step(2, 1, elo=1)]) | {"publishes": "net"}
    present = Present([DeclaredRun("train", "populator", None, {}, "net", "net".__eq__)], (), (), AS_OF)
    (before,), (after,) = (
        summarize(history(work=rows), present, START)["kinds"] for rows in ([earlier], [earlier, named])
    )
    assert (before["number"]["last"], before["variants"]) == (9, [])
    assert [(run["number"]["first"], run["is_retired"]) for run in after["variants"]] == [(1, False), (9, True)]


@pytest.mark.parametrize(
    ("values", "current", "dropped", "shown"),
    [
        ((10, 70, 70, 30, 2), 5, (), "10 -> 70 (@3) -> 2"),
        ((9, 1, 8), 3, (), "9 -> 1 (@2) -> 8"),
        ((10, 72, 70), 3, (), "10 -> 70"),
        ((100, 101, 100), 3, (), "100"),
        ((10, 70, 2), 2, (3,), "10 -> 70"),
        ((10, 70, -99, 80), 4, (3,), "10 -> 80"),
    ],
)
def test_name_shows_where_its_number_has_clearly_turned(values, current, dropped, shown):
    name = "n" * 100
    recorded = history(
        publications=[publication(name, version, strength=value) for version, value in enumerate(values, 1)],
        drops=[{"at": START, "name": name, "version": version, "user": None} for version in dropped],
    )
    (row,) = (
        line for line in text(recorded, [CurrentVersion(name, current, START, NameRole.PROMOTED)]) if "7 days" in line
    )
    assert row.endswith(f"  strength {shown}") and width(row) <= COLUMNS


@pytest.mark.parametrize(
    ("recorded", "requested", "start"),
    [
        (1, 40, "00:00, 40 s earlier than requested, to"),
        (START + 10, 40, "00:00, 30 s earlier than requested, to"),
        (START + 60, 40, "00:01, when the records begin, to"),
        (1, 0, "00:00 to"),
    ],
)
def test_headline_says_if_it_counts_from_before_the_requested_start(recorded, requested, start):
    minutes = history(until=START + 160, step_seconds=60, recorded_since=recorded)
    assert text(minutes, since=START + requested)[0].startswith(f"From 2026-01-01 {start} 2026-01-01 00:02 UTC")


def test_flapping_alert_does_not_hide_a_short_incident():
    flapping = [incident(hour, HOUR, f"kind_failing:{hour % 9}", "again", severity="critical") for hour in range(160)]
    lines = text(history(incidents=[incident(0, 20, "box-2", "the rare one", "cordon", severity="info"), *flapping]))
    assert any("the rare one" in line for line in lines)


@pytest.mark.parametrize("seed", range(20))
def test_any_history_fits_on_a_screen_stays_text_and_counts_what_it_omits(seed):
    rng = Random(seed)
    kinds, variants, names, changes, incidents = (rng.choice((0, 1, 12, most)) for most in (40, 12, 99, 99, 300))
    year = history(
        365,
        capacity=capacity(busy=1e9, **dict.fromkeys(screen.IDLE_CAUSES, 1e8)),
        work=[
            work(f"kind-{kind}-{'k' * rng.randrange(50)}", [step(1, 10**8, **{rng.choice(TEXTS)[:64]: -1e99})])
            for kind in range(kinds)
        ]
        + [work("varied", [step(1, 1)], size=f"{size}{rng.choice(TEXTS)}") for size in range(variants)],
        definitions=[
            {"at": START + n, "version": n, "user": rng.choice(TEXTS), "reverted_to": None} for n in range(changes)
        ],
        incidents=[
            incident(n, rng.random() * 300 * DAY, rng.choice(TEXTS)[:200], rng.choice(TEXTS)) for n in range(incidents)
        ],
        left_out=[rng.choice(TEXTS)] * rng.randrange(2),
    )
    versions = [CurrentVersion(f"name-{n}-{'n' * rng.randrange(190)}", n, START, NameRole.OTHER) for n in range(names)]
    lags = [{"series": rng.choice(TEXTS), "name": "m" * 190, "version": 1, "least": 0, "most": n} for n in range(names)]

    lines, whole = text(year, versions, lags=lags), text(year, versions, whole=True, lags=lags)

    assert len(lines) <= screen.LINES
    assert max(map(width, lines)) <= COLUMNS
    assert all(line.isprintable() for line in lines + whole)
    footer = " ".join(" ".join(lines).partition("Left out: ")[2].split())
    for noun, total, is_row in (
        ("name", names, lambda line: line.startswith("name-")),
        ("change", changes, lambda line: line.startswith("2026") and "was applied" in line),
        ("incident", incidents, lambda line: line.startswith("2026") and "was applied" not in line),
    ):
        shown = sum(map(is_row, lines))
        assert sum(map(is_row, whole)) == total
        assert shown == total or (shown and f"{total - shown} of {total} {noun}" in footer)


@pytest.mark.parametrize(
    ("seconds", "shown"),
    [(0, "0 s"), (59.7, "1 min"), (61, "1 min 1 s"), (3_599.7, "1 h"), (7_190, "2 h"), (365.5 * DAY, "365 d 12 h")],
)
def test_duration_has_two_units(seconds, shown):
    assert screen.duration(seconds) == shown
