"""``plot``: draws the metrics that jobs report in the terminal."""

from __future__ import annotations

import difflib
import shutil
import sys
from collections.abc import Sequence
from typing import Annotated
from urllib.parse import urlencode

import typer

from coordination.jobs.experiments.result_rows import in_display_order
from coordination.wording import count, figure, span
from p2p.cli.call import CommandResult, Invocation, JsonObject, command, option
from p2p.cli.ids import full_ids
from p2p.cli.jobs.selection import Ids
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.features.experiments.chart import COLOURS, LETTERS, ChartStyle, draw
from p2p.system.errors import CommandFailed

app = typer.Typer()

MOST_CHARTS = 4  # unless --metric is given
MOST_WARNINGS = 5
MOST_LINES = len(LETTERS)
TALL, LOW = 12, 7  # rows of a single chart, and of each of several
WIDEST = 110
WORDS = {"time": "time", "index": "place in the list", "job": "the jobs in their order"}


@command(app, "plot")
def plot(
    call: Invocation,
    ids: Ids,
    metric: Annotated[
        list[str] | None, option("--metric -m", "NAME", "Metric to plot, such as loss. Repeatable.")
    ] = None,
    over: Annotated[
        str | None, option("--over", "NAME", "Value for the x axis: time, or another metric such as epoch.")
    ] = None,
) -> CommandResult | None:
    """Plot the metrics of jobs, such as loss and accuracy.

    Metrics come from TensorBoard event files, metrics.csv, trainer_state.json, the patterns of `p2pctl submit --metric`
    and the job's own reports.

    Several jobs, or the runs of an array, are overlaid. If each has a single value, as after a sweep, one line joins
    the values. To share the charts, use the dashboard: /dashboard#/compare?jobs=ID,ID.
    """
    client = call.client()
    ids = full_ids(client, ids)
    query = {"jobs": ",".join(ids), **({"over": over} if over is not None else {})}
    answer = client.read(f"/curves?{urlencode(query)}")
    warnings = [] if call.as_json else answer.get("warnings", [])
    for warning in warnings[:MOST_WARNINGS]:
        say(f"warning: {warning}")
    if len(warnings) > MOST_WARNINGS:
        terminal.err(f"p2pctl: and {count(len(warnings) - MOST_WARNINGS, 'more warning')}; --json lists all of them")
    if metric:
        answer["charts"] = _named(answer["charts"], metric)
    if call.as_json:
        return CommandResult(answer)
    for missing in answer["missing"]:
        say(f"attempt {missing['attempt']} of {missing['job']} on {missing['node']}: {missing['why']}")
    if not answer["charts"]:
        if (state := client.read(f"/jobs/{ids[0]}")["state"]) not in ("completed", "running"):
            raise CommandFailed(
                f"nothing to draw: no numbers were reported, and the job is {state}", "p2pctl why explains it"
            )
        raise CommandFailed(
            "nothing to draw: no numbers were reported",
            "submit with --metric 'loss=loss ([0-9.]+)' to read the job's output, or with --working-dir . to read its "
            "TensorBoard, Lightning or Hugging Face files; a program can also write $P2P_JOB_DIR/progress.json",
        )
    _show(answer, all_of_them=bool(metric))
    return None


def _named(charts: Sequence[JsonObject], wanted: Sequence[str]) -> list[JsonObject]:
    """Select charts by their full name or its last components. Raises Failed."""
    found: list[JsonObject] = []
    names = list(dict.fromkeys(chart["name"] for chart in charts))
    for name in wanted:
        low = name.lower()
        some = [metric for metric in names if metric.lower() == low] or [
            metric for metric in names if metric.lower().endswith(f".{low}")
        ]
        if not some:
            near = difflib.get_close_matches(name, names, 1)
            hint = f"did you mean {near[0]}?" if near else f"there are: {', '.join(names[:20]) or 'none'}"
            raise CommandFailed(f"no number {name[:80]!r} was reported", hint)
        found += [chart for chart in charts if chart["name"] in some and chart not in found]
    return found


def _show(answer: JsonObject, *, all_of_them: bool) -> None:
    charts = answer["charts"] if all_of_them else in_display_order(answer, "charts")
    below = {chart["over"] for chart in charts}  # the metrics that serve as x axes
    moving = [
        chart
        for chart in charts
        if all_of_them or (chart["name"] not in below and any(_changes(line) for line in chart["lines"]))
    ]
    shown = moving if all_of_them else moving[:MOST_CHARTS]
    names = {job["id"]: job["name"] or "" for job in answer["jobs"]}
    coloured = terminal.colours(sys.stdout)
    style = ChartStyle(coloured=coloured, braille=_writes("⣿"))
    for number, chart in enumerate(shown):
        if number:
            terminal.out("")
        for row in _chart(chart, names, style, TALL if len(shown) == 1 else LOW):
            terminal.out(row)
    still = [chart for chart in charts if chart not in moving]
    if not shown:
        terminal.show(
            [f"{chart['name']}: {figure(line['points'][-1][1])}" for chart in still for line in chart["lines"]]
        )
    if more := [chart["name"] for chart in moving if chart not in shown]:
        say(f"also available with --metric: {', '.join(dict.fromkeys(more))}")


def _changes(line: JsonObject) -> bool:
    return len({y for _, y in line["points"]}) > 1


def _writes(text: str) -> bool:
    """Whether stdout can show these characters."""
    try:
        text.encode(sys.stdout.encoding or "ascii")
    except UnicodeEncodeError:
        return False
    return True


def _chart(chart: JsonObject, names: dict[str, str], style: ChartStyle, height: int) -> list[str]:
    """Render one chart: its title, the plot with axes, and the legend."""
    lines = chart["lines"][:MOST_LINES]
    x, over = chart["over"], WORDS.get(chart["over"], chart["over"])
    room = min(shutil.get_terminal_size().columns, WIDEST)
    values = [y for line in lines for _, y in line["points"]]
    margin = max(len(figure(value)) for value in (min(values), max(values))) + 1
    drawing = draw([line["points"] for line in lines], max(room - margin - 2, 10), height, style)
    side, corner, floor = ("│", "└", "─") if _writes("│└─") else ("|", "+", "-")
    labels = {0: figure(drawing.top), height - 1: figure(drawing.bottom)}
    show = span if x == "time" else figure
    left, right = show(drawing.left), show(drawing.right)
    width = room - margin - 2
    rows = [f"{terminal.plain(chart['name'])} over {terminal.plain(over)}"]
    rows += [f"{labels.get(n, ''):>{margin}} {side}{row}" for n, row in enumerate(drawing.rows)]
    rows.append(f"{'':>{margin}} {corner}{floor * width}")
    rows.append(f"{'':>{margin}}  {left}{right:>{max(width - len(left), len(right) + 1)}}")
    if len(lines[0]["jobs"]) > 1:
        rows += _ends(lines[0], names)
    elif len(lines) > 1:
        rows += [_legend(n, line, names, style) for n, line in enumerate(lines)]
    if len(chart["lines"]) > len(lines):
        rows.append(f"and {count(len(chart['lines']) - len(lines), 'more job')}: name some of them")
    return rows


def _legend(number: int, line: JsonObject, names: dict[str, str], style: ChartStyle) -> str:
    (job,) = line["jobs"]
    text = terminal.plain(f"{job}  {figure(line['points'][-1][1]):>8}  {names.get(job, '')}").rstrip()
    mark = f"\x1b[{COLOURS[number]}m━━\x1b[0m" if style.coloured and style.braille else LETTERS[number]
    return f"{mark} {text}"


def _ends(line: JsonObject, names: dict[str, str]) -> list[str]:
    """For a line that joins several jobs, name the jobs with the lowest and the highest value."""
    by_value = sorted(zip((y for _, y in line["points"]), line["jobs"], strict=True), key=lambda pair: pair[0])
    return [
        terminal.plain(f"{word} {figure(value)}: {job} {names.get(job, '')}").rstrip()
        for word, (value, job) in (("least", by_value[0]), ("most ", by_value[-1]))
    ]
