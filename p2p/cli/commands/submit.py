"""``p2pctl submit``: its flags, and the request that they make.

A flag that is not given is left out of the request, so that the job's kind decides. The node validates the values.
"""

from __future__ import annotations

import operator
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

import typer

from coordination.http.connection import new_key
from p2p.cli import submission, units
from p2p.cli.call import Answer, Call, command
from p2p.cli.client import Client
from p2p.cli.complete import a_file, a_group, a_job, a_kind, a_node
from p2p.cli.ids import dependency
from p2p.cli.output import terminal
from p2p.cli.units import listed
from p2p.errors import CliError, Failed, Unknown, Usage

app = typer.Typer()
NEEDS, LIFE, PLACE = "What it needs of a node", "Its life", "Where and with what it runs"
SIZE = "16G, 500M; without a unit MiB"

# A flag sets the job field of the same name, with these exceptions: flag -> (path of the field, parser of the value).
FIELDS: dict[str, tuple[str, Callable[[Any], Any] | None]] = {
    "param": ("params", units.scalars),
    "cpus": ("requires.cpus", None),
    "memory": ("requires.memory_mb", units.mib),
    "disk": ("requires.disk_mb", units.mib),
    "gpus": ("requires.gpus", None),
    "gpu-memory": ("requires.gpu_memory_mb", units.mib),
    "gpu-model": ("requires.gpu_model", None),
    "gpu-share": ("requires.gpu_share", None),
    "min-compute-capability": ("requires.min_compute_capability", None),
    "label": ("requires.labels", units.pairs),
    "not-label": ("requires.not_labels", units.pairs),
    "anti-affinity": ("requires.anti_affinity", None),
    "node": ("requires.node", None),
    "time-limit": ("timeout_seconds", units.seconds),
    "grace": ("grace_seconds", units.seconds),
    "lost-after": ("lost_after_seconds", units.seconds),
    "retry-backoff": ("retry_backoff_seconds", units.seconds),
    "no-retry-on": ("no_retry_exit_codes", units.listed),
    "depends-on": ("depends_on", units.listed),
    "not-before": ("not_before", lambda word: units.moment(word, time.time())),
    "env": ("env", units.environment),
    "input": ("inputs", units.inputs),
    "output": ("outputs", None),
    "no-folder": ("folder", operator.not_),
}
NOT_FIELDS = {  # the parameters of `submit` that set no field
    "call", "command", "wait", "within", "file", "yes", "no_cwd", "cluster", "torchrun", "nproc_per_node",
    "idempotency_key",
}  # fmt: skip


def _flag(name: str, metavar: str, help: str, panel: str, complete: Any = None) -> Any:
    return typer.Option(f"--{name}", metavar=metavar, help=help, rich_help_panel=panel, autocompletion=complete)


def _switch(names: str, help: str, panel: str) -> Any:
    return typer.Option(names, help=help, rich_help_panel=panel)


@command(app, "submit", context_settings={"allow_interspersed_args": False})
def submit(
    call: Call,
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="-- COMMAND…", help="The command and its arguments; without a shell in between."),
    ] = None,
    wait: Annotated[
        bool, typer.Option("--wait", help="Shows the job's output as it comes, and ends with its exit code.")
    ] = False,
    file: Annotated[
        Path | None,
        typer.Option("--file", metavar="FILE", help="Jobs in YAML, JSON or JSON Lines, or a command a line."),
    ] = None,
    array: Annotated[
        str | None,
        typer.Option(
            "--array", metavar="RANGE", help="Makes many jobs of it: 1-100, 1-100:2, 1,5,9-20; %5: 5 at once."
        ),
    ] = None,
    name: Annotated[
        str | None, typer.Option("--name", metavar="TEXT", help="What people see in lists; nothing else.")
    ] = None,
    kind: Annotated[
        str | None,
        typer.Option("--kind", metavar="KIND", help="A kind of config/jobs.yaml.", autocompletion=a_kind),
    ] = None,
    param: Annotated[
        list[str] | None, typer.Option("--param", metavar="NAME=VALUE", help="Fills {NAME} in the command.")
    ] = None,
    cpus: Annotated[float | None, _flag("cpus", "N", "Cores; fractions are allowed.", NEEDS)] = None,
    memory: Annotated[str | None, _flag("memory", "SIZE", f"Memory: {SIZE}. It is held to that.", NEEDS)] = None,
    disk: Annotated[str | None, _flag("disk", "SIZE", f"Free disk: {SIZE}.", NEEDS)] = None,
    gpus: Annotated[int | None, _flag("gpus", "N", "Whole GPUs.", NEEDS)] = None,
    gpu_memory: Annotated[str | None, _flag("gpu-memory", "SIZE", f"Free memory of each GPU: {SIZE}.", NEEDS)] = None,
    gpu_model: Annotated[
        str | None, _flag("gpu-model", "PATTERN", "Such as a100, RTX-4090, A100-80GB; A100|H100 is any of them.", NEEDS)
    ] = None,
    gpu_share: Annotated[
        float | None, _flag("gpu-share", "PART", "Part of one GPU, such as 0.5; needs --gpus 1.", NEEDS)
    ] = None,
    min_compute_capability: Annotated[
        str | None, _flag("min-compute-capability", "X.Y", "The least CUDA compute capability, such as 8.0.", NEEDS)
    ] = None,
    label: Annotated[
        list[str] | None, _flag("label", "NAME=VALUE", "A label that the node must carry; may be repeated.", NEEDS)
    ] = None,
    not_label: Annotated[
        list[str] | None, _flag("not-label", "NAME=VALUE", "A label that it must not carry; may be repeated.", NEEDS)
    ] = None,
    anti_affinity: Annotated[
        str | None, _flag("anti-affinity", "WORD", "Shares no node with another job of this word.", NEEDS)
    ] = None,
    node: Annotated[str | None, _flag("node", "NODE", "The only node that may run it.", NEEDS, a_node)] = None,
    nodes: Annotated[int | None, _flag("nodes", "N", "A gang: so many nodes start it together.", NEEDS)] = None,
    cluster: Annotated[
        str | None,
        _flag("cluster", "ENGINE", "dask or ray: the command finds a cluster of its own on these nodes.", PLACE),
    ] = None,
    torchrun: Annotated[
        bool, _switch("--torchrun", "Starts the command by torchrun, once for each GPU of each node.", PLACE)
    ] = False,
    nproc_per_node: Annotated[
        int | None, _flag("nproc-per-node", "N", "With --torchrun: starts it so many times on each node.", PLACE)
    ] = None,
    priority: Annotated[int | None, _flag("priority", "N", "0 to 100; the higher goes first.", LIFE)] = None,
    group: Annotated[
        str | None, _flag("group", "GROUP", "Nodes are shared fairly between groups.", LIFE, a_group)
    ] = None,
    time_limit: Annotated[
        str | None,
        _flag(
            "time-limit",
            "TIME",
            "Running time of one attempt: 90, 5m, 1h30m, 1-12:00:00. 10 is ten seconds; for `sbatch` it is minutes.",
            LIFE,
        ),
    ] = None,
    grace: Annotated[str | None, _flag("grace", "TIME", "Between SIGTERM and SIGKILL.", LIFE)] = None,
    lost_after: Annotated[
        str | None,
        _flag("lost-after", "TIME", "Silence of its node before a retry (at least one lease: 30 s by default).", LIFE),
    ] = None,
    max_attempts: Annotated[int | None, _flag("max-attempts", "N", "Then it has failed for good.", LIFE)] = None,
    retry_backoff: Annotated[
        str | None, _flag("retry-backoff", "TIME", "Before the second attempt; doubled each time.", LIFE)
    ] = None,
    no_retry_on: Annotated[
        list[str] | None, _flag("no-retry-on", "CODES", "Exit codes that fail it at once: 2,64-78.", LIFE)
    ] = None,
    cuda_devices: Annotated[
        str | None, _flag("cuda-devices", "HOW", "uuid, or index: what CUDA_VISIBLE_DEVICES names its GPUs by.", PLACE)
    ] = None,
    depends_on: Annotated[
        list[str] | None,
        _flag(
            "depends-on",
            "ID",
            "A job or array that must complete first, ID:ended: end in any way, ID:failed: fail; may be repeated.",
            LIFE,
            a_job,
        ),
    ] = None,
    not_before: Annotated[
        str | None, _flag("not-before", "WHEN", "+2h, 2026-01-31T08:00 (local time), or unix seconds.", LIFE)
    ] = None,
    unique_key: Annotated[
        str | None, _flag("unique-key", "TEXT", "At most one unfinished job has it; another gets that one's id.", LIFE)
    ] = None,
    idempotency_key: Annotated[
        str | None, _flag("idempotency-key", "KEY", "Key of an earlier submission to repeat without a duplicate.", LIFE)
    ] = None,
    preemptible: Annotated[
        bool | None,
        _switch("--preemptible/--not-preemptible", "Whether more urgent work may take its place.", LIFE),
    ] = None,
    fence: Annotated[
        str | None, _flag("fence", "FENCE", "attempt, or strict: it ends before another could have it.", LIFE)
    ] = None,
    signal: Annotated[
        str | None, _flag("signal", "WHOM", "main, or group: SIGTERM goes to all of its processes at once.", LIFE)
    ] = None,
    env: Annotated[
        list[str] | None,
        _flag("env", "NAME[=VALUE]", "An environment variable; without =VALUE it is taken from here.", PLACE),
    ] = None,
    cwd: Annotated[
        str | None, _flag("cwd", "DIR", "Where its process begins; without it the folder you are in.", PLACE)
    ] = None,
    no_cwd: Annotated[bool, _switch("--no-cwd", "Begins in the job's own folder on its node.", PLACE)] = False,
    no_folder: Annotated[
        bool, _switch("--no-folder", "For many short commands: no folder and no logs, only the exit code.", PLACE)
    ] = False,
    working_dir: Annotated[
        str | None,
        _flag("working-dir", "DIR", "Sends this folder along; each job starts in a copy of its own.", PLACE),
    ] = None,
    yes: Annotated[bool, _switch("--yes", "Sends more than 1 GiB without asking.", PLACE)] = False,
    setup: Annotated[
        str | None, _flag("setup", "LINE", "A shell line that prepares that folder, once a node.", PLACE)
    ] = None,
    input: Annotated[
        list[str] | None,
        _flag(
            "input",
            "NAME[:PATH]",
            "Files that it finds in its folder, see `p2pctl files`; may be repeated.",
            PLACE,
            a_file,
        ),
    ] = None,
    output: Annotated[
        list[str] | None,
        _flag(
            "output",
            "PATH",
            "File or directory to keep, relative to where the job runs. It is replicated while the job runs, restored "
            "before a retry, and downloaded by `p2pctl fetch`. May be repeated.",
            PLACE,
        ),
    ] = None,
    stdin: Annotated[
        bool, _switch("--stdin", "What is piped in here travels with the job, up to 256 KiB.", PLACE)
    ] = False,
    within: Annotated[
        str | None,
        typer.Option("--within", metavar="TIME", help="With --wait: gives up after so long, with 124."),
    ] = None,
) -> Answer:
    """Submits a job, an array of jobs, or a file of jobs; prints the ids.

    What is not given is decided by the job's kind. The process begins in the folder you are in, as with HyperQueue and
    Slurm: that folder must be there on the node that runs it (shared storage, or the same checkout everywhere), or the
    attempt fails and says so; --no-cwd takes the job's own, empty folder there. Jobs of --file, and those that take
    their command from their kind, begin in their own folder unless they say otherwise; a file with a command a line
    is as if each were submitted from here.

    --working-dir sends a folder along: what git would take of it, elsewhere all that .gitignore files do not name, and
    .p2pignore has the last word; its line !/data/ includes an ignored folder. A link that leads out of the folder is
    kept as a link. The job begins in its copy at --cwd, or where you are if that is in the folder; --no-cwd is its
    top. With --input and neither --working-dir nor --cwd, the job starts in a folder that holds only its inputs.

    --output names a file or directory that the program writes, such as its checkpoint directory. It is not the job's
    log file. The path may contain {array_index} and the names of params in braces. An array without --working-dir
    shares one directory, so each of its paths must contain {array_index}.

    --cluster dask and --cluster ray start that engine on all --nodes, and then the command, once, which finds it by
    itself; all of it ends with the command. The engine comes from the Python environment of the command.

    With --wait the job's stdout comes to stdout and its stderr to stderr, across attempts and restarts of nodes, and
    the exit code is the job's (see `p2pctl wait --help`); Ctrl-C leaves the job running. Several jobs are waited for
    without their output. Submitting is safe to repeat by itself: it carries a key, and is asked again when an answer
    is lost, for 30 seconds.
    """
    flags = {key.replace("_", "-"): value for key, value in locals().items() if key not in NOT_FIELDS}
    flags["stdin"], flags["no-folder"] = stdin or None, no_folder or None
    from p2p.cli.commands.logs import time_of

    seconds = time_of("within", within)  # refused, if it is wrong, before anything is submitted
    if seconds is not None and not wait:
        raise Usage("--within: goes with --wait only")
    started = submission.under_engine(command or [], cluster=cluster, torchrun=torchrun, per_node=nproc_per_node)
    client, has_array = call.client(), array is not None
    if file is not None:
        _refuse_beside_file({**flags, "idempotency-key": idempotency_key}, command, no_cwd)
        ids, response, has_array = _submit_file(client, file, yes=yes)
    else:
        if (not command and kind is None) or (command and not command[0]):
            raise Usage("there is no command to submit", "p2pctl submit -- python train.py")
        flags["stdin"] = submission.standard_input(command or [], wanted=stdin, source=sys.stdin.buffer)
        flags["depends-on"] = _full_ids(client, depends_on)
        if working_dir is None:
            flags["cwd"] = submission.folder_of(cwd, no_cwd=no_cwd, has_command=bool(command) and not input)
            body = job_of(flags, started)
            if not no_cwd and (note := submission.note_on_inputs(body)):
                terminal.err(terminal.plain(f"p2pctl: {note}"))
        else:
            body = with_folder(client, flags, started, working_dir, no_cwd=no_cwd, yes=yes)
        ids, response = _submit_one(client, body, flags, idempotency_key or new_key())
    if not wait:
        return Answer(response, ids)
    return _wait(call, client, ids, response, seconds, has_array=has_array)


def _field_of(flag: str) -> tuple[str, Callable[[Any], Any] | None]:
    return FIELDS.get(flag, (flag.replace("-", "_"), None))


def job_of(flags: Mapping[str, Any], command: Sequence[str], *, uploaded: Path | None = None) -> dict[str, Any]:
    """The body of one job. `uploaded` is its working directory, if it has one. Raises Usage naming the flag."""
    body: dict[str, Any] = {}
    for flag, given in flags.items():
        where, read = _field_of(flag)
        if given is None or given == []:
            continue
        try:
            value = read(given) if read is not None else given
        except units.InvalidValue as error:
            raise Usage(f"--{flag}: {error}") from None
        into = body
        *outer, last = where.split(".")
        for name in outer:
            into = into.setdefault(name, {})
        into[last] = value
    if command:
        submission.check_not_quoted(command)
        body["command"] = list(command)
    if "outputs" in body:
        body["outputs"] = submission.declared_outputs(body["outputs"], body.get("cwd"), command, uploaded)
    return body


def _in_flags(error: Failed, flags: Iterable[str]) -> Failed:
    """The same error, naming the flag instead of the field."""
    field = error.field
    for flag in flags:
        where, _ = _field_of(flag)
        if field and (field == where or field.startswith((f"{where}.", f"{where}["))):
            more = field[len(where) :].lstrip(".")
            name = f"--{flag} {more}" if more and not more.startswith("[") else f"--{flag}"
            return Failed(f"{name}: {error.sentence}", error.hint, status=error.status)
    return error


def with_folder(
    client: Client, flags: dict[str, Any], command: list[str], given: str, *, no_cwd: bool, yes: bool
) -> dict[str, Any]:
    """The body of a job whose folder has been sent, once all flags have been found right."""
    from p2p.cli import working_folder

    try:
        folder = working_folder.find(given)
        place = working_folder.place_in(folder, flags["cwd"], no_cwd=no_cwd, has_command=bool(command))
        body = job_of({**flags, "cwd": place}, command, uploaded=folder)
        working = working_folder.WorkingFolder(folder)
        if place is not None and not working.has(place):
            raise Usage(f"--cwd: of {place} nothing travels", "--no-cwd begins at the top of the folder")
        return {**body, **working.send(client, yes=yes)}
    except Usage as error:
        error.sentence = error.sentence if error.sentence.startswith("-") else f"--working-dir: {error.sentence}"
        raise


def _full_ids(client: Client, depends_on: list[str] | None) -> list[str] | None:
    """Completes the ids of ``--depends-on``."""
    try:
        return depends_on and [dependency(client, one) for one in listed(depends_on)]
    except CliError as error:
        error.sentence = f"--depends-on: {error.sentence}"
        raise


def _submit_one(client: Client, body: dict[str, Any], flags: Iterable[str], key: str) -> tuple[list[str], Any]:
    try:
        response = client.post_once("/jobs", body, key=key)
    except Unknown as error:
        error.hint = f"to repeat it without creating a duplicate, add --idempotency-key {key}"
        raise
    except Failed as error:
        raise _in_flags(error, flags) from None
    return [response["id"]], response


def _submit_file(client: Client, file: Path, *, yes: bool) -> tuple[list[str], Any, bool]:
    """The ids, the response, and whether one of the jobs is an array."""
    from p2p.cli import jobs_file, jobs_folders

    jobs = jobs_folders.send_folders(client, jobs_file.read(file), file, yes=yes)
    with terminal.progress("submitting", total=len(jobs)) as bar:
        response = jobs_file.submit(client, jobs, file, bar.done)
    return response["ids"], response, any(job.body.get("array") for job in jobs)


def _refuse_beside_file(flags: dict[str, Any], command: list[str] | None, no_cwd: bool) -> None:
    given = [name for name, value in flags.items() if value not in (None, [])] + (["no-cwd"] if no_cwd else [])
    if given:
        raise Usage(f"--{given[0]}: goes with no --file", "the file says it all, job by job")
    if command:
        raise Usage(f"--file: goes with no command, and {command[0]!r} is one")


def _wait(
    call: Call, client: Client, ids: list[str], response: Any, within: float | None, *, has_array: bool
) -> Answer:
    from p2p.cli.commands.logs import show_to_the_end, until_over

    many = len(ids) > 1 or has_array or "count" in response
    if call.as_json or many:
        answer = until_over(client, ids, within)
        return answer._replace(data={**response, **answer.data})
    return show_to_the_end(client, ids[0], within)
