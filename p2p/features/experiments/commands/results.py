"""``results``: compares runs in a table, or prints them as CSV or JSON."""

from __future__ import annotations

import json
import shutil
import sys
from typing import Annotated

import typer

from config import json_text
from coordination.jobs.experiments import result_rows
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, option, warn
from p2p.cli.complete import a_job
from p2p.cli.fetch.best_run import parse, read, read_for_table, with_short_ids
from p2p.cli.ids import full_ids
from p2p.cli.output import terminal
from p2p.cli.output.results import PIPE_COLUMNS, most_metrics, table
from p2p.system.errors import Usage

app = typer.Typer()


@command(app, "results")
def results(
    call: Invocation,
    ids: Annotated[list[str], argument("ID…", "Jobs, arrays or runs (ARRAY.INDEX).", a_job)],
    sort: Annotated[
        str | None,
        option(
            "--sort",
            "NAME",
            "Metric, parameter, `duration` or `gpu_hours` to sort by, in ascending order. A metric counts with "
            "its lowest value; NAME:max sorts by its highest, and NAME:last or NAME:last:max by its last.",
        ),
    ] = None,
    desc: Annotated[
        bool, flag("--desc", "Sort in descending order. A metric then counts with its highest value.")
    ] = False,
    metric: Annotated[
        list[str] | None, option("--metric -m", "NAME", "Metric to show (default: all that fit). Repeatable.")
    ] = None,
    limit: Annotated[int | None, option("--limit -n", "N", "Maximum number of runs (default: all).", min=1)] = None,
    as_csv: Annotated[bool, flag("--csv", "Print CSV with all columns instead of a table.")] = False,
) -> CommandResult | None:
    """Compare runs in a table: their parameters, best and last metrics, state, duration and GPU hours.

    An array stands for its runs. Runs without the value to sort by come last. The duration and the GPU hours cover
    all attempts. The table names the columns that do not fit; --csv and --json have all of them.

    The CSV has id, name, state, stopped_early, attempts, duration_seconds, gpu_hours, the parameters, and NAME_last,
    NAME_min, NAME_max and NAME_step for each metric. A parameter with the name of another column becomes
    params.NAME. Text that a spreadsheet would take as a formula gets a leading apostrophe.

    If a parameter and a metric have the same name, --sort NAME means the parameter, and NAME:min the metric.
    """
    if as_csv and call.as_json:
        raise Usage("--csv and --json exclude each other")
    if desc and sort is None:
        raise Usage("--desc needs --sort", "name a metric or a parameter, as in --sort accuracy --desc")
    if sort is not None:
        parse("--sort", sort)
    client, room = call.client(), shutil.get_terminal_size((PIPE_COLUMNS, 0)).columns
    ids = full_ids(client, ids)
    if as_csv or call.as_json or metric:
        found = read(client, ids, sort=sort, desc=desc, metrics=metric or (), limit=limit)
    else:
        found = read_for_table(client, ids, sort=sort, desc=desc, limit=limit, most=most_metrics(room))
    if call.as_json:
        terminal.out(_json(found))
        return None
    for warning in found["warnings"]:
        warn(terminal.plain(warning))
    if not as_csv:
        return CommandResult(found, table(with_short_ids(client, found), room, all_metrics=bool(metric)))
    lines = _csv(found)
    if terminal.is_terminal(sys.stdout):
        terminal.show(lines)
    else:
        terminal.out("\n".join(lines))
    return None


def _csv(found: JsonObject) -> list[str]:
    """The lines of the CSV file. The metrics of a row are formatted as one JSON array, which is much faster."""
    head, rows = result_rows.flat(found)
    split = len(result_rows.FIELDS) + len(found["params"])
    lines = [result_rows.csv_line(head)]
    for row in rows:
        numbers = json_text.compact(row[split:]).decode()[1:-1].replace("null", "")
        lines.append(result_rows.csv_line(row[:split]) + (f",{numbers}" if row[split:] else ""))
    return lines


def _json(found: JsonObject) -> str:
    """The response with one line for each run. Indenting every value would take seconds for a large sweep."""
    runs = ",".join(f"\n    {json_text.compact(run).decode()}" for run in found["runs"])
    rest = json.dumps({name: value for name, value in found.items() if name != "runs"}, indent=2)
    return f'{{\n  "runs": [{runs}\n  ],{rest[1:]}'
