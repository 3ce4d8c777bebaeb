"""Formats the response of ``GET /results`` as a table, followed by a summary of what it shows and what it hides."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from textwrap import TextWrapper
from typing import Any, NamedTuple

from coordination.jobs.experiments.objective import Objective
from coordination.jobs.experiments.result_rows import in_display_order, unfinished
from coordination.widths import both_ends, shorten_distinctly, width
from coordination.wording import figure, plain, span
from p2p.cli.output.terminal import GAP, NOTHING, Table

Json = Mapping[str, Any]
PIPE_COLUMNS = 100
USUAL_COLUMN = 10  # with its gap
WIDEST_CELL = 24
MOST_NAMED = 8
WORDS = {"min": "lowest", "max": "highest", "last": "last"}
STOPPED, INDEX, INCOMPLETE = "stopped early", "INDEX", " (incomplete)"
# The order in which columns get a place. Those of rank ALWAYS are shown even if the lines wrap.
ALWAYS, PARAMETER, FIRST_METRIC, COST, METRIC, SECOND_COLUMN = range(6)


class ResultColumn(NamedTuple):
    """`subject` names what the column shows, in the list of hidden columns."""

    head: str
    subject: str
    rank: int
    cell: Callable[[Json], str]


def most_metrics(room: int) -> int:
    """The number of metrics to request for a table of `room` characters. More cannot fit."""
    return max(room // USUAL_COLUMN - 3, 1)


def table(results: Json, room: int, *, all_metrics: bool) -> list[str | Table]:
    """The table, with as many columns as fit into `room` characters. `all_metrics`: no metric is hidden for space.
    If the runs are members of one array, their ids are the first to give up space, and become indexes."""
    results = {**results, "metrics": in_display_order(results, "metrics")}
    runs, columns = results["runs"], list(_columns(results, all_metrics=all_metrics))
    ids = [run["id"] for run in runs]
    array = ids[0].partition(".")[0] if ids else ""
    is_one_array = bool(ids) and all(id.startswith(f"{array}.") for id in ids)
    indexes = [id[len(array) + 1 :] for id in ids] if is_one_array else ids
    cells, left = _fitted(columns, runs, room - max(map(len, [INDEX, *indexes])) - GAP)
    hidden = [column.subject for column in columns if column not in cells]
    hidden += [] if all_metrics else [metric["name"] for metric in results["metrics"] if not metric["included"]]
    has_indexes = is_one_array and left < len(array)
    shown = {INDEX: indexes} if has_indexes else {"ID": ids}
    head = [*shown, *(column.head for column in columns if column in cells)]
    rows = list(zip(*shown.values(), *(cells[column] for column in columns if column in cells), strict=True))
    wrapper = TextWrapper(room, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)
    summary = _summary(results, hidden, array if has_indexes else None)
    return [Table(head, rows), "", *(wrapper.fill(plain(text)) for text in summary)]


def _fitted(
    columns: Sequence[ResultColumn], runs: Sequence[Json], room: int
) -> tuple[dict[ResultColumn, list[str]], int]:
    """The cells of the most important columns that fit, and the space that is left."""
    cells = {}
    for column in sorted(columns, key=lambda column: column.rank):
        if column.rank != ALWAYS and width(column.head) > room:
            break
        texts = _shortened([column.cell(run) for run in runs])
        needed = max(map(width, {column.head, *texts}))
        if column.rank != ALWAYS and needed > room:
            break
        cells[column], room = texts, room - needed - GAP
    return cells, room


def _columns(results: Json, *, all_metrics: bool) -> Iterator[ResultColumn]:
    sort, runs = results["sort"] or {}, results["runs"]

    def rank(kind: str, name: str, otherwise: int) -> int:
        return ALWAYS if (sort.get("kind"), sort.get("name")) == (kind, name) else otherwise

    if len({run["name"] for run in runs}) > 1 and not all(map(_is_named_by_params, runs)):
        yield ResultColumn("NAME", "name", rank("field", "name", COST), lambda run: run["name"] or NOTHING)
    yield ResultColumn("STATE", "state", ALWAYS, lambda run: STOPPED if run["stopped_early"] else run["state"])
    for name in results["params"]:
        if name not in results["common_params"]:
            yield _param_column(name, rank("param", name, PARAMETER))
    for number, metric in enumerate(metric for metric in results["metrics"] if metric["included"]):
        usual = ALWAYS if all_metrics else METRIC if number else FIRST_METRIC
        second = ALWAYS if all_metrics else SECOND_COLUMN
        yield from _metric_columns(metric, rank("metric", metric["name"], usual), second, results)
    yield ResultColumn("DURATION", "duration", rank("field", "duration", COST), _duration)
    if results["gpu_hours"]:
        yield ResultColumn(
            "GPU HOURS", "GPU hours", rank("field", "gpu_hours", COST), lambda run: _hours(run["gpu_hours"])
        )


def _is_named_by_params(run: Json) -> bool:
    return any(f"{name}=" in (run["name"] or "") for name in run["params"])


def _param_column(name: str, rank: int) -> ResultColumn:
    head = both_ends(plain(name), WIDEST_CELL)
    return ResultColumn(head, name, rank, lambda run: str(run["params"].get(name, NOTHING)))


def _metric_columns(metric: Json, rank: int, second: int, results: Json) -> Iterator[ResultColumn]:
    """The best and the last value, or one column if no run has reported different values. `second` is the rank of the
    less important of two columns."""
    name = metric["name"]
    short = both_ends(plain(name), WIDEST_CELL)

    def cell(part: str) -> Callable[[Json], str]:
        return lambda run: _metric_cell(run["metrics"][name], part) if name in run["metrics"] else NOTHING

    if not metric["changes"]:
        yield ResultColumn(f"last {short}" if name in results["params"] else short, name, rank, cell("last"))
        return
    sort, best = results["sort"] or {}, WORDS[metric["best"]]
    by_last = (sort.get("name"), sort.get("value")) == (name, "last")
    subject = f"{best} {name}" if by_last else name
    yield ResultColumn(f"{best} {short}", subject, second if by_last else rank, cell(metric["best"]))
    yield ResultColumn(f"last {short}", f"last {name}", rank if by_last else second, cell("last"))


def _metric_cell(summary: Json, part: str) -> str:
    """The best value of a run that diverged is marked, because the column of last values may be hidden."""
    diverged = ", then nan" if summary["last"] is None and summary[part] is not None else ""
    return value(summary[part]) + diverged + INCOMPLETE * ("incomplete" in summary)


def value(number: float | None) -> str:
    return "nan" if number is None else figure(number)


def _duration(run: Json) -> str:
    return NOTHING if run["duration_seconds"] is None else span(run["duration_seconds"])


def _hours(hours: float) -> str:
    return f"{hours:,.2f}" if hours >= 0.1 else f"{hours:.2g}"


def _shortened(texts: list[str]) -> list[str]:
    together = "".join(texts)
    if together.isascii() and together.isprintable() and max(map(len, texts), default=0) <= WIDEST_CELL:
        return texts
    distinct = {text: plain(text) for text in set(texts)}
    short = shorten_distinctly([text for text in distinct.values() if width(text) > WIDEST_CELL], WIDEST_CELL)
    return [short.get(distinct[text], distinct[text]) for text in texts]


def _summary(results: Json, hidden: Sequence[str], array: str | None) -> Iterator[str]:
    total, shown = results["total"], len(results["runs"])
    states = ", ".join(f"{n:,} {state}" for state, n in results["counts"].items())
    stopped = f" ({results['stopped_early']:,} stopped early)" if results["stopped_early"] else ""
    hours = f"; {_hours(results['gpu_hours'])} GPU hours" if results["gpu_hours"] else ""
    runs = _runs(total, "run") + (f" of array {array}" if array else "")
    yield f"{f'the first {shown:,} of ' if shown < total else ''}{runs}: {states}{stopped}{hours}"
    if results["common_params"]:
        yield f"all runs have {assignments(results['common_params'])}"
    if results["best"]:
        yield winner(results)
    if note := results.get("best_note"):
        yield note
    if hidden:
        names = [name for name in hidden if name.removeprefix("last ") == name or name[5:] not in hidden]
        more = f" and {len(names) - MOST_NAMED:,} more" if len(names) > MOST_NAMED else ""
        yield f"not shown: {', '.join(both_ends(name, WIDEST_CELL) for name in names[:MOST_NAMED])}{more}"
        yield "p2pctl results shows a hidden metric with -m NAME, and all columns with --csv"
    if not results["metrics"] and results["counts"].get("completed") and not unfinished(results):
        yield "no run has reported metrics; to read one from stdout, add or correct --metric 'NAME=PATTERN'"


def _runs(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'s' * (number != 1)}"


def assignments(params: Json) -> str:
    """``lr=1e-3 bs=32``."""
    return " ".join(f"{name}={both_ends(str(text), 2 * WIDEST_CELL)}" for name, text in params.items())


def winner(results: Json) -> str:
    """``lowest val of 12 completed runs: 0.25 in ID (lr=1e-3 bs=32)``."""
    run, sort = results["best"], results["sort"]
    own = {name: text for name, text in run["params"].items() if name not in results["common_params"]}
    label = assignments(own) or run["name"]
    among = _runs(results["counts"]["completed"], "completed run")
    among += f" ({results['passed_over']:,} passed over)" if results["passed_over"] else ""
    goal = Objective.of_sort(sort["name"], sort["value"], sort["descending"])
    score = value(goal.score(run["metrics"]))
    return f"{goal.in_words} of {among}: {score} in {run['id']}{f' ({label})' if label else ''}"
