"""Requests and formats the process state of a running job, as described by `p2p.worker.inspection.summary`."""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from urllib.parse import quote, urlencode

from coordination.causes import hang_in
from coordination.http.endpoint import JsonObject
from coordination.jobs.received import AnyRecord
from coordination.wording import size_of, span
from p2p.cli.client import CliClient
from p2p.cli.job_numbers import shown_id
from p2p.cli.output.terminal import Table, plain
from p2p.cli.parallel import at_once
from p2p.system.errors import CliError

ASK_SECONDS = 8.0
MOST_MEMBERS = 64  # of a gang
MOST_ROWS = 15
RUNS_NOT = 409  # HTTP status if the job is not running


def ask(client: CliClient, record: AnyRecord) -> list[JsonObject]:
    """The response or error of each node that runs the job. Gang members are queried concurrently."""
    path = f"/jobs/{quote(record['id'], safe='')}/processes"
    members = [member for member in record.get("members") or () if member["state"] != "ended"][:MOST_MEMBERS]
    if not members:
        return [_ask(client, path, str(record["worker"]))]
    calls = [partial(_ask, client, f"{path}?rank={member['rank']}", str(member["worker"])) for member in members]
    found = at_once(calls, time.monotonic() + ASK_SECONDS)
    answers = zip(members, found, strict=True)
    return [{"rank": member["rank"], **(response or _nothing(member["worker"]))} for member, response in answers]


def _ask(client: CliClient, path: str, node: str) -> JsonObject:
    try:
        return client.get(path)
    except CliError as error:
        return _nothing(node, error.sentence)


def _nothing(node: str, why: str = "no response") -> JsonObject:
    return {"node": node, "says": f"its activity is unknown: {why}", "processes": []}


def show(job: str, answers: list[JsonObject]) -> list[str | Table]:
    """One line per node. For a single-node job, add a table of processes and, for Python, a hint about ``stack``."""
    if len(answers) > 1:
        return [plain(f"  rank {answer['rank']} on {answer['node']}: {answer['says']}") for answer in answers]
    shown: list[str | Table] = []
    for answer in answers:
        shown.append(plain(f"  now: {answer['says']}"))
        rows = [_row(process) for process in answer["processes"][:MOST_ROWS]]
        if rows:
            shown += [
                "",
                Table(("PID", "CPU", "MEMORY", "DISK", "GPU", "PROCESS", "FOR", "NOW"), rows, wide=("PROCESS", "NOW")),
            ]
            more = len(answer["processes"]) - len(rows) + answer["left_out"]
            shown += [f"and {more} more"] if more else []
            if any(process["command"].startswith("python") for process in answer["processes"]):
                shown.append(f"for its Python stack trace: p2pctl jobs stack {job}")
            shown.append("")
    return shown


def stack_path(id: str, *, rank: int | None = None, attempt: int | None = None) -> str:
    """The endpoint that reads (GET) or captures (POST) a job's stack trace."""
    query = urlencode({name: value for name, value in (("rank", rank), ("attempt", attempt)) if value is not None})
    return f"/jobs/{quote(id, safe='')}/stack{'?' * bool(query)}{query}"


def stack_hint(client: CliClient, record: AnyRecord) -> list[str | Table]:
    """A hint about the trace saved for an inactive or hung job. A timeout's error has its own hint."""
    reasons = [str(row["reason"]) for row in record.get("history") or ()]
    if not any("no_sign_of_life" in reason or hang_in(reason) for reason in reasons):
        return []
    with suppress(CliError):
        attempt = client.get(stack_path(record["id"]))["attempt"]
        return [f"  for its saved stack trace: p2pctl logs {shown_id(record)} --stack --attempt {attempt}"]
    return []


def stack(found: JsonObject) -> list[str | Table]:
    head, *lines = found["text"].splitlines() or [""]
    return [f"attempt {found['attempt']} on {found['node']}, {head}", *lines]


def _row(process: JsonObject) -> list[str]:
    moved = [process["read_bytes_per_second"], process["written_bytes_per_second"]]
    gpu = process["gpu_memory_mb"]
    return [
        str(process["pid"]),
        f"{process['cpu_percent']:.0f}%",
        size_of(process["memory_mb"] * (1 << 20)),
        "-" if None in moved else f"{size_of(sum(moved))}/s",
        "-" if gpu is None else size_of(gpu * (1 << 20)),
        "  " * process["depth"] + process["command"],
        span(process["idle_seconds"]) if process["state"] != "works" else "-",
        process["says"],
    ]
