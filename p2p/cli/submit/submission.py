"""The parts of a job that ``p2pctl submit`` must work out or check: command, start directory, input and outputs."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any
from urllib.parse import quote

from config import secret_names
from config.documents import Unreadable, decode
from coordination.jobs import exposure
from coordination.jobs.received import as_record, job_path
from coordination.jobs.values.image_paths import follows_docker
from coordination.jobs.values.output_paths import contains
from p2p.cli.client import CliClient
from p2p.cli.ids import full_id
from p2p.cli.output.terminal import say
from p2p.system import portable
from p2p.system.errors import CliError, CommandFailed, Usage

MAX_STDIN_BYTES = 256 << 10
MOST_REUSED = 20  # jobs that are reported individually
MOST_SHARED_CHARS = 130  # of a job's name in those of its components, which have at most 200
OF_WHOLE_JOB = ("name", "stdin", "publish", "notify")  # only a job's first component inherits them
SHELLS = ("sh", "bash", "dash", "ksh", "zsh", "fish")
CLUSTERS = ("dask", "ray")
INTERPRETERS = re.compile(r"python[0-9.]*|perl|ruby|node|R|Rscript|julia")
_IN_JOB_FOLDER = (
    "the new job starts in this job's folder, which exists only on this node and is deleted later; "
    "add --working-dir . to upload it, or use `p2pctl submit --no-cwd`"
)
_BRINGS_FILES = ("cwd", "working_dir", "image", "from", "inputs", "setup", "kind")
Warn = Callable[[str], None]

_say_once = functools.cache(say)


def post_components(client: CliClient, bodies: Sequence[dict[str, Any]], key: str) -> dict[str, Any]:
    """Submits the components of one job, and responds as for that job alone."""
    try:
        response = client.post_once("/jobs", {"jobs": with_component_names(bodies)}, key=key)
    except CommandFailed as error:
        if place := re.match(r"jobs\[(\d+)\]\.?(.*)", error.field):
            error.sentence = f"component {bodies[int(place[1])]['component']['name']}: {place[2]}: {error.sentence}"
        raise
    id = response["ids"][0]
    record = client.read(job_path(id))
    submitted = {"id": id, "number": record["number"], "created": response["created"][0]}
    return submitted | ({"count": record["count"]} if "count" in record else {})


def is_other_component(body: Mapping[str, Any]) -> bool:
    """Whether this is a component other than the first, which stands for the job."""
    return "of" in body.get("component", ())


def of_other_components(changes: dict[str, Any]) -> dict[str, Any]:
    """Those of the changes to a job that also apply to its components after the first."""
    return {name: value for name, value in changes.items() if name not in (*OF_WHOLE_JOB, "command")}


def with_component_names(bodies: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """The components of one job, named ``JOB`` and ``JOB/COMPONENT``. `JOB` defaults to the first component's name."""
    first, *others = bodies
    name = first.get("name") or first["component"]["name"]
    named = [body | {"name": f"{name[:MOST_SHARED_CHARS]}/{body['component']['name']}"} for body in others]
    return [first | {"name": name}, *named]


def declared_outputs(job: Mapping[str, Any], command: Sequence[str], uploaded: Path | None) -> list[str]:
    from p2p.cli.submit import output_options

    paths, cwd = job["outputs"], job.get("cwd")
    if follows_docker(job.get("image_mode")):
        return output_options.in_container(paths)
    hint = "with --image-mode docker, an output can be anywhere in the container" if job.get("image") else ""
    if uploaded is None:
        return output_options.relative_to(Path(cwd).expanduser() if cwd is not None else None, paths, hint)
    outputs = output_options.relative_to(uploaded / (cwd or ""), paths, hint)
    if warning := output_options.absolute_path_warning(paths, outputs, command):
        say(warning)
    return outputs


def under_engine(command: Sequence[str], settings: Mapping[str, Any]) -> list[str]:
    """Prefixes the command with the launcher for Dask, Ray or torchrun (`p2p.features.engines`), if the settings ask
    for one. It replaces a launcher that the command has, as in the output of ``job --spec``."""
    cluster, torchrun, per_node = map(settings.get, ("cluster", "torchrun", "nproc-per-node"))
    if cluster is not None and cluster not in CLUSTERS:
        raise Usage(f"--cluster: must be {' or '.join(CLUSTERS)}")
    if cluster is not None and torchrun:
        raise Usage("--cluster: cannot be combined with --torchrun")
    if per_node is not None and not torchrun:
        raise Usage("--nproc-per-node: requires --torchrun")
    if cluster is None and not torchrun:
        return list(command)
    command = command[len(launcher_of(command)) :]
    if not command:
        raise Usage(f"--{'torchrun' if torchrun else 'cluster'}: needs a command", "-- python train.py")
    check_not_quoted(command)
    many = [] if per_node is None else ["--nproc-per-node", str(per_node)]
    return ["p2p-engine", cluster or "torchrun", *many, "--", *command]


def launcher_of(command: Sequence[str]) -> list[str]:
    """The words that `under_engine` has put before a command."""
    return list(command[: command.index("--") + 1]) if "--" in command and command[0] == "p2p-engine" else []


def pass_own_secrets_by_name(body: dict[str, Any]) -> None:
    """Inside a job, moves copies of that job's secrets from `env`, which may be stored in clear, to `secrets`. A short
    value under another variable stays, because it may be equal by chance."""
    own = secret_names.by_variable(filter(None, os.environ.get(secret_names.VARIABLE, "").split(",")))
    for variable, value in list(body.get("env", {}).items()):
        sources = [variable, *own] if len(value) >= secret_names.SHORTEST_MASKED else [variable]
        if name := next((own[source] for source in sources if source in own and os.environ.get(source) == value), None):
            body["env"] = {other: text for other, text in body["env"].items() if other != variable}
            body["secrets"] = {variable: name} | body.get("secrets", {})


def report_reuse(jobs: Sequence[Mapping[str, Any]], ids: list[str], is_cached: Iterable[bool]) -> None:
    """Prints which jobs of a batch were not created because of `cache`."""
    reused = [
        f"{job.get('name') or 'the job'} is unchanged, so {id} is reused; to refresh it: p2pctl rerun {id}"
        for job, id, cached in zip(jobs, ids, is_cached, strict=False)
        if cached
    ]
    if len(reused) > MOST_REUSED:
        reused = [f"{len(reused):,} of {len(jobs):,} jobs are unchanged, so earlier ones are reused"]
        reused[0] += "; to refresh one: p2pctl rerun ID"
    for line in reused:
        say(line)


def warn_about_outputs(jobs: Iterable[Mapping[str, Any]], warn: Warn = say) -> None:
    """Those that a directory of the host has already, or that are followed. Call it before the jobs are submitted."""
    if jobs := [job for job in jobs if job.get("outputs")]:
        from p2p.transfer.sending import earlier_outputs

        if warning := earlier_outputs.on_host(jobs):
            warn(warning)
    for job in (job for job in jobs if "component" in job and not is_other_component(job)):
        for path, source in job["component"].get("follow", {}).items():
            is_covered = any(contains(output, path) for output in job["outputs"])
            if is_covered and job.get("project"):  # it comes back with the project
                continue
            if is_covered or any(contains(path, output) for output in job["outputs"]):
                warn(f"the followed folder {path} is not among the job's outputs; p2pctl fetch JOB/{source} gets it")


def warn_about_missing_folder(client: CliClient, jobs: Iterable[Mapping[str, Any]], warn: Warn = say) -> None:
    """Checks the first job that starts in a directory of the host. A job that starts later is skipped, because its
    directory may exist by then."""
    folders = (job.get("cwd") for job in jobs if not any(map(job.get, ("depends_on", "from", "not_before", "image"))))
    if folder := next(
        (path for path in folders if isinstance(path, str) and path[:1] == "/" and "{" not in path), None
    ):
        with suppress(CliError):  # only a warning is lost
            if client.get(f"/directory?path={quote(os.fsencode(folder))}")["exists"] is False:
                fix = "upload it with --working-dir . or `p2pctl run`, or start elsewhere with --cwd DIR or --no-cwd"
                warn(f"warning: the job starts in {folder}, which no node has; {fix}")


def warn_about_open_ports(jobs: Iterable[Mapping[str, Any]], warn: Warn = say) -> None:
    if warning := exposure.warning(jobs):
        warn(warning)


def standard_input(command: Sequence[str], *, wanted: bool | str, source: IO[bytes]) -> str | None:
    """Read standard input only if `wanted`, because reading it inside a shell's ``while read`` loop would consume the
    loop's lines. Raises Usage for an interpreter that would wait for its script on standard input. A project file
    gives the text itself as `wanted`."""
    if isinstance(wanted, str):
        return wanted
    if wanted:
        if source.isatty():
            end = "Ctrl-Z and Enter" if portable.WINDOWS else "Ctrl-D"
            say(f"--stdin: type the job's whole input, and end it with {end}; the job is submitted after that")
            say("to type into a running program, such as a debugger, start it in `p2pctl jobs shell`")
        raw = source.read(MAX_STDIN_BYTES + 1)
        if len(raw) > MAX_STDIN_BYTES:
            raise Usage(f"--stdin: takes at most {MAX_STDIN_BYTES >> 10} KiB", "put it into a file that the job reads")
        try:
            return decode(raw, may_be_binary=True)
        except Unreadable as error:
            raise Usage(f"--stdin: {error.sentence}", "put other data into a file that the job reads") from None
    name, words = Path(command[0]).name if command else "", list(command[1:])
    if (name in SHELLS and (not words or words[0] == "-s")) or (INTERPRETERS.fullmatch(name) and words in ([], ["-"])):
        raise Usage(
            f"{name} reads its script from standard input, and a job has none",
            f"p2pctl submit --stdin -- {' '.join(command)} < SCRIPT, or name the script: -- {name} SCRIPT",
        )
    return None


def check_not_quoted(command: Sequence[str]) -> None:
    """Raises Usage if the whole command is one quoted argument. No program has such a name, and the job would fail only
    after three attempts."""
    first, blank, _ = command[0].partition(" ")
    if len(command) == 1 and blank and "/" not in first:
        raise Usage(
            f"'{command[0][:80]}' is a single argument, and no program has that name",
            f"without the quotes: -- {first} …; for a line of shell: -- sh -c '…'",
        )


def folder_of(cwd: str | None, *, no_cwd: bool, has_command: bool, image_mode: str | None = None) -> str | None:
    """Where a job's process starts: the current folder, as with HyperQueue and Slurm, because ``python train.py`` is
    not found elsewhere. None means the job's own folder on its node: with --no-cwd, and for a job whose command comes
    from its kind. No node has the folders of a client on macOS or Windows, so there `cwd` is a path on the node.
    With an `image_mode` like Docker's, it is a path in the container."""
    if no_cwd and cwd is not None:
        raise Usage("--no-cwd: cannot be combined with --cwd")
    if no_cwd or (cwd is None and not has_command):
        return None
    if not portable.LINUX or follows_docker(image_mode):
        return cwd
    try:
        if cwd is not None and (cwd == "~" or cwd.startswith("~/")):
            return cwd  # quoted in the shell: it means the home of the node's user
        start = Path.cwd() / (cwd or "")
    except FileNotFoundError:
        raise Usage("--cwd: the current folder is gone", "change to another directory, or use --no-cwd") from None
    if is_in_job_folder(start):
        _say_once(_IN_JOB_FOLDER)
    return str(start)


def is_in_job_folder(path: str | Path) -> bool:
    """Whether this process is part of a job, and `path` is in that job's own folder."""
    folder = os.environ.get("P2P_JOB_DIR")
    return bool(folder and Path(os.path.realpath(path)).is_relative_to(os.path.realpath(folder)))


def note_on_inputs(body: Mapping[str, Any]) -> str | None:
    """A warning for a job without a working directory, if it may miss files where it starts."""
    inputs = [*body.get("inputs", ()), *body.get("from", ())]
    if follows_docker(body.get("image_mode")) or (not inputs and (portable.LINUX or "cwd" in body)):
        return None
    if "cwd" in body:
        return f"the job starts in {body['cwd']}; its inputs are not there, but in $P2P_INPUT_DIR"
    provided = {path.partition("/")[0] for path in inputs}
    for word in body.get("command", ()):
        path = portable.with_slashes(os.path.normpath(word))
        if not path.startswith("/") and path.partition("/")[0] not in provided and os.path.isfile(path):  # noqa: PTH113 - accepts any text
            folder = "a folder with only its inputs" if inputs else "an empty folder"
            return (
                f"the job starts in {folder}, so {word} will not be there; "
                "add --working-dir . to upload the current directory"
            )
    return None


def missing_file(jobs: Iterable[Mapping[str, Any]], beside: Path) -> str:
    """The program or script in `beside` that the first job without files would run, or ""."""
    job = next((job for job in jobs if not any(map(job.get, _BRINGS_FILES))), {})
    for word in job.get("command", ())[:2]:
        if not word.startswith("/") and os.path.isfile(beside / word):  # noqa: PTH113 - never raises
            return str(word)
    return ""


def sources_of(client: CliClient, given: Mapping[str, Any], best: str | None) -> dict[str, dict[str, Any]]:
    """The field `from` with full ids. `best` applies to each array. Raises CliError."""
    try:
        found = {path: source | {"job": full_id(client, source["job"])} for path, source in given.items()}
    except CliError as error:
        error.sentence = f"--from: {error.sentence}"
        raise
    if best is not None:
        arrays = [source for source in found.values() if "counts" in as_record(client.get(f"/jobs/{source['job']}"))]
        if not arrays:
            raise Usage("--best: requires an array in --from", "p2pctl submit --from ARRAY:model --best val -- …")
        for source in arrays:
            source["best"] = best
    return found
