"""The fields of a job. This is the only place where one is declared (see docs/internals/queue.md).

Sizes, times and lists have the same syntax as in flags (`config.units`). `job` adds the rules between the fields, and
`fields` and `stored` derive lists and types from the declarations.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field, PlainSerializer, PlainValidator, WithJsonSchema

from config import secret_names
from config.submitter import MAX_CHARS as MAX_USER_CHARS
from config.units import LATEST, listed
from coordination.jobs.compound_fields import ComponentField, GitState, SlurmBatch, SourceField, SourcePath
from coordination.jobs.declaration import Affects, FieldRoute, InKind, job_field
from coordination.jobs.experiments import metric_patterns
from coordination.jobs.field_types import (
    AS_WRITTEN,
    TIME_SCHEMA,
    Argument,
    DependencyPattern,
    EnvFile,
    ExitCodes,
    GridField,
    InputName,
    InputPath,
    InputPlace,
    KindName,
    LinkTarget,
    NameTemplate,
    Number,
    OutputPath,
    Root,
    Scalar,
    Seconds,
    SecretName,
    ShortWord,
    StrictModel,
    Text,
    Whole,
    argument_list,
    count_as_range,
    halving_rule,
    index_list,
    inputs_by_path,
    one_or_many,
    printable,
    secrets_by_variable,
    short_path_lists,
    small_env_files,
    unix_seconds,
)
from coordination.jobs.limits import ENV_NAME, MAX_STDIN_CHARS
from coordination.jobs.requirements import Requires
from coordination.jobs.values import image_paths, images, output_paths, publish_if, resume_arguments, services
from coordination.jobs.values.indexes import MAX_MEMBERS
from coordination.jobs.values.notify import normalize as normalize_notify
from coordination.jobs.values.sources import MAX_SOURCES, by_path, is_in_place

_ReadyPath = Annotated[
    str,
    Field(max_length=1_000, json_schema_extra={"pattern": f"^{services.READY_PATH.pattern}$"}),
    AfterValidator(services.check_ready_path),
]
_UserName = Annotated[str, Field(min_length=1, max_length=MAX_USER_CHARS), AfterValidator(printable)]
_BOUNDS = {"type": "object", "propertyNames": {"enum": ["min", "max"]}, "additionalProperties": {"type": "number"}}
_THRESHOLDS = {"type": "object", "additionalProperties": {"anyOf": [{"type": "number"}, _BOUNDS]}}
# The type is that of an accepted job. Before `job.check_directions`, a threshold may still be a plain number.
_Condition = Annotated[
    str | dict[str, dict[str, float]],
    PlainValidator(publish_if.normalized),
    PlainSerializer(lambda condition: condition),
    WithJsonSchema({"anyOf": [{"type": "string", "enum": [publish_if.HAS_OUTPUTS]}, _THRESHOLDS]}),
]


_VALID_TIME = "a time with a unit is valid, and not too long"
_SETUP = "shell command that prepares `working_dir`, once per node"
_SUBMITTER = "the submitter: a login name, `populator`, `schedule NAME` or `loop NAME`"


class DeclaredFields(StrictModel, defer_build=True):
    """The base of `JobSpec`, which is the one that validates."""

    kind: KindName = job_field(
        "a kind from jobs.yaml, or one of its aliases; `command` runs any command line",
        "command",
        route=FieldRoute.QUEUE,
        checked="the kind exists",
        in_shell=True,
        is_keyword=False,
    )
    command: Annotated[list[Argument], BeforeValidator(argument_list), Field(min_length=1, max_length=1000)] | None = (
        job_field(
            "the program and its arguments; by default the kind's, or with `image_mode` the image's",
            checked="it is given if the kind and the `image_mode` provide none",
            in_array=True,
            is_keyword=False,
            is_plain=True,
            is_sealed=True,
        )
    )
    params: dict[ShortWord, Scalar] = job_field(
        "values for `{name}` in the command, `env` and `name`",
        dict,
        max_length=100,
        route=FieldRoute.WORKER_ALWAYS,
        checked="the kind, `env` or `name` uses them; whole numbers have at most 64 bits",
        in_array=True,
        is_keyword=False,
        is_plain=True,
        is_sealed=True,
    )
    requires: Requires | None = job_field(
        "resources that the job needs on each node",
        route=FieldRoute.QUEUE,
        kind_default=Requires(),
        checked="gpu_share is for one GPU only; gpu_model is a valid pattern; not_labels does not forbid what labels "
        "requires; sizes are valid",
        in_shell=True,
        is_keyword=False,
    )
    priority: Annotated[Whole, Field(ge=0, le=100)] | None = job_field(
        "jobs with a higher priority start first", route=FieldRoute.QUEUE, kind_default=50, in_shell=True
    )
    group: ShortWord = job_field(
        "fair-share group of the job", "default", route=FieldRoute.QUEUE, in_shell=True, in_kind=InKind.SETTING
    )
    timeout_seconds: Annotated[Seconds, Field(gt=0, le=30 * 86_400)] | None = job_field(
        "time limit of one attempt, in seconds or as `2h30m` or `1-12:00:00`",
        route=FieldRoute.QUEUE,
        checked=_VALID_TIME,
    )
    max_attempts: Annotated[Whole, Field(ge=1, le=100)] | None = job_field(
        "the job fails after this many failed attempts; unless it is set, an attempt that changes files and then "
        "loses its machine or GPU starts the count again",
        route=FieldRoute.QUEUE,
        kind_default=3,
    )
    restart_crashes: bool = job_field(
        "the retry policy of `p2pctl run`, unless `max_attempts` is set: the program's own error is retried only with "
        "`resume_with`, or after 30 s with changed files, and a crash does not count if the attempt had advanced",
        False,
        route=FieldRoute.RECORD,
        affects=Affects.RUN,
        is_keyword=False,
        in_kind=InKind.SETTING,
        is_plain=True,
    )
    long_logs: bool = job_field(
        "whether the node keeps 64 times `work.log_cap_mb` of each log, up to 1 GiB; `p2pctl run` sets it",
        False,
        affects=Affects.NOTHING,
        is_keyword=False,
        is_plain=True,
    )
    piped_logs: bool = job_field(
        "whether the program writes its logs through pipes; `p2pctl run` sets it if its own output is a pipe",
        False,
        affects=Affects.NOTHING,
        is_keyword=False,
        is_plain=True,
    )
    retry_backoff_seconds: Annotated[Seconds, Field(ge=0, le=600)] | None = job_field(
        "delay before the second attempt; it doubles with each retry, up to 600; unless it is set, there is none "
        "after new work was saved, or a machine or GPU was lost",
        route=FieldRoute.QUEUE,
        kind_default=10.0,
        checked=_VALID_TIME,
    )
    depends_on: Annotated[list[Annotated[str, Field(min_length=1, max_length=64)]], BeforeValidator(listed)] = (
        job_field(
            "jobs that must complete first; in a batch, #0 is the first job",
            list,
            max_length=1000,
            json_schema_extra={"x-or": [{"type": "string"}]},
            route=FieldRoute.QUEUE,
            per_request=True,
            checked="these jobs exist, and have not failed",
        )
    )
    unique_key: Annotated[Text, Field(min_length=1, max_length=200)] | None = job_field(
        "if an unfinished job has this key, its id is returned and no job is created; with a user's token, the key "
        "gets the prefix `@USER/`",
        route=FieldRoute.QUEUE,
    )
    cache: bool = job_field(
        "if a job with the same code, command, environment, inputs and dependencies has completed and still has its "
        "outputs, or is unfinished, its id is returned and no job is created",
        False,
        route=FieldRoute.WORKER,
        checked="there is no `unique_key`, no `cwd` on the node, no URL input, no input that is chosen at the "
        "start, no `publish_if`, and no `samples` without a `seed`",
    )
    not_before: Annotated[Number, BeforeValidator(unix_seconds), Field(ge=0, le=LATEST), TIME_SCHEMA] | None = (
        job_field(
            "earliest start: unix seconds, an ISO 8601 time with its UTC offset, or a delay such as `+2h`",
            route=FieldRoute.QUEUE,
            per_request=True,
            checked="the time is valid, and has an offset from UTC",
        )
    )
    nodes: Whole = job_field(
        "number of nodes; above 1 the job is a gang, whose processes all start together",
        1,
        ge=1,
        le=1000,
        route=FieldRoute.RECORD,
        in_kind=InKind.SETTING,
        is_plain=True,
    )
    env: dict[str, Argument] = job_field(
        "environment variables; a value that looks like a credential is stored encrypted",
        dict,
        max_length=200,
        json_schema_extra={"propertyNames": {"pattern": ENV_NAME.pattern}},
        route=FieldRoute.WORKER_ALWAYS,
        checked="it has no variable that the node sets itself",
        in_array=True,
        in_shell=True,
        about_job="environment variables; values that look like credentials are shown as ***",
        is_plain=True,
        is_sealed=True,
    )
    secrets: Annotated[dict[str, SecretName], BeforeValidator(secrets_by_variable)] = job_field(
        "names of secrets (`p2pctl jobs secrets`), by the environment variable that gets the value; "
        "a list has `NAME` or "
        "`VARIABLE=NAME`",
        dict,
        max_length=secret_names.MAX_PER_JOB,
        json_schema_extra={"x-or": [{"type": "array", "items": {"type": "string"}}, {"type": "string"}]},
        per_request=True,
        checked="each secret exists, for the job's user or shared; no variable is in `env` or is set by the node",
        in_shell=True,
        in_kind=InKind.PROGRAM,
    )
    trusted_only: bool = job_field(
        "whether the job is kept off untrusted nodes, such as rented machines, even if it has no secrets",
        False,
        in_shell=True,
        in_kind=InKind.SETTING,
    )
    confine: bool = job_field(
        "whether the job is confined for any owner, and cannot use `P2P_TOKEN`; a node that cannot confine "
        "jobs runs it with a warning",
        False,
        route=FieldRoute.RECORD,
        in_shell=True,
        is_keyword=False,
        in_kind=InKind.SETTING,
    )
    cwd: Annotated[Text, Field(min_length=1, max_length=4096)] | None = job_field(
        "where the job starts: an absolute path, ~/… in the home of the node's user, or with `working_dir` a path "
        "inside that directory; by default `working_dir`, or else the attempt's own folder",
        route=FieldRoute.WORKER_ALWAYS,
        checked="it begins with / or ~/; with `working_dir` it is a path inside that folder",
        in_shell=True,
        is_keyword=False,
        in_kind=InKind.PROGRAM,
        is_plain=True,
    )
    grace_seconds: Annotated[Seconds, Field(ge=0, le=3600)] | None = job_field(
        "time between SIGTERM and SIGKILL to all processes of the job",
        route=FieldRoute.WORKER_ALWAYS,
        kind_default=30.0,
        checked=_VALID_TIME,
        affects=Affects.RUN,
        is_plain=True,
    )
    lost_after_seconds: Annotated[Seconds, Field(gt=0, le=86_400)] | None = job_field(
        "how long the job's node may be silent before another attempt starts; at least one lease; by default a tenth "
        "of the time since the attempt started or last saved, at most ten minutes, and for a `service` one lease",
        route=FieldRoute.RECORD,
        checked=_VALID_TIME,
        affects=Affects.RUN,
        about_job="null: derived from the unsaved work",
        in_kind=InKind.SETTING,
        is_plain=True,
    )
    fence: Literal["attempt", "strict"] = job_field(
        "behaviour of a disconnected node; strict: kill the job before its lease expires; attempt: keep it running",
        "attempt",
        route=FieldRoute.WORKER_ALWAYS,
        affects=Affects.RUN,
        in_kind=InKind.SETTING,
        is_plain=True,
    )
    on_hang: Literal["warn", "restart", "resume"] = job_field(
        "response to a hang; warn: only report it; restart: also start another attempt; resume: restart only if the "
        "job has a snapshot; a `service` or an `interactive` job has warn by default",
        "resume",
        route=FieldRoute.RECORD,
        affects=Affects.RUN,
        in_kind=InKind.SETTING,
    )
    signal: Literal["main", "group"] = job_field(
        "which processes get SIGTERM; main: the main process first, and the others when it has exited or is idle "
        "after a quarter of the grace period; group: all processes together",
        "main",
        route=FieldRoute.WORKER_ALWAYS,
        affects=Affects.RUN,
        in_kind=InKind.SETTING,
        is_plain=True,
    )
    cuda_devices: Literal["uuid", "index"] = job_field(
        "how CUDA_VISIBLE_DEVICES names the job's GPUs; index is for programs that expect numbers",
        "uuid",
        route=FieldRoute.WORKER_ALWAYS,
        affects=Affects.RUN,
        in_shell=True,
        in_kind=InKind.SETTING,
    )
    working_dir: Root | None = job_field(
        "the root of an uploaded tree; the job runs in a copy of it",
        in_array=True,
        in_shell=True,
        is_keyword=False,
        about_job="root of the uploaded tree; the job runs in a copy of it",
        about_array="root of the uploaded tree; each run gets a copy of it",
        about_claim="root of the uploaded tree; the job runs in a copy of it",
    )
    image: Annotated[str, Field(max_length=500), AfterValidator(images.checked)] | None = job_field(
        "a container image to run the command in, such as `python:3.12`; the node needs Docker, Podman or Apptainer",
        checked="it is a valid reference; the job has a folder, and neither `environment` nor `slurm`; "
        f"`{images.PASSWORD}` is a secret, and comes with `{images.USERNAME}`",
        in_array=True,
        in_shell=True,
        about_array="container image of each run",
        in_kind=InKind.PROGRAM,
    )
    image_mode: Literal["plain", "docker", "no-entrypoint"] = job_field(
        "how the `image` is run; docker: as by `docker run`, with its ENTRYPOINT, CMD, WORKDIR and the home of its "
        "USER, and an absolute `cwd`, input or output is in the container; no-entrypoint: likewise, without the "
        "ENTRYPOINT; plain: only with its files and ENV",
        "plain",
        checked="there is an `image`",
        needs=("image", "says how an image is run, and there is none"),
        in_array=True,
        in_shell=True,
        in_kind=InKind.PROGRAM,
    )
    environment: InputPath | None = job_field(
        "a file in `working_dir` that defines the job's packages: a requirements file, `environment.yml`, "
        "`pyproject.toml`, `setup.py`, `pixi.toml` or a lock file; it is built once per cluster and activated",
        checked="there is a `working_dir`; the file's name shows its format",
        in_array=True,
        in_shell=True,
        about_array="file in `working_dir` that defines the packages",
        in_kind=InKind.PROGRAM,
    )
    setup: Annotated[Argument, Field(min_length=1)] | None = job_field(
        "a shell command that prepares `working_dir`; it runs once on each node, and again when a file that it read "
        "has changed",
        checked="there is a `working_dir`",
        needs=("working_dir", "prepares a working_dir, and there is none"),
        in_array=True,
        in_shell=True,
        about_job=_SETUP,
        about_array=_SETUP,
        in_kind=InKind.PROGRAM,
        is_sealed=True,
    )
    setup_depends: Annotated[list[DependencyPattern], BeforeValidator(one_or_many)] = job_field(
        "the files, directories and inputs that `setup` may read, as paths or patterns; by default the node finds out",
        list,
        max_length=100,
        json_schema_extra={"x-or": [{"type": "string"}]},
        checked="there is a `setup`; each is inside `working_dir`",
        needs=("setup", "lists the files that a setup reads, and there is no setup"),
        in_array=True,
        in_shell=True,
        about_array="files that `setup` depends on, besides those that it opens",
        in_kind=InKind.PROGRAM,
    )
    links: dict[InputPath, LinkTarget] = job_field(
        "symbolic links to create in `working_dir`: absolute targets on the node, by path; `p2pctl` and `Client` set "
        "it for links that lead out of the directory",
        dict,
        max_length=100,
        checked="there is a `working_dir`; each path is inside it, overlaps no other link or input, and holds no "
        "output",
        needs=("working_dir", "describes a working_dir, and there is none"),
        in_array=True,
        in_shell=True,
        is_keyword=False,
        about_job="symbolic links in its working directory: targets on the node, by path",
        about_array="symbolic links in each working directory: targets on the node, by path",
        about_claim="symbolic links to create in `working_dir`: targets by path",
    )
    not_sent: Annotated[dict[Text, list[Text]], AfterValidator(short_path_lists)] = job_field(
        "the paths that were left out of `working_dir`, by the rule that ignores them; used to explain a failure, and "
        "to create the directories of declared outputs; `p2pctl` and `Client` set it",
        dict,
        max_length=100,
        checked="there is a `working_dir`; it has at most 4,000 characters",
        needs=("working_dir", "describes a working_dir, and there is none"),
        affects=Affects.NOTHING,
        in_shell=True,
        is_keyword=False,
        about_job="paths that were left out of its working directory, by rule",
        about_claim="paths that were left out of `working_dir`, by rule",
        is_plain=True,
    )
    env_files: Annotated[dict[InputPath, EnvFile], AfterValidator(small_env_files)] = job_field(
        "the contents of `.env` files in base64, by their paths in `working_dir`; they are stored encrypted, and are "
        "in no output unless `outputs` names the file itself; `p2pctl` and `Client` set it",
        dict,
        max_length=secret_names.MAX_ENV_FILES,
        is_new=True,
        checked=f"there is a `working_dir`; each is valid base64; they have at most "
        f"{secret_names.MAX_ENV_FILES_BYTES >> 10} KiB in all",
        needs=("working_dir", "describes a working_dir, and there is none"),
        in_shell=True,
        is_keyword=False,
        about_job="the `.env` files of its working directory, by path; their contents are shown as ***",
        about_claim="the `.env` files to create in `working_dir`: sealed contents by path",
        is_sealed=True,
    )
    project: Root | None = job_field(
        "the root of an uploaded manifest with the modification times of `working_dir`; the output `.` then covers "
        "all of that directory, and results report times and deletions; `p2pctl` and `Client` set it",
        checked="there is a `working_dir`",
        needs=("working_dir", "describes a working_dir, and there is none"),
        affects=Affects.NOTHING,
        is_keyword=False,
        about_job="root of the manifest that was uploaded with its working directory",
        about_claim="root of the manifest that was uploaded with `working_dir`",
        is_plain=True,
    )
    git: GitState | None = job_field(
        "the checkout that the job was submitted from, which it gets as `P2P_GIT_COMMIT`, `P2P_GIT_BRANCH` and "
        "`P2P_GIT_DIRTY` (1 if tracked files have uncommitted changes, otherwise 0); `p2pctl` and `Client` set it",
        affects=Affects.NOTHING,
        in_array=True,
        in_shell=True,
        is_keyword=False,
        about_array="the checkout that the array was submitted from",
        is_plain=True,
    )
    rerun_of: ShortWord | None = job_field(
        "id of the job that this one was derived from; `p2pctl rerun` sets it",
        route=FieldRoute.RECORD,
        affects=Affects.NOTHING,
        in_array=True,
        is_keyword=False,
        about_array="the job that the array was derived from",
        is_plain=True,
    )
    inputs: Annotated[dict[InputPlace, InputName], BeforeValidator(inputs_by_path)] = job_field(
        "files to place in the job's folder, by path: a name, `name@3` for that version, or a URL; `name@latest`, "
        "`name@TAG`, `name@last2000`, `name@last30d` and `name@new` are chosen when the job starts; `{param}` in a "
        "name is replaced; a list puts each at the path of its name",
        dict,
        max_length=100,
        json_schema_extra={"x-or": [{"type": "array", "items": {"type": "string"}}, {"type": "string"}]},
        checked="the named files exist, unless they are `@latest` or a window; the kind of `@new` has `populate.after`",
        in_array=True,
        in_shell=True,
        in_kind=InKind.PROGRAM,
        is_sealed=True,
    )
    follow: dict[InputPlace, InputName] = job_field(
        "windows such as `name@last2` or `name@last1h`, by path; they are placed as `inputs` are, and then gain new "
        "versions and lose old ones while the job runs",
        dict,
        max_length=100,
        is_new=True,
        checked="each is a window other than `@new`, or has a version's number; no path overlaps that of an input",
        in_array=True,
        in_kind=InKind.PROGRAM,
    )
    # `from` is a keyword of Python. An alias would have to be named wherever a job is dumped or its fields are listed.
    __annotations__["from"] = Annotated[dict[SourcePath, SourceField], BeforeValidator(by_path)]
    vars()["from"] = job_field(
        "jobs and arrays to wait for, by the path in the job's folder that gets their outputs; an array gives one "
        "folder per run, or only its `best` run; the path `.` puts outputs at their own paths, and takes a list "
        "of sources; a list has `JOB` or `JOB:PATH`; files at `.` replace uploaded ones, and two sources must not "
        "have different files at one path",
        dict,
        max_length=MAX_SOURCES,
        json_schema_extra={"x-or": [{"type": "array", "items": {"type": "string"}}, {"type": "string"}]},
        per_request=True,
        checked="these jobs exist; `best` is for arrays; an array without it has at most 1,000 runs; no path is "
        "also that of an input, or of a declared output of its source; `.` is not for a whole array or a `cwd` on the "
        "node",
        in_shell=True,
    )
    publish: NameTemplate | None = job_field(
        "a file name, in which `{param}` is replaced; when the job completes, its outputs become the newest version "
        "of that name; a `service` instead publishes each of its `outputs` whenever it is saved",
        per_request=True,
        checked="the name does not belong to another user; the job is neither an array nor a gang",
        affects=Affects.NOTHING,
        in_kind=InKind.PROGRAM,
    )
    publish_if: _Condition | None = job_field(
        "thresholds that must all hold for `publish`, on the job's result, or without one on its final metrics: a "
        "number is a minimum, and `{max: 0.3}` a maximum; or `has_outputs`, for a job that may leave none",
        checked="there is a `publish`; each threshold is a finite number; a name such as `loss` has `min` or `max`",
        needs=("publish", "decides whether the job publishes, and there is no publish"),
        affects=Affects.NOTHING,
        in_kind=InKind.PROGRAM,
    )
    outputs: Annotated[list[OutputPath], BeforeValidator(one_or_many)] = job_field(
        "files and directories to keep, relative to where the job runs; they are replicated while it runs and restored "
        "before a retry; by default a user's job keeps all that it writes in a private working directory, and `none` "
        "keeps nothing; the job's record lists them as `output_paths`",
        list,
        max_length=output_paths.MAX_PATHS,
        json_schema_extra={"x-or": [{"type": "string"}, *AS_WRITTEN["x-or"]]},
        stored_as="output_paths",
        checked="each is a relative path without `..`, `~` or variables, and is not inside an input; only a service "
        "that publishes has wildcards; in an array with an absolute `cwd`, each has `{array_index}`",
        in_array=True,
        about_job="the submitted `outputs`: paths relative to where the job runs",
        about_array="the submitted `outputs`: paths relative to where each job runs",
        about_claim="files and directories to keep, relative to where it runs",
        in_kind=InKind.PROGRAM,
    )
    resume_with: Annotated[list[Argument], BeforeValidator(resume_arguments.split)] = job_field(
        "arguments to append to the command if the attempt's restored snapshot has the paths in them; a pattern gives "
        "the newest match; a string is split as by a shell",
        list,
        max_length=resume_arguments.MAX_WORDS,
        json_schema_extra={"x-or": [{"type": "string"}]},
        checked="the job has a folder, and is not `interactive`; a path is in a declared output; a shell script reads "
        "its arguments",
        in_array=True,
        in_kind=InKind.PROGRAM,
        is_sealed=True,
    )
    restore: Literal["all", "own"] = job_field(
        "the files that each node of a gang gets before a retry; all: those of all nodes; own: only those that its "
        "rank wrote, which is faster for programs whose ranks read no others",
        "all",
        affects=Affects.RUN,
        in_kind=InKind.SETTING,
    )
    metrics: Annotated[
        dict[str, Annotated[Text, Field(max_length=metric_patterns.LONGEST_PATTERN)]],
        BeforeValidator(metric_patterns.by_name),
        AfterValidator(metric_patterns.checked),
    ] = job_field(
        "metrics to read from the job's stdout and stderr: by name, a regular expression whose first group is the "
        "number; a list has `NAME=PATTERN`",
        dict,
        json_schema_extra={"x-or": [{"type": "array", "items": {"type": "string"}}, {"type": "string"}]},
        checked=f"there are at most {metric_patterns.MOST_PATTERNS}; each name has only letters, digits and "
        "`_./-@`; each pattern is valid and has a group",
        in_kind=InKind.SETTING,
    )
    stdin: Annotated[Text, Field(max_length=MAX_STDIN_CHARS)] | None = job_field(
        "text for the job's standard input, which is otherwise empty",
        route=FieldRoute.WORKER_ALWAYS,
        is_keyword=False,
        in_kind=InKind.PROGRAM,
        is_sealed=True,
    )
    slurm: SlurmBatch | None = job_field(
        "a Slurm batch script, which the command `p2p-batch` runs; `p2pctl slurm sbatch` sets it",
        checked="its environment has no variable that the node sets itself",
        in_array=True,
        is_keyword=False,
        is_sealed=True,
    )
    folder: bool = job_field(
        "false is for large numbers of short commands: the job gets no folder, its output is discarded, and without "
        "`cwd` it starts in the home of the node's user",
        True,
        checked="it is true with `working_dir`, `inputs`, `outputs`, `metrics`, `stdin` or `slurm`",
        about_claim="false if the job needs no folder and no logs",
        in_kind=InKind.PROGRAM,
        is_plain=True,
    )
    preemptible: bool | None = job_field(
        "whether more urgent jobs may preempt the job",
        route=FieldRoute.RECORD,
        kind_default=True,
        affects=Affects.RUN,
        is_plain=True,
    )
    no_retry_exit_codes: ExitCodes | None = job_field(
        'exit codes, or ranges such as "64-78", that fail the job without a retry; a code or range that starts above '
        "128 also matches signals (128 + N), and 143 matches the time limit",
        route=FieldRoute.QUEUE,
        kind_default=[],
        checked="each is a number from 1 to 255, or a range of them",
    )
    array: (
        Annotated[
            str,
            Field(max_length=1_000, json_schema_extra={"x-or": [{"type": "integer"}]}),
            BeforeValidator(count_as_range),
            AfterValidator(index_list),
        ]
        | None
    ) = job_field(
        'creates one job for each index, such as "0-99" or "1,5,7-9%2" (at most 2 run concurrently); the number 10 '
        "means 1-10",
        route=FieldRoute.QUEUE,
        checked="it is a list of indexes, with at most 100,000 runs and 512 MiB in all",
        is_keyword=False,
    )
    grid: GridField | None = job_field(
        "creates an array with one job for each combination of these values, such as `{lr: [1e-3, 1e-2]}`, or for "
        "each row of a list; with `samples`, a name may have a range such as `loguniform(1e-5,1e-2)`",
        route=FieldRoute.QUEUE,
        checked="it has 1 to 100,000 runs and no duplicates; each name is used as `{name}` and is not in `params`; "
        "there is no `array`",
        is_sealed=True,
    )
    samples: Annotated[Whole, Field(ge=1, le=MAX_MEMBERS)] | None = job_field(
        "number of runs to draw at random from `grid`",
        route=FieldRoute.QUEUE,
        checked="there is a `grid` with at least this many combinations",
        needs=("grid", "are drawn from a grid, and there is none"),
    )
    seed: Annotated[Whole, Field(ge=0, le=10**15)] | None = job_field(
        "seed for `samples`; by default a random one, which the array's record shows",
        route=FieldRoute.QUEUE,
        checked="there are `samples`",
        needs=("samples", "is the seed for `samples`, and there are none; it is not passed to the program"),
    )
    at_once: Annotated[Whole, Field(ge=1, le=MAX_MEMBERS)] | None = job_field(
        "maximum number of concurrent runs of `grid`",
        route=FieldRoute.QUEUE,
        checked="there is a `grid`",
        needs=("grid", "limits a grid, and there is none; an array takes its limit as in 1-100%5"),
    )
    notify: Annotated[list[str], BeforeValidator(listed), AfterValidator(normalize_notify)] = job_field(
        "events that send a notification: `begin`, `end` (any result) and `fail` (the final failure); e-mail addresses "
        "in the list replace the user's own; an array sends one message per event",
        list,
        max_length=20,
        json_schema_extra={"x-or": [{"type": "string"}]},
        route=FieldRoute.RECORD,
        per_request=True,
        checked="each is an event or an e-mail address; with an address there is an event; at most 5 are addresses",
        affects=Affects.NOTHING,
        in_array=True,
        in_kind=InKind.SETTING,
    )
    name: Annotated[str, Field(min_length=1, max_length=200), AfterValidator(printable)] | None = job_field(
        "a name, which `p2pctl` accepts in place of the id; it need not be unique, except that of a `service`",
        route=FieldRoute.WORKER_ALWAYS,
        checked="it has printable characters only",
        affects=Affects.NOTHING,
        in_array=True,
        in_kind=InKind.SETTING,
        is_plain=True,
    )
    user: _UserName | None = job_field(
        "the owner; with a user's token always that user, and otherwise by default the P2P-User header",
        route=FieldRoute.WORKER_ALWAYS,
        in_array=True,
        about_job=_SUBMITTER,
        about_array=_SUBMITTER,
        is_plain=True,
    )
    stop_early: Annotated[Text, Field(max_length=300), AfterValidator(halving_rule)] | None = job_field(
        "the metric by which poor runs of an array or a grid are stopped early: `val` if lower is better, or "
        "`acc:max`; options may follow, as in `val,after=5,factor=2`",
        checked="it names one metric and valid options; the job is an array or a grid, with one node and a folder",
        in_array=True,
    )
    service: bool = job_field(
        "whether the job is restarted whenever it exits, and is reached by its `name`",
        False,
        checked="it has a `name` of letters, digits, `-` and `_` that starts with a letter, and that no unfinished "
        "service of its user has; it has a folder, and no `array`, `grid`, `max_attempts`, `unique_key`, `cache`, "
        "`publish_if` or `interactive`; with `publish` it has `outputs`",
        in_kind=InKind.PROGRAM,
    )
    port: Annotated[Whole, Field(ge=1, le=65_535)] | None = job_field(
        "the TCP port on which a `service` takes requests; by default the only one on which it listens, or else the "
        "only one of those that its command names",
        checked="the job is a `service`",
        needs=("service", "only a service (--service) can have one"),
    )
    ready_path: _ReadyPath | None = job_field(
        "the HTTP path of a readiness probe, such as `/health`; the `service` is ready while a GET returns a status "
        "from 200 to 399 within 3 seconds, and is probed every 5 seconds once it is ready; by default it is ready "
        "while it listens",
        checked="the job is a `service`",
        needs=("service", "only a service (--service) can have one"),
    )
    share: Annotated[list[_UserName], BeforeValidator(listed)] = job_field(
        f"the other users who may connect to the `port` of a `service`, or `{services.MEMBERS}` for all members",
        list,
        max_length=100,
        json_schema_extra={"x-or": [{"type": "string"}]},
        route=FieldRoute.RECORD,
        checked="the job is a `service` with a `port`; each user exists",
        needs=("service", "only a service (--service) can be shared"),
        affects=Affects.NOTHING,
    )
    component: ComponentField | None = job_field(
        "joins jobs and arrays of one batch into a job with components, which start together and end with the first",
        per_request=True,
        checked="the job is in a batch; the components exist and form no cycle; one with "
        "`ports` has one copy; it has a folder, and no `grid`, `service`, `interactive`, `cache`, `unique_key`, "
        "`slurm` or `stop_early`",
        in_array=True,
        is_keyword=False,
    )
    interactive: bool = job_field(
        "whether a person works in the job, as in a shell or a notebook; it never runs a second time, is by default "
        "not `preemptible`, and stops after `idle_seconds`",
        False,
        checked="it has a folder, at most one attempt, and no `array`, `grid` or `cache`",
        is_keyword=False,
    )
    idle_seconds: Annotated[Seconds, Field(ge=0, le=30 * 86_400)] | None = job_field(
        "how long an `interactive` job may be idle before it is stopped; by default one hour; 0: no limit",
        checked=f"the job is `interactive`; {_VALID_TIME}",
        needs=("interactive", "only an interactive job (--interactive) is stopped when it is idle"),
        in_shell=True,
        is_keyword=False,
    )

    @property
    def is_array(self) -> bool:
        return self.array is not None or self.grid is not None

    @property
    def own_cwd(self) -> str | None:
        """The `cwd`, unless it is a directory of the job's container."""
        return image_paths.own_cwd(self.cwd, self.image_mode)

    @property
    def sources(self) -> dict[str, dict[str, Any]]:
        """The field `from`, as plain data."""
        return {path: source.model_dump(exclude_none=True) for path, source in getattr(self, "from").items()}

    @property
    def input_paths(self) -> list[str]:
        """The paths in the job's folder at which files are placed: those of `inputs`, `follow` and `from`. Sources at
        ``.`` are left out, because their files become part of the working directory."""
        return [*self.inputs, *self.follow, *(path for path in getattr(self, "from") if not is_in_place(path))]
