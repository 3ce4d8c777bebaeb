"""A job as it is submitted: the fields of `job_fields`, and the rules between them.

`JobSpec` is the body of ``POST /jobs``. It rejects unknown fields, so that a misspelling is never ignored. Files that
people write are validated with ``strict=False``, which converts between text and numbers. The error of a rule starts
with the field to which it is attributed.

`kinds` supplies defaults, and `coordination.queue.state_machine` handles a job once it is accepted.
"""

from __future__ import annotations

from functools import cache
from typing import Any

from pydantic import model_validator

from config.typed import join
from coordination.errors import InvalidInput
from coordination.jobs.declaration import declarations
from coordination.jobs.experiments.objective import check_direction
from coordination.jobs.grids import Grid
from coordination.jobs.job_fields import DeclaredFields
from coordination.jobs.limits import ENV_NAME, INPUT_MODE, RESERVED_ENV
from coordination.jobs.values import (
    choices,
    environment_files,
    images,
    kept_paths,
    name_params,
    output_paths,
    publish_if,
    services,
)
from coordination.jobs.values.image_paths import PLAIN
from coordination.jobs.values.sources import is_in_place


class JobSpec(DeclaredFields, defer_build=False):
    """A job as submitted. A field that is ``null`` takes the default of the job's kind."""

    @model_validator(mode="after")
    def _check_rules(self) -> JobSpec:
        _check_pipeline(self)
        _check_follow(self)
        _check_patterns(self)
        _check_cache(self)
        _check_grid(self)
        _check_variables(self)
        _check_folders(self)
        _check_command(self)
        _check_environment(self)
        _check_image(self)
        _check_stop_early(self)
        _check_service(self)
        _check_interactive(self)
        _check_component(self)
        return self


def check_directions(job: JobSpec) -> None:
    """Raises InvalidInput if a default direction contradicts the name of its metric. This is no rule of `JobSpec`,
    because stored definitions and schedules with such a mistake must still load."""
    field = "publish_if"
    try:
        publish_if.check_directions(job.publish_if)
        if job.stop_early is not None:
            field = "stop_early"
            check_direction(job.stop_early.partition(",")[0])
        for path, source in getattr(job, "from").items():
            if source.best is not None:
                field = join("from", path, "best")
                check_direction(source.best)
    except ValueError as error:
        raise InvalidInput(field, str(error)) from None


def _check_pipeline(job: JobSpec) -> None:
    _check_needs(job, "publish")
    sources = getattr(job, "from")
    if sources and (both := sources.keys() & job.inputs.keys()):
        raise ValueError(f"from: {min(both)[:80]!r} is also the path of an input")
    if output_paths.is_on_host(job.own_cwd or "") and any(map(is_in_place, sources)):
        raise ValueError(
            "from: the path '.' needs a directory of the job's own, but its cwd is on the node; "
            "upload a working directory (--working-dir), or use another path"
        )
    if not job.folder and (sources or job.publish):
        raise ValueError(f"{'from' if sources else 'publish'}: a job without a folder has no files")
    if job.publish is not None and job.service and job.nodes > 1:
        raise ValueError("publish: only a service on one node can publish; let a triggered job do this work instead")
    if job.publish is not None and (job.is_array or job.nodes > 1):
        what, best = ("an array", " --best METRIC") if job.is_array else ("a job on several nodes", "")
        raise ValueError(
            f"publish: {what} has several sets of outputs; publish them from a following job: "
            f"--from JOB:in{best} --publish {job.publish} -- sh -c 'cp -R in/. \"$P2P_OUTPUT_DIR\"'"
        )


def _check_follow(job: JobSpec) -> None:
    if not job.follow:
        return
    _reject_for(job, "a job with `follow`", cache=(job.cache, "its inputs change while it runs"))
    for path, text in job.follow.items():
        try:
            choices.check_followed(name_params.PLACEHOLDER.sub("1", text))
        except ValueError as error:
            raise ValueError(f"follow: {error}") from None
        others = job.input_paths
        others.remove(path)
        for other in others:
            if output_paths.contains(path, other) or output_paths.contains(other, path):
                raise ValueError(f"follow: {path[:80]!r} overlaps {other[:80]!r}, which gets files too")


def _check_patterns(job: JobSpec) -> None:
    if job.service and job.publish is not None:
        if not job.outputs or not {output_paths.WHOLE_DIRECTORY, kept_paths.NONE}.isdisjoint(job.outputs):
            raise ValueError("outputs: a service publishes each path that matches one; give them, such as 'batches/*'")
        if output_paths.is_on_host(job.own_cwd or ""):
            problem = "a service that publishes needs a directory of its own, which a roll-back can take from it"
            raise ValueError(f"cwd: {problem}; upload a working directory (--working-dir)")
        return
    for path in job.outputs:
        try:
            output_paths.check_plain(path)
        except ValueError as error:
            raise ValueError(f"outputs: {error}") from None


def _check_cache(job: JobSpec) -> None:
    if not job.cache:
        return
    if job.working_dir is None and job.own_cwd is not None:
        raise ValueError("cache: cannot detect changes to a directory on the node; upload it with --working-dir")
    if any("://" in name for name in job.inputs.values()):
        raise ValueError("cache: cannot detect changes behind a URL; store the files with `p2pctl files put`")
    if job.publish_if is not None:
        raise ValueError("cache: cannot be combined with publish_if, because a reused job is not judged again")
    if job.samples is not None and job.seed is None:
        raise ValueError("cache: samples differ in each submission unless there is a seed; give one")
    if job.unique_key is not None:
        raise ValueError("cache: cannot be combined with a unique_key; it prevents duplicates in the same way")


def _check_grid(job: JobSpec) -> None:
    _check_needs(job, "samples", "grid")
    if job.grid is None:
        return
    if job.array is not None or job.slurm is not None:
        raise ValueError("grid: cannot be combined with `array` or `slurm`; `at_once` limits its concurrent runs")
    if both := job.params.keys() & Grid(job.grid, job.samples).names:
        raise ValueError(f"grid: {min(both)} is also a param; give it either one value or several")


def _check_variables(job: JobSpec) -> None:
    for name in job.env:
        if not ENV_NAME.fullmatch(name):
            raise ValueError(f"env: {name[:40]!r} is not an environment variable's name")
        if name == INPUT_MODE:
            if job.env[name] not in ("auto", "copy", "overlay"):
                raise ValueError(f"env: {INPUT_MODE} must be auto, copy or overlay")
        elif RESERVED_ENV.match(name):
            raise ValueError(f"env: {name[:40]!r} is set by the node and cannot be given")
    for name in job.secrets:
        if not ENV_NAME.fullmatch(name):
            raise ValueError(f"secrets: {name[:40]!r} is not an environment variable's name; give VARIABLE=NAME")
        if RESERVED_ENV.match(name) or name in job.env:
            raise ValueError(f"secrets: {name[:40]!r} is already set by {'env' if name in job.env else 'the node'}")


def _check_folders(job: JobSpec) -> None:
    if job.image_mode != PLAIN and (job.cwd or "").startswith("~"):
        raise ValueError("cwd: in this image_mode it is a path in the container, where ~ is not expanded")
    if job.working_dir is not None and job.cwd is not None and job.own_cwd is not None:
        if job.cwd.startswith("/") or ".." in job.cwd.split("/"):
            raise ValueError("cwd: with working_dir it is a path inside that folder")
    elif job.cwd is not None and not job.cwd.startswith(("/", "~/")) and job.cwd != "~":
        raise ValueError("cwd: must be an absolute path, or begin with ~/, the home of its node's user")
    _check_needs(job, "working_dir")
    if not job.folder and (job.working_dir or job.inputs or job.stdin is not None):
        raise ValueError("folder: working_dir, inputs and stdin are put into the job's folder, so they need one")
    if not job.folder and job.slurm is not None:
        raise ValueError("folder: a Slurm batch script is put into the job's folder, so it needs one")
    if not job.folder and job.metrics:
        raise ValueError("metrics: the output of a job without a folder (folder: false, --no-folder) is discarded")
    if not job.folder and job.outputs:
        raise ValueError("outputs: a job without a folder (folder: false, --no-folder) cannot keep files")
    if not job.folder and job.resume_with:
        raise ValueError("resume_with: a job without a folder (folder: false, --no-folder) has no snapshots")


def _check_command(job: JobSpec) -> None:
    if job.is_array and "array_index" in job.params:
        raise ValueError("params: array_index is set by the array and cannot be given")
    if job.kind == "command" and job.command is None and job.image_mode == PLAIN:
        raise ValueError("command: a job of kind 'command' needs a command")


def _check_environment(job: JobSpec) -> None:
    if job.environment is not None:
        if job.working_dir is None:
            raise ValueError("environment: names a file in a working_dir, and there is none")
        environment_files.format_of(job.environment)
    _check_needs(job, "setup")


def _check_image(job: JobSpec) -> None:
    if job.image is None:
        _check_needs(job, "image")
        return
    if job.environment is not None:
        raise ValueError("environment: cannot be combined with an image; add packages to an image with setup")
    if job.slurm is not None:
        raise ValueError("image: a Slurm batch script cannot run in an image; start the container in the script")
    if not job.folder:
        raise ValueError("image: a job without a folder (folder: false, --no-folder) cannot run in an image")
    if job.env.get(INPUT_MODE) == "overlay":
        raise ValueError(f"env: a job with an image gets copies of its inputs, so {INPUT_MODE} cannot be overlay")
    if images.PASSWORD in job.env:
        raise ValueError(f"env: {images.PASSWORD} would be stored with the job; give it as a secret (--secret)")
    if (images.PASSWORD in job.secrets) != (images.USERNAME in job.secrets or images.USERNAME in job.env):
        raise ValueError(f"secrets: the login to a registry needs both {images.USERNAME} and {images.PASSWORD}")


def _check_stop_early(job: JobSpec) -> None:
    if job.stop_early is not None:
        if not job.is_array:
            raise ValueError("stop_early: compares runs with each other, so it needs an array or a grid")
        if job.nodes > 1:
            raise ValueError("stop_early: is not supported for jobs with several nodes")
        if not job.folder:
            raise ValueError("stop_early: a job without a folder (folder: false, --no-folder) has no metrics")


def _check_service(job: JobSpec) -> None:
    _check_needs(job, "service")
    if not job.service:
        return
    if job.name is None:
        raise ValueError("name: a service needs a name (--name), by which it is reached")
    if not services.NAME.fullmatch(name_params.PLACEHOLDER.sub("x", job.name)):
        raise ValueError(f"name: {services.NAME_RULE}")
    if job.share and job.port is None:
        raise ValueError("share: a shared service needs a port (--port), which is the only one that others can reach")
    for text in job.inputs.values():
        if choices.is_late(text) and "=" in text:
            problem = f"a service chooses {text.partition('=')[0][:80]} at each start"
            raise ValueError(f"inputs: {problem}; to keep one version, write NAME@NUMBER")
    _reject_for(
        job,
        "a service",
        interactive=(job.interactive, "an interactive job is never restarted"),
        array=(job.array, "only a kind with `populate.pending` gives it replicas"),
        grid=(job.grid, "only a kind with `populate.pending` gives it replicas"),
        max_attempts=(job.max_attempts, "it is restarted indefinitely, except after no_retry_exit_codes"),
        unique_key=(job.unique_key, "its name is unique already"),
        cache=(job.cache, "it never completes"),
        publish_if=(job.publish_if, "it has no final result to judge; let a triggered kind judge its versions"),
    )


def _check_interactive(job: JobSpec) -> None:
    _check_needs(job, "interactive")
    if not job.interactive:
        return
    _reject_for(
        job,
        "an interactive job",
        array=(job.array, "it is a single session"),
        grid=(job.grid, "it is a single session"),
        max_attempts=(job.max_attempts not in (None, 1), "it never runs a second time"),
        cache=(job.cache, "its result depends on what the user does"),
        resume_with=(job.resume_with, "it never runs a second time"),
    )


def _check_component(job: JobSpec) -> None:
    if job.component is not None:
        _reject_for(
            job,
            "a component",
            grid=(job.grid, "its copies are alike; use `count`"),
            stop_early=(job.stop_early, "its copies are not compared"),
            service=(job.service, "it ends with its job"),
            interactive=(job.interactive, "it may be restarted"),
            cache=(job.cache, "its result depends on the other components"),
            unique_key=(job.unique_key, "all components are created together"),
            slurm=(job.slurm, "a batch script starts its own steps"),
        )


def _check_needs(job: JobSpec, *needed: str) -> None:
    """Rejects the fields that are declared to need one of these, unless that one is set too."""
    values = vars(job)
    for name, default, other, message in _needing(needed):
        if values[name] != default and not values[other]:
            raise ValueError(f"{name}: {message}")


@cache
def _needing(needed: tuple[str, ...]) -> list[tuple[str, Any, str, str]]:
    return [
        (name, JobSpec.model_fields[name].get_default(call_default_factory=True), *field.needs)
        for other in needed
        for name, field in declarations(JobSpec).items()
        if field.needs and field.needs[0] == other
    ]


def _reject_for(job: JobSpec, what: str, **conflicts: tuple[Any, str]) -> None:
    """Raises ValueError for the first field that is set, or if the job has no folder. Each keyword is a field, with
    its value and the reason against it."""
    for name, (value, reason) in conflicts.items():
        if value:
            raise ValueError(f"{name}: is not possible for {what}, because {reason}")
    if not job.folder:
        raise ValueError(f"folder: {what} needs a folder, so folder: false (--no-folder) is not possible")
