"""The parts of a job that ``p2pctl submit`` works out or checks, such as its input and outputs, and its warnings."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any
from urllib.parse import quote

from config.documents import Unreadable, decode
from coordination.jobs import exposure
from coordination.jobs.received import as_record, job_path
from coordination.jobs.values.image_paths import follows_docker
from coordination.jobs.values.output_paths import contains
from p2p.cli.client import CliClient
from p2p.cli.ids import full_id
from p2p.cli.output.terminal import say
from p2p.jobfile.job_settings import is_other_component, with_component_names
from p2p.jobfile.job_start import start_folder
from p2p.system import portable
from p2p.system.errors import CliError, CommandFailed, Usage

MAX_STDIN_BYTES = 256 << 10
MOST_REUSED = 20  # jobs that are reported individually
SHELLS = ("sh", "bash", "dash", "ksh", "zsh", "fish")
INTERPRETERS = re.compile(r"python[0-9.]*|perl|ruby|node|R|Rscript|julia")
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


def print_seeds(client: CliClient, bodies: Iterable[Mapping[str, Any]], ids: Sequence[str]) -> None:
    """Prints the seed that the leader chose for each job that draws samples without one."""
    for body, id in zip(bodies, ids, strict=True):
        if body.get("samples") and body.get("seed") is None:
            text = f"`p2pctl job {id}` shows the seed of the samples"
            with suppress(CliError, KeyError):  # the job is submitted, so its id must still be printed
                text = f"the samples of {id} were drawn with seed {client.get(f'/jobs/{id}')['seed']}"
            say(text)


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


def folder_of(cwd: str | None, *, no_cwd: bool, has_command: bool, image_mode: str | None = None) -> str | None:
    """Calls `start_folder`, and prints its note only once."""
    return start_folder(cwd, _say_once, no_cwd=no_cwd, has_command=has_command, image_mode=image_mode)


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
