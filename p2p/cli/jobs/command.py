"""``job``, ``stack``, ``cancel``, ``retry``, ``release``: show a job, and change jobs."""

from __future__ import annotations

import time
from typing import Annotated, Any, get_args

import typer
import typer.core

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, as_record, get_record, job_path
from coordination.jobs.values import stop_signals
from p2p.cli.call import CommandResult, Invocation, JsonObject, command, flag, option
from p2p.cli.client import CliClient
from p2p.cli.ids import full_id, full_ids, id_to_read
from p2p.cli.job_numbers import numbering
from p2p.cli.jobs import processes, queue
from p2p.cli.jobs.selection import Group, Id, Ids, Kind
from p2p.cli.jobs.why import member_errors, node_trouble
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import terminal
from p2p.cli.output.terminal import plain, say
from p2p.cli.owner_options import Mine, User
from p2p.system.errors import CliError, CommandFailed, Usage

app = typer.Typer()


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
    shown = record | {"reason": errors} if (errors := member_errors(client, record)) else record
    if slow := _slow_nodes(client, record):
        shown = shown | {"warnings": [*record["warnings"], *slow]}
    trouble, numbered = node_trouble(client, record), numbering(client.get, record)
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
    kind: Kind = None,
    group: Group = None,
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
