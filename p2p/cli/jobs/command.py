"""``jobs``, ``job``, ``why``, ``cancel``, ``retry``, ``release``: show jobs and change them."""

from __future__ import annotations

import time
from contextlib import nullcontext
from functools import partial
from typing import Annotated, Any, get_args
from urllib.parse import urlencode

import typer
import typer.core

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, as_record, get_record, job_path, records_in
from coordination.jobs.values import stop_signals
from p2p.cli import follow, owner_options
from p2p.cli.access import confinement
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, option
from p2p.cli.client import CliClient
from p2p.cli.complete import a_job, a_node, a_state
from p2p.cli.ids import full_id, full_ids, id_to_read
from p2p.cli.job_numbers import numbering, shown_id
from p2p.cli.jobs import pages, processes, queue, row_notes
from p2p.cli.jobs.log_lines import last_frame, last_lines
from p2p.cli.output import components as show_components
from p2p.cli.output import failures as show_failures
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table, plain, say
from p2p.cli.owner_options import Mine, User
from p2p.system.background import Background
from p2p.system.errors import CliError, CommandFailed, Usage

app = typer.Typer()
FAILED_SHOWN = 20  # attempts, below the jobs of a node
LIST_CONNECTIONS = 4  # for the nodes' states and the warnings of three arrays
WHY_CONNECTIONS = 6  # for the nodes' states, the processes, two logs, the confinement and a stack trace
PARTS = "ARRAY.INDEX selects a run of an array, and JOB/NAME a component."

Id = Annotated[str, argument("ID", f"Name, number or id of a job or array, or `last`. {PARTS}", a_job)]
Ids = Annotated[
    list[str],
    argument("ID…", f"Names, numbers or ids of jobs or arrays, or `last`. {PARTS}", a_job),
]


@command(app, "jobs")
def jobs(
    call: Invocation,
    state: Annotated[
        str | None,
        option(
            "--state",
            "STATE",
            "Only jobs in this state: waiting, pending, claimed, running, completed, failed or cancelled.",
            a_state,
        ),
    ] = None,
    kind: queue.Kind = None,
    group: queue.Group = None,
    user: User = None,
    mine: Mine = False,
    node: Annotated[
        str | None, option("--node", "NODE", "Only jobs that run, or last ran, on this node.", a_node)
    ] = None,
    array: Annotated[str | None, option("--array", "ID", "Only the runs of this array.", a_job)] = None,
    search: Annotated[
        str | None, option("--search -q", "TEXT", "Only jobs whose id, name, command, node or error contains TEXT.")
    ] = None,
    members: Annotated[bool, flag("--members", "List each run of an array in its own row, newest jobs first.")] = False,
    limit: Annotated[int, option("--limit", "N", "Maximum number of rows (0: no limit).")] = 100,
) -> None:
    """List jobs: running, then queued, then finished, newest first.

    An array is one row with a bar of its runs: = completed, - cancelled, x failed, . not finished.

    On a terminal, ID is the job's number, and STATE marks a job with a warning. In a pipe, ID is the full id, and
    DETAILS starts with the number. The column USER appears if some job's user differs from your login name.

    Runs are listed individually, as ARRAY.INDEX, with --array, --node, --search, --members or --json. With --node,
    the attempts that failed on that node in the last day are listed too. Long lists are printed page by page as they
    arrive.
    """
    if limit < 0:
        raise Usage("--limit: must be 0 or more; 0 means all")
    client = call.client()
    array = full_id(client, array, ask=client.read) if array is not None else None
    filters = {"state": state, "kind": kind, "group": group, "worker": node, "array": array, "q": search}
    wanted = {name: value for name, value in filters.items() if value is not None} | owner_options.as_query(user, mine)
    if call.as_json:
        pages.show(client, wanted, limit, pages.AsDocument())
    else:
        client.open_ahead(LIST_CONNECTIONS)
        single = members or not wanted.keys().isdisjoint(("worker", "array", "q"))
        pages.show(
            client,
            wanted,
            limit,
            pages.AsTable(client, users=not mine and user is None),
            path=pages.JOBS if single else pages.FOR_PEOPLE,
        )
        if node is not None:
            terminal.show(_failed_there(client, node))


def _failed_there(client: CliClient, node: str) -> list[str | Table]:
    """The attempts that failed on a node, including those of jobs that have moved to another node."""
    found = client.read(f"/work_queue/failed_attempts?{urlencode({'node': node, 'limit': FAILED_SHOWN})}")
    return ["", *show_failures.of_node(node, found, time.time())] if found["attempts"] else []


@command(app, "job")
def job(
    call: Invocation,
    id: Id,
    spec: Annotated[bool, flag("--spec", "Print the job as a file for `p2pctl submit --file`.")] = False,
) -> CommandResult:
    """Show the requirements, state and history of a job or array.

    The history lists every state change with its time, node and reason.
    """
    client = call.client()
    if spec:
        return _as_file(client, id)
    record = get_record(client.read, id_to_read(client, id, client.read))
    shown = record | {"reason": errors} if (errors := _member_errors(client, record)) else record
    if slow := _slow_nodes(client, record):
        shown = shown | {"warnings": [*record["warnings"], *slow]}
    trouble, numbered = _node_trouble(client, record), numbering(client.get, record)
    return CommandResult(record, show_jobs.job(shown, time.time(), trouble, numbered))


def _slow_nodes(client: CliClient, record: AnyRecord) -> list[str]:
    """Warnings about the slow nodes among those on which a job with GPUs has run."""
    if "timeline" not in record or not record["requires"].get("gpus"):
        return []
    nodes = {node for attempt in record["timeline"]["attempts"] for node in attempt["nodes"]}
    return [node["says"] for node in client.read("/work_queue/slow_nodes")["nodes"] if node["node"] in nodes]


def _as_file(client: CliClient, id: str) -> CommandResult:
    from p2p.cli import job_specs

    specs = job_specs.with_components(client, job_specs.read(client, id))
    body, warnings = job_specs.of_components(specs) if "component" in specs[0].body else job_specs.for_file(specs[0])
    for warning in warnings:
        say(warning)
    return CommandResult(body, [*(f"# {terminal.plain(warning)}" for warning in warnings), *job_specs.as_yaml(body)])


def _member_errors(client: CliClient, record: AnyRecord) -> str:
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


@command(app, "why")
def why(call: Invocation, id: Id) -> CommandResult:
    """Explain a job's state: why it is queued, where it runs or why it failed.

    For a pending job, this shows how many nodes fail each requirement and which comes closest. For a running job, it
    shows what the processes are doing or waiting for, and the last lines of output.
    """
    client = call.client()
    client.open_ahead(WHY_CONNECTIONS)
    record = get_record(client.read, id_to_read(client, id, client.read))
    details = _Details(client, record)
    trouble = _node_trouble(client, record)
    why = show_jobs.why(record, time.time(), trouble)
    why += f"; {errors}" if (errors := _member_errors(client, record)) else ""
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
            self.gaps = Background(partial(confinement.gaps_of, client, node))


@command(app, "stack")
def stack(
    call: Invocation,
    id: Id,
    member: Annotated[int | None, option("--rank", "N", "Rank, for a multi-node job.")] = None,
) -> CommandResult:
    """Show the Python stack trace of a running job, and save it with the attempt. The job keeps running.

    For a finished job, show the saved trace, like `p2pctl logs ID --stack`. A trace is saved before a job is terminated
    for its time limit or for inactivity.
    """
    client = call.client()
    path = processes.stack_path(full_id(client, id, ask=client.read), rank=member)
    try:
        found = client.post(path, {})
    except CommandFailed as error:
        if error.status != processes.RUNS_NOT:
            raise
        found = client.get(path)
    return CommandResult(found, processes.stack(found))


def _node_trouble(client: CliClient, record: AnyRecord) -> str:
    return row_notes.node_troubles(client.get, [record]).get(record["id"], "")


IdsUnlessBulk = Annotated[list[str] | None, get_args(Ids)[1]]
Reason = Annotated[str | None, option("--reason", "TEXT", "Reason to record in the job's history (default: operator).")]


@command(app, "cancel")
def cancel(
    call: Invocation,
    ids: IdsUnlessBulk = None,
    reason: Reason = None,
    signal: Annotated[
        str | None, option("--signal -s", "SIGNAL", "Signal to send instead of SIGTERM, such as INT for Ctrl-C.")
    ] = None,
    queued: Annotated[
        bool, flag("--queued", "Cancel all jobs that have not started, after asking for confirmation.")
    ] = False,
    include_running: queue.IncludeRunning = False,
    user: User = None,
    mine: Mine = False,
    yes: queue.Yes = False,
) -> CommandResult:
    """Cancel jobs, arrays or their runs. Running jobs get SIGTERM, then SIGKILL after the grace period.

    With --signal, the program's whole process group gets that signal instead of SIGTERM, as from a terminal.

    --queued takes the place of the ids. --include-running, --user, --mine and --yes apply only to it.
    """
    options: JsonObject = {"include_running": include_running, "user": user, "mine": mine, "yes": yes}
    if not queue.is_bulk("--queued", queued, ids, **options):
        return _for_each(call, ids or [], "cancel", _because(reason) | _with_signal(signal))
    if reason is not None:
        raise Usage("--reason: cannot be combined with --queued")
    if signal is not None:
        raise Usage("--signal: cannot be combined with --queued")
    return queue.clear(call, **options)


def _with_signal(text: str | None) -> JsonObject:
    if text is None:
        return {}
    if (name := stop_signals.named(text)) is None:
        raise Usage(f"--signal: {text[:40]!r} is not one of {', '.join(stop_signals.NUMBERS)}")
    return {"signal": name}


def _because(reason: str | None) -> JsonObject:
    return {"reason": "operator" if reason is None else reason}


class _Retry(typer.core.TyperCommand):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Points to ``rerun`` if the command line has a change to the job."""
        own = {name for parameter in self.get_params(ctx) for name in parameter.opts}
        flags = [word.partition("=")[0] for word in args if word.startswith("-")]
        change = next((flag for flag in flags if flag not in own and (flag != "--" or args[0] != "--")), None)
        if change is not None and not ctx.resilient_parsing:
            what = "a command" if change == "--" else change
            raise Usage(f"retry repeats a job unchanged, and does not take {what}", "use p2pctl rerun ID with changes")
        rest: list[str] = super().parse_args(ctx, args)
        return rest


@command(app, "retry", cls=_Retry)
def retry(
    call: Invocation,
    ids: IdsUnlessBulk = None,
    failed: Annotated[bool, flag("--failed", "Requeue all failed jobs, and print how many.")] = False,
    kind: queue.Kind = None,
    group: queue.Group = None,
    array: queue.Array = None,
    user: User = None,
    mine: Mine = False,
    max_age: queue.MaxAge = None,
    limit: queue.Limit = None,
) -> CommandResult:
    """Requeue failed or cancelled jobs with a full set of attempts. Also accepts a completed job whose outputs are
    lost. The steps that were cancelled because of a job are requeued with it.

    A job continues from the last saved copy of its checkpoints and declared outputs (--output), if there is one.
    Otherwise it starts from the beginning. To run a job with other options or another command, use `p2pctl rerun`.

    --failed takes the place of the ids. The other options restrict which jobs it requeues.
    """
    options: JsonObject = {"kind": kind, "group": group, "array": array, "user": user, "mine": mine}
    options |= {"max_age": max_age, "limit": limit}
    if not queue.is_bulk("--failed", failed, ids, **options):
        return _for_each(call, ids or [], "retry", {})
    return queue.retry_failed(call, **options)


@command(app, "release")
def release(
    call: Invocation,
    ids: IdsUnlessBulk = None,
    reason: Reason = None,
    stuck: Annotated[bool, flag("--stuck", "Requeue all jobs in progress that show no activity.")] = False,
    threshold: Annotated[
        float | None,
        option(
            "--threshold",
            "SECONDS",
            "With --stuck, only jobs in progress for at least this many seconds (default: 3600).",
        ),
    ] = None,
) -> CommandResult:
    """Stop running jobs and requeue them. This does not use up an attempt."""
    if not queue.is_bulk("--stuck", stuck, ids, threshold=threshold):
        return _for_each(call, ids or [], "release", _because(reason))
    if reason is not None:
        raise Usage("--reason: cannot be combined with --stuck")
    return queue.release_stuck(call, queue.HOUR if threshold is None else threshold)


def _for_each(call: Invocation, ids: list[str], verb: str, body: JsonObject) -> CommandResult:
    """Resolve all ids, then send the request for each job in turn. Stop at the first error, and add to its message the
    jobs that were already changed."""
    client = call.client()
    done: list[AnyRecord] = []
    for id in full_ids(client, ids, changes=True):
        if any(id in record.get("revived", ()) for record in done):
            continue
        try:
            done.append(as_record(client.post_once(f"{job_path(id)}/{verb}", body)))
        except CliError as error:
            if verb == "retry" and error.sentence.startswith(f"{id} is an array"):
                error.sentence = f"{id} is an array, and only its runs can be retried"
                error.hint = f"for those that failed: p2pctl retry --failed --array {id}; for one: ARRAY.INDEX"
            error.sentence = numbering(client.get)(error.sentence)
            if done:
                error.sentence += f"; already done: {', '.join(record['id'] for record in done)}"
            raise
    if verb == "retry" and any(record.get("working_dir") for record in done):
        say("a retry uses the files that were uploaded at first; to include later edits, run or submit the job again")
    data: Any = {"jobs": done}
    numbered = numbering(client.get, *done)
    lines = (line for record in done for line in (_state(record), *queue.revived_lines(record)))
    return CommandResult(data, [plain(numbered(line)) for line in lines])


def _state(record: AnyRecord) -> str:
    return outcome.sentence(record) if outcome.is_over(record) else f"{record['id']} is {record['state']}"
