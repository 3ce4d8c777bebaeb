"""``why``: explains the state of a job."""

from __future__ import annotations

import time
from contextlib import nullcontext
from functools import partial
from urllib.parse import urlencode

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, get_record, records_in
from p2p.cli import follow
from p2p.cli.call import CommandResult, Invocation, JsonObject
from p2p.cli.client import CliClient
from p2p.cli.ids import id_to_read
from p2p.cli.job_numbers import numbering, shown_id
from p2p.cli.jobs import processes, row_notes
from p2p.cli.jobs.log_lines import last_frame, last_lines
from p2p.cli.jobs.selection import Id
from p2p.cli.output import components as show_components
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table, plain
from p2p.system.background import Background
from p2p.system.errors import CliError

WHY_CONNECTIONS = 6  # for the nodes' states, the processes, two logs, the confinement and a stack trace


def why(call: Invocation, id: Id) -> CommandResult:
    """Explain a job's state: why it is queued, where it runs or why it failed.

    For a pending job, this shows how many nodes fail each requirement and which comes closest. For a running job, it
    shows what the processes are doing or waiting for, and the last lines of output.
    """
    client = call.client()
    client.open_ahead(WHY_CONNECTIONS)
    record = get_record(client.read, id_to_read(client, id, client.read))
    details = _Details(client, record)
    trouble = node_trouble(client, record)
    why = show_jobs.why(record, time.time(), trouble)
    why += f"; {errors}" if (errors := member_errors(client, record)) else ""
    if (member := follow.preparing_member(client.read, record)) is not None:
        why += f"; {member['id']}: {show_jobs.why(member, time.time())}"
    data: JsonObject = {"id": record["id"], "state": record["state"], "user": record.get("user"), "why": why}
    lines: list[str | Table] = [plain(f"{data['id']} is {data['state']}: {data['why']}")]
    lines += [plain(f"  {choice}") for choice in outcome.choices(record)]
    if "components" in record:
        data["components"] = record["components"]
        lines += [f"  {line}" for line in show_components.lines(record)]
    data["warnings"] = outcome.warnings(record)
    lines += [plain(f"  warning: {warning}") for warning in data["warnings"]]
    if hint := show_jobs.stderr_hint(record):
        lines.append(plain(f"  details: {hint}"))
    if step := show_jobs.next_step(record):
        lines.append(plain(f"  next: {step}"))
    numbered = numbering(client.get, record)
    lines = [numbered(str(line)) for line in lines]
    with nullcontext() if client.quiet else terminal.busy(f"waiting for {client.url}"):
        if details.processes and not trouble:
            data["processes"] = details.processes.result()
            lines += processes.show(shown_id(record), data["processes"])
        if details.last_lines:
            data["last_lines"] = details.last_lines.result()
            lines += [plain(f"  last {stream}: {last_frame(text)}") for stream, text in data["last_lines"].items()]
    lines += [plain(f"  warning: {numbered(note)}") for note in details.log_notes]
    data["warnings"] += details.log_notes
    if details.gaps:
        data["confinement_gaps"] = gaps = details.gaps.result()
        lines += [plain(f"  it is confined, but on {record['worker']} it can still:")] * bool(gaps)
        lines += [plain(f"    {gap}") for gap in gaps]
    lines += details.stack_hint.result()
    return CommandResult(data, lines)


class _Details:
    """The concurrent requests for what ``why`` adds to a job's record. Those that do not apply to the job are None."""

    def __init__(self, client: CliClient, record: AnyRecord) -> None:
        self.processes: Background[list[JsonObject]] | None = None
        self.last_lines: Background[dict[str, str]] | None = None
        self.gaps: Background[list[str]] | None = None
        self.log_notes: list[str] = []
        self.stack_hint = Background(partial(processes.stack_hint, client, record))
        if record["state"] in ("claimed", "running") and "counts" not in record:
            self.last_lines = Background(partial(last_lines, client, record["id"], self.log_notes.append))
            if record["state"] == "running":
                self.processes = Background(partial(processes.ask, client, record))
        if record.get("unconfined_on") == [] and (node := record.get("worker")):
            self.gaps = Background(partial(_confinement_gaps, client, node))


def member_errors(client: CliClient, record: AnyRecord) -> str:
    """The most common errors of a failed array's members. Empty for any other job."""
    if record["state"] != "failed" or "counts" not in record:
        return ""
    members = records_in(client.read(f"/jobs?{urlencode({'array': record['id'], 'state': 'failed', 'limit': 100})}"))
    ids: dict[str, list[str]] = {}
    for member in members:
        ids.setdefault(outcome.why(member), []).append(member["id"])
    common = sorted(ids.items(), key=lambda item: -len(item[1]))[:3]
    parts = [f"{first}{f' and {len(rest)} more' if rest else ''}: {error}" for error, (first, *rest) in common]
    if sum(len(same) for _, same in common) < record["counts"]["failed"]:
        parts.append(f"for the others, see p2pctl jobs --array {shown_id(record)} --state failed")
    return "; ".join(parts)


def node_trouble(client: CliClient, record: AnyRecord) -> str:
    return row_notes.node_troubles(client.get, [record]).get(record["id"], "")


def _confinement_gaps(client: CliClient, node: str) -> list[str]:
    """What a confined job can still do on a node. Empty if the cluster does not say."""
    try:
        rows = client.read("/confinement")["nodes"]
    except CliError:
        return []
    return [gap for row in rows if row["node"] == node for gap in row["gaps"]]
