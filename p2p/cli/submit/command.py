"""``p2pctl submit``: its flags, and the request that they make."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from coordination.http.connection import new_key
from coordination.jobs.received import as_submitted
from coordination.jobs.values.image_paths import follows_docker
from p2p.cli import short_help
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, option
from p2p.cli.client import CliClient
from p2p.cli.complete import a_file, a_group, a_job, a_kind, a_node
from p2p.cli.job_numbers import numbering
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.cli.submit import job_body, submission
from p2p.cli.submit.submission import Warn
from p2p.jobfile import job_flags, job_settings, job_start
from p2p.jobfile.job_settings import JobSettings, key_of
from p2p.system import units
from p2p.system.errors import CommandFailed, UnknownResult, Usage
from p2p.transfer.sending import git_state

if TYPE_CHECKING:
    from coordination.jobs.records import Submitted, SubmittedBatch

app = typer.Typer()
NEEDS, LIFE, PLACE = "Resources and placement", "Scheduling and retries", "Environment and files"
GRID, SERVICE = "Grids", "Services and interactive jobs"
SIZE = "such as 16G or 500M; MiB without a unit"
SHELL = "shell"  # marks the options that ``shell`` and ``notebook`` have too


def _flag(name: str, metavar: str, help: str, panel: str, complete: Any = None) -> Any:
    return option(f"--{name}", metavar, help, complete, rich_help_panel=panel)


def _switch(names: str, help: str, panel: str) -> Any:
    return flag(names, help, rich_help_panel=panel)


_Command = short_help.of(
    {
        "Job": ["--name", "--wait", "--file", "--array", "--grid"],
        "Resources": ["--gpus", "--gpu-memory", "--cpus", "--memory", "--nodes", "--time-limit"],
        "Code and files": ["--working-dir", "--environment", "--env", "--input", "--output", "--resume-with"],
        "Scheduling": ["--priority", "--max-attempts", "--depends-on"],
    },
    [
        "p2pctl submit --gpus 1 --working-dir . --output out --wait -- python train.py",
        "p2pctl submit --working-dir . --grid lr=1e-3,1e-2 -- python train.py --lr {lr}",
    ],
)


@command(app, "submit", cls=_Command, context_settings={"allow_interspersed_args": False})
def submit(
    call: Invocation,
    command: Annotated[list[str] | None, argument("-- COMMAND…", "Command and arguments, run without a shell.")] = None,
    wait: Annotated[bool, flag("--wait", "Stream the job's output and return its exit code.")] = False,
    file: Annotated[
        Path | None,
        option("--file", "FILE", "Job file: YAML, JSON, or one command per line. Other options override it."),
    ] = None,
    array: Annotated[
        str | None, option("--array", "RANGE", "Array indexes: 1-100, 1-100:2 or 1,5,9-20. Add %5 to run 5 at a time.")
    ] = None,
    name: Annotated[str | None, option("--name", "TEXT", "Name of the job or service."), SHELL] = None,
    kind: Annotated[
        str | None, option("--kind", "KIND", "Job template from config/jobs.yaml, which sets defaults.", a_kind)
    ] = None,
    param: Annotated[
        list[str] | None, option("--param", "NAME=VALUE", "Value for {NAME} in the command. Repeatable.")
    ] = None,
    grid: Annotated[
        list[str] | None,
        _flag(
            "grid",
            "NAME=VALUES",
            "Values for {NAME}, such as lr=1e-3,1e-2. Each combination is one run. With --samples also a range: "
            "uniform(A,B), loguniform(A,B) or randint(A,B). Repeatable.",
            GRID,
        ),
    ] = None,
    grid_file: Annotated[
        Path | None, _flag("grid-file", "FILE", "CSV file with a header of names and one run per row.", GRID)
    ] = None,
    samples: Annotated[
        int | None, _flag("samples", "N", "Number of runs to draw at random from the grid.", GRID)
    ] = None,
    seed: Annotated[int | None, _flag("seed", "N", "Seed for --samples (default: a random one).", GRID)] = None,
    at_once: Annotated[
        int | None, _flag("at-once", "N", "Maximum number of concurrent runs of the grid.", GRID)
    ] = None,
    stop_early: Annotated[
        str | None,
        _flag(
            "stop-early",
            "METRIC",
            "Metric by which poor runs are stopped early: val if lower is better, or acc:max. Runs are compared after "
            "2, 6, 18, … reports, and the best third continues. To change that: val,after=5,factor=2.",
            GRID,
        ),
    ] = None,
    cpus: Annotated[
        float | None, _flag("cpus", "N", "Number of CPU cores, which may be a fraction (default: 1).", NEEDS), SHELL
    ] = None,
    memory: Annotated[
        str | None, _flag("memory", "SIZE", f"Memory to reserve and enforce, {SIZE}.", NEEDS), SHELL
    ] = None,
    disk: Annotated[str | None, _flag("disk", "SIZE", f"Free disk space required, {SIZE}.", NEEDS), SHELL] = None,
    gpus: Annotated[int | None, _flag("gpus", "N", "Number of GPUs per node (default: 0).", NEEDS), SHELL] = None,
    gpu_memory: Annotated[
        str | None, _flag("gpu-memory", "SIZE", f"Free memory required on each GPU, {SIZE}.", NEEDS), SHELL
    ] = None,
    gpu_model: Annotated[
        str | None,
        _flag("gpu-model", "PATTERN", "GPU model, such as a100, RTX-4090, A100-80GB or A100|H100.", NEEDS),
        SHELL,
    ] = None,
    gpu_share: Annotated[
        float | None, _flag("gpu-share", "PART", "Fraction of one GPU, such as 0.5. Requires --gpus 1.", NEEDS), SHELL
    ] = None,
    min_compute_capability: Annotated[
        str | None,
        _flag("min-compute-capability", "X.Y", "Minimum CUDA compute capability, such as 8.0.", NEEDS),
        SHELL,
    ] = None,
    label: Annotated[
        list[str] | None, _flag("label", "NAME=VALUE", "Label that the node must have. Repeatable.", NEEDS), SHELL
    ] = None,
    not_label: Annotated[
        list[str] | None,
        _flag("not-label", "NAME=VALUE", "Label that the node must not have. Repeatable.", NEEDS),
        SHELL,
    ] = None,
    not_node: Annotated[
        list[str] | None, _flag("not-node", "NODE", "Node that must not run the job. Repeatable.", NEEDS), SHELL
    ] = None,
    anti_affinity: Annotated[
        str | None,
        _flag("anti-affinity", "WORD", "Tag that keeps jobs apart: a node runs at most one job with it.", NEEDS),
        SHELL,
    ] = None,
    node: Annotated[str | None, _flag("node", "NODE", "Run only on this node.", NEEDS, a_node), SHELL] = None,
    nodes: Annotated[
        int | None, _flag("nodes", "N", "Number of nodes that start the job together (default: 1).", NEEDS)
    ] = None,
    routes: Annotated[
        str | None,
        _flag("routes", "RULE", "Network routes between the job's nodes: prefer (default), require or ignore.", NEEDS),
    ] = None,
    cluster: Annotated[
        str | None,
        _flag("cluster", "ENGINE", "Start a dask or ray cluster for the command on the job's nodes.", PLACE),
    ] = None,
    torchrun: Annotated[
        bool, _switch("--torchrun", "Launch the command with torchrun, one process per GPU.", PLACE)
    ] = False,
    nproc_per_node: Annotated[
        int | None, _flag("nproc-per-node", "N", "Processes per node for --torchrun (default: one per GPU).", PLACE)
    ] = None,
    priority: Annotated[
        int | None, _flag("priority", "N", "Priority from 0 to 100; higher starts first (default: 50).", LIFE), SHELL
    ] = None,
    group: Annotated[
        str | None,
        _flag("group", "GROUP", "Fair-share group. The cluster is shared fairly between groups.", LIFE, a_group),
        SHELL,
    ] = None,
    time_limit: Annotated[
        str | None,
        _flag(
            "time-limit",
            "TIME",
            "Time limit per attempt: 90, 5m, 1h30m or 1-12:00:00. A bare number is seconds, not minutes as in sbatch.",
            LIFE,
        ),
        SHELL,
    ] = None,
    grace: Annotated[
        str | None, _flag("grace", "TIME", "Time between SIGTERM and SIGKILL (default: 30s).", LIFE), SHELL
    ] = None,
    lost_after: Annotated[
        str | None,
        _flag(
            "lost-after",
            "TIME",
            "Time that the job's node may be unreachable before a retry; at least one lease, normally 30s "
            "(default: a tenth of the run time, up to 10m; one lease for a service).",
            LIFE,
        ),
        SHELL,
    ] = None,
    max_attempts: Annotated[
        int | None, _flag("max-attempts", "N", "Maximum number of attempts (default: 3).", LIFE)
    ] = None,
    retry_backoff: Annotated[
        str | None,
        _flag("retry-backoff", "TIME", "Delay before the first retry, doubled each time (default: 10s).", LIFE),
    ] = None,
    no_retry_on: Annotated[
        list[str] | None,
        _flag("no-retry-on", "CODES", "Exit codes that fail the job without a retry, such as 2,64-78.", LIFE),
    ] = None,
    cuda_devices: Annotated[
        str | None,
        _flag("cuda-devices", "HOW", "Format of CUDA_VISIBLE_DEVICES: uuid (default) or index.", PLACE),
        SHELL,
    ] = None,
    depends_on: Annotated[
        list[str] | None,
        _flag(
            "depends-on",
            "ID",
            "Job or array that must complete first. ID:ended accepts any result, ID:failed only a failure. Repeatable.",
            LIFE,
            a_job,
        ),
    ] = None,
    notify: Annotated[
        list[str] | None,
        _flag(
            "notify",
            "EVENTS",
            "Events that send a notification: begin, end (any result) or fail, such as end,fail. An e-mail address in "
            "the list replaces your own (see `p2pctl jobs notify`).",
            LIFE,
        ),
        SHELL,
    ] = None,
    not_before: Annotated[
        str | None, _flag("not-before", "WHEN", "Earliest start: +2h, 2026-01-31T08:00 (local) or Unix seconds.", LIFE)
    ] = None,
    unique_key: Annotated[
        str | None,
        _flag("unique-key", "TEXT", "If an unfinished job has this key, return its id and submit nothing.", LIFE),
    ] = None,
    cache: Annotated[
        bool | None,
        _switch("--cache", "Reuse an earlier job with the same code, command, environment and inputs.", LIFE),
    ] = None,
    idempotency_key: Annotated[
        str | None, _flag("idempotency-key", "KEY", "Key of an earlier submission to repeat without a duplicate.", LIFE)
    ] = None,
    preemptible: Annotated[
        bool | None,
        _switch("--preemptible/--not-preemptible", "Whether higher-priority jobs may preempt this job.", LIFE),
        SHELL,
    ] = None,
    fence: Annotated[
        str | None,
        _flag(
            "fence",
            "FENCE",
            "With `strict`, a disconnected node kills the job before its lease expires. With `attempt` "
            "(default), the job keeps running.",
            LIFE,
        ),
    ] = None,
    on_hang: Annotated[
        str | None,
        _flag(
            "on-hang",
            "ACTION",
            "Response to a hang: `warn`, `restart`, or `resume`, which restarts only a job that has a snapshot "
            "(default: resume).",
            LIFE,
        ),
    ] = None,
    signal: Annotated[
        str | None,
        _flag("signal", "WHOM", "Who gets SIGTERM first: the `main` process (default) or the whole `group`.", LIFE),
    ] = None,
    env: Annotated[
        list[str] | None,
        _flag("env", "NAME[=VALUE]", "Environment variable. NAME alone copies your value. Repeatable.", PLACE),
        SHELL,
    ] = None,
    secret: Annotated[
        list[str] | None,
        _flag(
            "secret",
            "[VARIABLE=]NAME",
            "Secret (see `p2pctl jobs secrets`) to pass in the environment and mask in the logs. Repeatable.",
            PLACE,
        ),
        SHELL,
    ] = None,
    trusted_only: Annotated[
        bool | None,
        _switch("--trusted-only", "Keep the job off untrusted nodes, such as rented machines.", PLACE),
        SHELL,
    ] = None,
    cwd: Annotated[
        str | None,
        _flag("cwd", "DIR", "Directory in which the job starts (default: the current directory).", PLACE),
        SHELL,
    ] = None,
    no_cwd: Annotated[bool, _switch("--no-cwd", "Start in the job's own folder on its node.", PLACE), SHELL] = False,
    no_folder: Annotated[
        bool, _switch("--no-folder", "Skip the job's folder and logs, to run many short commands faster.", PLACE)
    ] = False,
    working_dir: Annotated[
        str | None,
        _flag("working-dir", "DIR", "Directory to upload. Each job starts in its own copy.", PLACE),
        SHELL,
    ] = None,
    yes: Annotated[bool, _switch("--yes", "Upload more than 1 GiB without confirmation.", PLACE), SHELL] = False,
    image: Annotated[
        str | None,
        _flag(
            "image", "REF", "Container image to run in, such as python:3.12. Uses Docker, Podman or Apptainer.", PLACE
        ),
        SHELL,
    ] = None,
    image_mode: Annotated[
        str | None,
        _flag(
            "image-mode",
            "MODE",
            "How --image runs: `docker` applies its ENTRYPOINT, CMD, WORKDIR and home as `docker run` does, "
            "`no-entrypoint` skips the first, and `plain` applies only its ENV (default: plain; for run, docker).",
            PLACE,
        ),
        SHELL,
    ] = None,
    environment: Annotated[
        str | None,
        _flag(
            "environment",
            "FILE",
            "File in --working-dir that defines the job's packages: requirements.txt, environment.yml, pyproject.toml, "
            "setup.py, pixi.toml or a lock file. The environment is built once per cluster.",
            PLACE,
        ),
        SHELL,
    ] = None,
    setup: Annotated[
        str | None,
        _flag("setup", "LINE", "Shell command that prepares --working-dir, run once per node.", PLACE),
        SHELL,
    ] = None,
    setup_depends: Annotated[
        list[str] | None,
        _flag(
            "setup-depends",
            "PATH",
            "File, directory, input or pattern that --setup may read; repeatable. Default: the node finds out.",
            PLACE,
        ),
        SHELL,
    ] = None,
    input: Annotated[
        list[str] | None,
        _flag(
            "input",
            "NAME[:PATH]",
            "Named file (see `p2pctl files`) to place in the job's folder, PATH=URL to download, or hf://ORG/MODEL. "
            "Repeatable.",
            PLACE,
            a_file,
        ),
        SHELL,
    ] = None,
    from_: Annotated[
        list[str] | None,
        _flag(
            "from",
            "JOB[:PATH]",
            "Job or array to wait for. Its outputs are placed at PATH (default: JOB) in the job's folder, an array's "
            "at PATH/INDEX. With JOB:. they are at the paths where JOB wrote them. Repeatable.",
            PLACE,
            a_job,
        ),
        SHELL,
    ] = None,
    best: Annotated[
        str | None,
        _flag(
            "best",
            "METRIC",
            "Take only the best run of each array in --from: the lowest METRIC, or the highest with METRIC:max. "
            "METRIC:last and METRIC:last:max compare the last values.",
            PLACE,
        ),
        SHELL,
    ] = None,
    publish: Annotated[
        str | None,
        _flag(
            "publish",
            "NAME",
            "Named file that gets the job's outputs as a new version when it completes, or each save of a service.",
            PLACE,
        ),
    ] = None,
    output: Annotated[
        list[str] | None,
        _flag(
            "output",
            "PATH",
            "File or directory to keep, relative to where the job runs. It is replicated while the job runs, restored "
            "before a retry, and downloaded by `p2pctl fetch`. `none` keeps nothing (default: all that the job writes "
            "in its uploaded folder). Repeatable.",
            PLACE,
        ),
        SHELL,
    ] = None,
    resume_with: Annotated[
        list[str] | None,
        _flag(
            "resume-with",
            "ARGUMENTS",
            "Arguments to append to the command when a retry's restored snapshot has the path in them: '--resume "
            "out/last.pt'. A pattern such as out/checkpoint-* gives the newest match. Repeatable.",
            PLACE,
        ),
    ] = None,
    restore: Annotated[
        str | None,
        _flag(
            "restore",
            "FILES",
            "Files that each of the --nodes gets before a retry: those of `all` nodes (default), or only its `own`.",
            PLACE,
        ),
    ] = None,
    metric: Annotated[
        list[str] | None,
        _flag(
            "metric",
            "NAME=PATTERN",
            "Metric to read from the job's output, as the first group of a regular expression: 'val=val loss "
            r"(\S+)'. Repeatable. TensorBoard, Lightning and Hugging Face files need no pattern.",
            PLACE,
        ),
    ] = None,
    stdin: Annotated[bool, _switch("--stdin", "Pass standard input, up to 256 KiB, to the job.", PLACE)] = False,
    service: Annotated[
        bool | None, _switch("--service", "Restart the job whenever it exits, and reach it by its --name.", SERVICE)
    ] = None,
    port: Annotated[
        int | None, _flag("port", "PORT", "Port of the service (default: the only one on which it listens).", SERVICE)
    ] = None,
    ready_path: Annotated[
        str | None,
        _flag(
            "ready-path",
            "PATH",
            "HTTP path that responds with a status below 400 while the service is ready, such as /health "
            "(default: it is ready while it listens).",
            SERVICE,
        ),
    ] = None,
    share: Annotated[
        list[str] | None,
        _flag(
            "share",
            "USER,…",
            "Other users who may connect to the service's --port, or `members` for all members. Repeatable.",
            SERVICE,
        ),
    ] = None,
    interactive: Annotated[
        bool | None, _switch("--interactive", "Never run the job a second time, and stop it when it is idle.", SERVICE)
    ] = None,
    idle_timeout: Annotated[
        str | None,
        _flag(
            "idle-timeout", "TIME", "Idle time after which an interactive job stops; 0: never (default: 1h).", SERVICE
        ),
        SHELL,
    ] = None,
    within: Annotated[
        str | None, option("--within", "TIME", "Maximum time for --wait (5m, 1h30m) before exiting with 124.")
    ] = None,
) -> CommandResult:
    """Submit a job, a job array or a file of jobs, and print the ids.

    The job's kind (a template in config/jobs.yaml, chosen with --kind) can override the defaults shown here. As in
    Slurm, the job starts in your current directory, which must exist on its node (shared storage, or the same checkout
    everywhere). Otherwise the attempt fails with an error. With --no-cwd, the job starts in its own empty folder. That
    is also the default for jobs from --file and for jobs whose command comes from their kind, but a file with one
    command per line runs in your current directory.

    --working-dir uploads a directory, without the files that git ignores (outside a repository, those that .gitignore
    files list). Rules in .p2pignore take precedence: for example, !/data/ includes an ignored folder. A symbolic link
    that points outside the directory stays a link. The job starts in its copy at --cwd, or at your current directory if
    that is inside the upload, or at the top with --no-cwd. With --input or --from, and neither --working-dir nor --cwd,
    the job starts in a folder that holds only its inputs.

    --output names a file or directory that the program writes, such as its checkpoint directory. It is not the job's
    log file. The path may contain {array_index} and the names of params in braces. An array without --working-dir
    shares one directory, so each of its paths must contain {array_index}.

    --grid and --grid-file submit one array whose runs are named by their values. {NAME} is replaced in the command,
    --output, --resume-with, --name, --env and --cwd. Values are passed exactly as written. Put a value that contains a
    comma in double quotes: --grid 'layers="64,64",128'.

    --cluster dask and --cluster ray start that engine on all --nodes and run the command once. The command finds the
    cluster automatically, and the cluster stops when the command exits. The engine must be installed in the command's
    Python environment.

    --service restarts the job indefinitely, with a backoff and without a default time limit, until it is cancelled.
    `p2pctl jobs port-forward NAME` reaches it, also from inside another job. Other commands accept its name as an id.

    --wait streams the job's stdout and stderr, across retries and node restarts, and returns the job's exit code (see
    `p2pctl wait --help`). Ctrl-C leaves the job running. With several jobs, --wait prints no job output.

    Each submission has an idempotency key. If the response is lost, the request is resent for up to 30 seconds without
    creating a duplicate.
    """
    options = dict(locals())
    flags, seconds = job_body.settings_of_options(options), time_to_wait(options)
    client, has_array, names = call.client(), array is not None, list[str]()
    if wait:
        client.open_ahead(3)  # for stdout, stderr and the job's record
    response: Submitted | SubmittedBatch
    if file is not None:
        ids, response, has_array, names = _submit_file(client, file, flags, options)
    else:
        started = job_start.under_engine(command or [], flags.fields)
        if (not command and kind is None and not follows_docker(image_mode)) or (command and not command[0]):
            raise Usage("there is no command to submit", "p2pctl submit -- python train.py")
        job_body.resolve(client, flags.fields)
        if working_dir is None:
            has_command = bool(command) and not (input or from_)
            start = submission.folder_of(cwd, no_cwd=no_cwd, has_command=has_command, image_mode=image_mode)
            body = job_body.job_of(flags.fields | {"cwd": start}, started)
            git_state.add_to([body])
            if not no_cwd and (note := submission.note_on_inputs(body)):
                say(note)
        else:
            body = job_body.with_folder(client, flags.fields, started, yes=yes)
        ids, response = submit_one(client, body, flags.spelled, idempotency_key or new_key())
        has_array = has_array or "grid" in body
    numbered = numbering(client.get)
    named = [terminal.plain(f"{numbered(id)}  {name}") for id, name in zip(ids, names, strict=False)]
    if named and (wait or not terminal.is_terminal(sys.stdout)):  # scripts read the ids from standard output
        terminal.err("\n".join(named))
        named = []
    if not wait:
        return CommandResult(response, named or ids)
    return wait_for(call, client, ids, response, seconds, has_array=has_array)


def parameters() -> list[inspect.Parameter]:
    """The options of `submit`, for the commands that have them too."""
    return list(inspect.signature(submit, eval_str=True).parameters.values())[1:]


def time_to_wait(options: Mapping[str, Any]) -> float | None:
    """The seconds of ``--within``, which are validated before anything is submitted. Raises Usage."""
    seconds = units.time_of("within", options["within"])
    if seconds is not None and not options["wait"]:
        raise Usage("--within: requires --wait")
    return seconds


def _as_written(error: CommandFailed, spelled: Mapping[str, str]) -> CommandFailed:
    """The same error, naming the flag or key that set the field, or else the flag that would set it."""
    flags = (job_body.flag_of(parameter.name) for parameter in parameters() if parameter.name != "command")
    others = {job_flags.field_of(flag)[0]: f"--{flag}" for flag in flags if flag != "grid-file"}
    name = key_of(error.field, {**others, **spelled})
    if name == error.field:
        return error
    name = re.sub(r"^(--[\w-]+)\.", r"\1 ", name)
    return CommandFailed(f"{name}: {error.sentence}", error.hint, status=error.status)


def submit_one(
    client: CliClient, body: JsonObject, spelled: Mapping[str, str], key: str, *others: JsonObject, warn: Warn = say
) -> tuple[list[str], Submitted]:
    """`others` are the components after the first, if `body` is one. `spelled` is that of `JobSettings`."""
    submission.warn_about_outputs([body], warn)
    try:
        if "component" in body:
            response = as_submitted(submission.post_components(client, [body, *others], key))
        else:
            response = as_submitted(client.post_once("/jobs", body, key=key))
    except UnknownResult as error:
        error.hint = f"to repeat it without creating a duplicate, add --idempotency-key {key}"
        raise
    except CommandFailed as error:
        raise _as_written(error, spelled) from None
    submission.warn_about_missing_folder(client, [body], warn)
    submission.warn_about_open_ports([body], warn)
    submission.print_seeds(client, [body], [response["id"]])
    submission.report_reuse([body], [response["id"]], [response.get("cached", False)])
    return [response["id"]], response


def _submit_file(
    client: CliClient, file: Path, flags: JobSettings, options: Mapping[str, Any]
) -> tuple[list[str], SubmittedBatch, bool, list[str]]:
    """The ids, the response, whether one of the jobs is an array, and the jobs' names if they are named steps."""
    from p2p.cli.submit import jobs_file
    from p2p.jobfile import reader

    if options["idempotency_key"] is not None:
        raise Usage("--idempotency-key: cannot be combined with --file", "give each job in the file a unique-key")
    if options["command"]:
        raise Usage(f"--file: cannot be combined with a command ({options['command'][0]!r})")
    fields = flags.fields
    for_file = {} if "from" in fields else {"best": fields.pop("best", None)}  # else it is about the sources of --from
    job_body.resolve(client, fields)
    flags.fields = fields | for_file | job_body.job_of(fields, [])
    jobs = jobs_file.send_folders(client, reader.read(file, flags, note=say), file, yes=options["yes"])
    git_state.add_to([job.body for job in jobs])
    submission.warn_about_outputs(job.body for job in jobs)
    with terminal.progress("submitting", total=len(jobs)) as bar:
        response = jobs_file.submit(client, jobs, file, bar.done)
    jobs.sort(key=lambda job: job.step or 0)
    submission.warn_about_missing_folder(client, (job.body for job in jobs))
    submission.warn_about_open_ports(job.body for job in jobs)
    jobs = [job for job in jobs if not job_settings.is_other_component(job.body)]
    submission.print_seeds(client, (job.body for job in jobs), response["ids"])
    names = [job.body.get("name") or "" for job in jobs if job.step is not None]
    return response["ids"], response, any(job.body.get("array") or job.body.get("grid") for job in jobs), names


def wait_for(
    call: Invocation,
    client: CliClient,
    ids: list[str],
    response: Submitted | SubmittedBatch,
    within: float | None,
    *,
    has_array: bool,
) -> CommandResult:
    from p2p.cli.jobs.logs import show_to_the_end, until_over

    many = len(ids) > 1 or has_array or "count" in response
    if call.as_json or many:
        answer = until_over(client, ids, within)
        return answer._replace(data={**response, **answer.data})
    return show_to_the_end(client, ids[0], within)
