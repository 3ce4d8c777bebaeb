"""Requests the results of runs, and chooses the best run for ``fetch --best``."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import cache

from coordination.errors import InvalidInput
from coordination.jobs.experiments import result_rows
from coordination.jobs.experiments.objective import Notation, Objective, check_direction
from coordination.jobs.received import as_record
from coordination.wording import count
from p2p.cli.call import JsonObject, warn
from p2p.cli.client import CliClient
from p2p.cli.ids import LISTING
from p2p.cli.job_numbers import numbering, short_id
from p2p.cli.output import terminal
from p2p.cli.output.results import winner
from p2p.system.errors import CommandFailed, Usage

LEADING_METRICS = 2


def parse(option: str, text: str) -> Notation:
    """Raises Usage."""
    try:
        return Notation.parse(text)
    except ValueError as error:
        raise Usage(f"{option}: {error}") from None


def objective(text: str, *, desc: bool) -> Notation:
    """The value of ``--best``, with the direction of ``--desc``. Raises Usage."""
    written = parse("--best", text)
    if desc and written.direction == "min":
        raise Usage(f"--desc contradicts --best {terminal.plain(text)}")
    if desc:
        return written._replace(direction="max")
    try:
        check_direction(text)
    except ValueError as error:
        raise Usage(f"--best: {terminal.plain(str(error))}") from None
    return written


def choose(client: CliClient, ids: Sequence[str], objective: Notation, *, as_json: bool) -> JsonObject:
    """Print and return the best completed run, with a warning if that may still change. Raises CliError."""
    goal = f"{objective.stem}:{objective.direction or 'min'}"
    found = read(client, ids, sort=goal, limit=0, most=1)
    sort, left = found["sort"], result_rows.unfinished(found)
    unfinished = f"{left:,} of {count(found['total'], 'run')} {'has' if left == 1 else 'have'} not finished"
    if found["best"] is None:
        hint = f"{unfinished}; add --watch to wait" if left else f"see the runs: p2pctl results {' '.join(ids)}"
        why = f"no completed run has a finite value of {sort['name'][:80]!r}"
        if not left and not found["counts"].get("completed"):
            why, hint = "no run has completed", f"{hint}; any run's files can be fetched without --best"
        raise CommandFailed(why, numbering(client.get)(hint))
    if not as_json:
        terminal.show(
            [terminal.plain(line) for line in (winner(with_short_ids(client, found)), found.get("best_note")) if line]
        )
    for warning in found["warnings"]:
        warn(terminal.plain(warning))
    if left:
        warn(f"{unfinished}, so the best may change; add --watch to wait")
    caveat = Objective.parse(goal).caveat(rises=sort["rises"], option="--best")
    if caveat and objective.direction is None:  # the request has a direction, so that a parameter cannot match
        warn(terminal.plain(caveat))
    score = found["best"]["metrics"][sort["name"]][sort["value"]]
    return {**found["best"], "objective": goal, "score": score, "unfinished": left}


def read(
    client: CliClient,
    ids: Sequence[str],
    *,
    sort: str | None,
    desc: bool = False,
    metrics: Sequence[str] = (),
    limit: int | None = None,
    most: int | None = None,
) -> JsonObject:
    """Request the results. Raises CliError."""
    try:
        path = result_rows.path(ids, sort=sort, desc=desc, metrics=metrics, limit=limit, most_metrics=most)
    except InvalidInput as error:
        raise Usage(f"ID: {error.detail}") from None
    try:
        return client.read(path)
    except CommandFailed as error:
        if error.field in ("sort", "metrics"):
            raise CommandFailed(error.sentence.removeprefix(f"{error.field}: "), status=error.status) from None
        if error.status == 404 and error.field == "jobs":
            raise CommandFailed(error.sentence, LISTING, status=404) from None
        raise


def read_for_table(
    client: CliClient, ids: Sequence[str], *, sort: str | None, desc: bool = False, limit: int | None, most: int
) -> JsonObject:
    """Request the results with `most` metrics. If the leader omits one that leads the table, request them by name."""
    found = read(client, ids, sort=sort, desc=desc, limit=limit, most=most)
    wanted = result_rows.in_display_order(found, "metrics")[:most]
    names = [metric["name"] for metric in wanted]
    can_be_named = all(name and name == name.strip() and "," not in name for name in names)
    if can_be_named and not all(metric["included"] for metric in wanted[:LEADING_METRICS]):
        return read(client, ids, sort=sort, desc=desc, limit=limit, metrics=names)
    return found


def with_short_ids(client: CliClient, found: JsonObject) -> JsonObject:
    """On a terminal, the results with ``12`` and ``12.3`` in place of ids."""
    if not terminal.is_terminal(sys.stdout):
        return found

    @cache
    def array(id: str) -> JsonObject | None:
        return next(iter(client.read(f"/job_ids?prefix={id}")["ids"]), None)

    def shortened(run: JsonObject) -> JsonObject:
        id, is_member, _ = run["id"].partition(".")
        return run | {"id": short_id(as_record(run | {"array": array(id) if is_member else None}))}

    return found | {"runs": list(map(shortened, found["runs"])), "best": found["best"] and shortened(found["best"])}
