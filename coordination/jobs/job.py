"""What a job is: its fields, limits and states. Decides nothing about when or where it runs.

`JobSpec` is the body of ``POST /jobs`` and rejects everything it does not know: a misspelt field that is
silently ignored costs its author a night. Sizes, times and lists are taken as flags take them (`config.units`). What
people type into files is validated with ``strict=False``: there words stand for numbers, and numbers for words.

Resolution against a kind is `coordination.jobs.kinds`; the life of a job once it is accepted is
`coordination.queue.state_machine`.
"""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Annotated, Any, Literal

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationInfo,
    WithJsonSchema,
    model_validator,
)

from config.submitter import MAX_CHARS as MAX_USER_CHARS
from config.units import LATEST, listed, mib, moment, seconds
from config.urls import check_http_url
from coordination.jobs import output_paths
from coordination.jobs.file_names import split_version
from coordination.jobs.indexes import parse

MAX_JOB_BYTES = 1 << 20
MAX_STDIN_CHARS = 256 << 10
MAX_BATCH_JOBS = 10_000
MAX_SCHEDULES = 1_000
MAX_ARGUMENT_BYTES = 131_071  # Linux MAX_ARG_STRLEN less its NUL: execve refuses longer ones
RESERVED_ENV = re.compile(r"^(P2P_|CUDA_VISIBLE_DEVICES$|RINGRIFT_CLUSTER_AUTH_TOKEN)")
INPUT_MODE = "P2P_INPUT_MODE"  # the one reserved variable that a job may set
ENV_NAME = re.compile(r"^[A-Za-z_][A-Za-z0-9_]*$")
_SURROGATE = re.compile("[\ud800-\udfff]")
_NO_BREAK = re.compile("[\u00a0\u2007\u202f]")
_LITERALS = re.compile(r"\\.|\[\^?\]?[^\]]*\]")
_REPEATS = re.compile(r"[*+?{]")
MAX_REPEATS = 4
_EXIT_CODES = re.compile(r"([0-9]{1,3})(?:-([0-9]{1,3}))?")
FILE_FIELDS = ("working_dir", "setup", "inputs", "links", "not_sent")  # what its worker needs to know of its files
MAX_NOT_SENT_CHARS = 4_000
WORD = r"^[A-Za-z0-9][A-Za-z0-9._:/-]*$"


class JobState(StrEnum):
    """The states of a job. The edges between them are `coordination.queue.state_machine.EDGES`."""

    WAITING = "waiting"
    PENDING = "pending"
    CLAIMED = "claimed"
    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"


IN_PROGRESS = (JobState.CLAIMED, JobState.RUNNING)
NOT_STARTED = (JobState.WAITING, JobState.PENDING)
FINISHED = (JobState.COMPLETED, JobState.FAILED, JobState.CANCELLED)


def _plain(text: str) -> str:
    if "\0" in text:
        raise ValueError("must not contain a NUL character")
    if not text.isascii() and _SURROGATE.search(text):
        raise ValueError("must not contain a lone surrogate: no process could be given it")
    return text


def _shown(text: str) -> str:
    """Replaces no-break spaces, which text from web pages has, by spaces. Joiners within an emoji are allowed."""
    text = _NO_BREAK.sub(" ", text)
    if not text.replace("\u200d", "").isprintable():
        raise ValueError("must be printable: no line breaks, control characters or marks that turn text round")
    return text


def _fits_64_bits(value: Any) -> Any:
    if isinstance(value, int) and not -(1 << 63) <= value < 1 << 63:
        raise ValueError("must be a whole number of at most 64 bits; give a longer one as a string")
    return value


def _whole(value: Any) -> Any:
    """Accepts 3.0 as 3: in JSON both are whole numbers, and some languages write only the first."""
    return int(value) if isinstance(value, float) and value.is_integer() else _not_bool(value)


def _not_bool(value: Any) -> Any:
    if isinstance(value, bool):
        raise ValueError("must be a number, not true or false")
    return value


def _written(value: Any) -> Any:
    """Accepts a number, true or false where a text is expected: as the text that it is written as."""
    if value is None:
        raise ValueError('must be a string, and nothing is given; "", "~" and "null" are text in quotes only')
    if isinstance(value, bool):
        return "true" if value else "false"
    return getattr(value, "written", str(value)) if isinstance(value, int | float) else value


def _capability(value: Any) -> Any:
    text = _written(value) if value is not None else value
    return f"{text}.0" if isinstance(text, str) and text.isascii() and text.isdigit() else text


def _seconds(value: Any) -> Any:
    return seconds(value) if isinstance(value, str) else _not_bool(value)


def _mib(value: Any) -> Any:
    return mib(value) if isinstance(value, str) else _whole(value)


def _argument(text: str) -> str:
    if 4 * len(text) > MAX_ARGUMENT_BYTES and len(text.encode("utf-8", "surrogatepass")) > MAX_ARGUMENT_BYTES:
        raise ValueError(f"must be at most {MAX_ARGUMENT_BYTES:,} bytes (the kernel's limit for one argument)")
    return _plain(text)


def _command(value: Any) -> Any:
    if isinstance(value, str):
        raise ValueError('must be a list of arguments; for a shell line give ["sh", "-c", "…"]')
    return value


def _regex(text: str) -> str:
    """Accepts only patterns that are searched quickly. The thread that applies the journal would hang on (a+)+."""
    if "(?" in text:
        raise ValueError("must not contain (?: groups, comments and flags of that kind are not needed here")
    try:
        re.compile(text)
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"is not a pattern: {error}") from None
    bare = _LITERALS.sub("x", text)
    if re.search(r"\)[*+{]", bare) or len(_REPEATS.findall(bare)) > MAX_REPEATS:
        raise ValueError(f"repeats too much; no group may be repeated, and at most {MAX_REPEATS} of * + ? {{ are taken")
    return text


def _unix_seconds(value: Any, info: ValidationInfo) -> Any:
    """See `config.units.moment`. The validation's context may give the time (``now``, unix seconds), and say that the
    author is at this machine (``local``)."""
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        return _not_bool(value)
    context = info.context or {}
    return moment(value, context.get("now"), local=context.get("local", False))


# What `_unix_seconds` takes; the bounds are those of the field.
_TIME = WithJsonSchema(
    {
        "anyOf": [
            {"type": "number", "minimum": 0, "maximum": LATEST},
            {"type": "string", "format": "date-time"},
            {"type": "string", "pattern": "^\\+[0-9]"},
        ]
    }
)
# ``x-or``: what is accepted besides what pydantic describes (`p2p.api.server.openapi` writes it out).
_AS_WRITTEN: dict[str, Any] = {"x-or": [{"type": "number"}, {"type": "boolean"}]}
_WITH_UNIT: dict[str, Any] = {"x-or": [{"type": "string", "pattern": "^ *[+.]?[0-9]"}]}
_NO_NUL: dict[str, Any] = {"pattern": "^[^\\x00]*$"}
Text = Annotated[str, AfterValidator(_plain), Field(json_schema_extra=_NO_NUL)]
Argument = Annotated[
    str, BeforeValidator(_written), AfterValidator(_argument), Field(json_schema_extra=_NO_NUL | _AS_WRITTEN)
]
Whole = Annotated[int, BeforeValidator(_whole)]
Number = Annotated[float, BeforeValidator(_not_bool)]
Seconds = Annotated[float, BeforeValidator(_seconds), Field(json_schema_extra=_WITH_UNIT)]
Mib = Annotated[int, BeforeValidator(_mib), Field(json_schema_extra=_WITH_UNIT)]
ShortWord = Annotated[str, Field(min_length=1, max_length=64, pattern=WORD)]
# A node that describes its API says which kinds it knows where this is (`p2p.api.server.openapi`).
KindName = Annotated[ShortWord, Field(json_schema_extra={"x-kind": True})]
Scalar = Annotated[Annotated[Text, Field(max_length=10_000)] | bool | int | float, AfterValidator(_fits_64_bits)]


def exit_codes(codes: list[int | str]) -> str:
    """The text in which the queue keeps exit codes: ``[2, "64-78"]`` becomes ``"2,64-78"``, in order. Raises
    ValueError with a sentence."""
    if not codes:
        return ""
    spans = []
    for code in codes:
        text = str(code).strip()
        match = _EXIT_CODES.fullmatch(text)
        low, high = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
        if not 1 <= low <= high <= 255:
            raise ValueError(f"{text[:20]!r} is neither an exit code (1 to 255) nor a range of them such as '64-78'")
        spans.append((low, high))
    return ",".join(f"{low}-{high}" if low < high else str(low) for low, high in sorted(set(spans)))


def is_exit_code_of(codes: str, exit_code: int | None) -> bool:
    """Whether an exit code is in a text that `exit_codes` wrote."""
    if not codes or exit_code is None:
        return False
    spans = (span.partition("-") for span in codes.split(","))
    return any(int(low) <= exit_code <= int(high or low) for low, _, high in spans)


def _exit_codes(value: list[int | str]) -> list[int | str]:
    exit_codes(value)
    return value


def _path_inside(path: str) -> str:
    """A path in a job's folder, as it would be written without detours."""
    steps = [step for step in path.split("/") if step not in ("", ".")]
    if path.startswith("/") or ".." in steps or not steps:
        raise ValueError(f"{path[:80]!r} is no path inside the job's folder")
    return "/".join(steps)


def _input_name(text: str) -> str:
    if "://" not in text:
        split_version(text)
    check_http_url(text)
    return text


def _by_path(value: Any) -> Any:
    """Turns a list of names into paths of the same names."""
    if isinstance(value, str | list):
        names = listed(value)
        if any("://" in str(name) for name in names):
            raise ValueError("a URL needs a path: {data/images: https://…}")
        return {str(name).partition("@")[0]: name for name in names}
    return value


def _short(paths_by_rule: dict[str, list[str]]) -> dict[str, list[str]]:
    if sum(len(text) + 1 for rule, paths in paths_by_rule.items() for text in (rule, *paths)) > MAX_NOT_SENT_CHARS:
        raise ValueError(f"must have at most {MAX_NOT_SENT_CHARS:,} characters in all")
    return paths_by_rule


def _one_or_many(value: Any) -> Any:
    """Accepts one path in place of a list. It is not split at commas, which are valid in file names."""
    return [value] if isinstance(value, str | int | float) else value


Root = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
InputPath = Annotated[str, Field(min_length=1, max_length=1_000), AfterValidator(_plain), AfterValidator(_path_inside)]
InputName = Annotated[str, Field(min_length=1, max_length=2_000), AfterValidator(_plain), AfterValidator(_input_name)]
LinkTarget = Annotated[Text, Field(max_length=4_095, pattern="^/")]
OutputPath = Annotated[Argument, AfterValidator(output_paths.normalize)]
ExitCodes = Annotated[
    list[Whole | str],
    Field(max_length=64, json_schema_extra={"x-or": [{"type": "string"}, {"type": "integer"}]}),
    BeforeValidator(listed),
    AfterValidator(_exit_codes),
]


def _how_many(value: Any) -> Any:
    """Turns the number 10 into ten members, ``"1-10"``. The text ``"10"`` is the one member of that index, as in
    Slurm."""
    return f"1-{value}" if isinstance(value, int) and not isinstance(value, bool) else value


def _indexes(text: str) -> str:
    parse(text)
    return text.replace(" ", "")


class StrictModel(BaseModel):
    """Base of every body we accept: strict types, unknown fields refused, infinities refused, immutable. With
    ``strict=False`` words stand for numbers, and numbers for words."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True, allow_inf_nan=False, coerce_numbers_to_str=True)


LabelValue = Annotated[str, Field(max_length=200, json_schema_extra=_AS_WRITTEN), BeforeValidator(_written)]


class Requires(StrictModel):
    """What a job needs of one node; absent means no demand. Equal requirements are one *shape* to placement."""

    gpus: Whole = Field(0, ge=0, le=64, description="whole GPUs; 0 = none")
    gpu_memory_mb: Mib = Field(0, ge=0, le=10_000_000, description="free VRAM on each GPU, MiB, or such as `16G`")
    gpu_model: Annotated[str, Field(min_length=1, max_length=200), AfterValidator(_regex)] | None = Field(
        None, description="pattern searched in the GPU's model name; A|B = any of"
    )
    gpu_share: Number = Field(1.0, gt=0, le=1, description="fraction of one GPU; below 1 only with gpus: 1")
    min_compute_capability: (
        Annotated[
            str,
            Field(pattern=r"^\d{1,2}\.\d{1,2}$", json_schema_extra={"x-or": [{"type": "number"}]}),
            BeforeValidator(_capability),
        ]
        | None
    ) = Field(None, description='CUDA compute capability, "8.0"')
    cpus: Number = Field(1.0, ge=0, le=10_000, description="CPU cores; fractions allowed")
    memory_mb: Mib = Field(0, ge=0, le=100_000_000, description="RAM, MiB, or such as `16G`")
    disk_mb: Mib = Field(0, ge=0, le=1_000_000_000, description="free disk under the data dir, MiB, or such as `16G`")
    labels: dict[ShortWord, LabelValue] = Field(
        default_factory=dict, max_length=32, description="labels the node must carry"
    )
    node: ShortWord | None = Field(None, description="the id of the only node that may run it")
    not_labels: dict[ShortWord, LabelValue] = Field(
        default_factory=dict, max_length=32, description="labels the node must not carry with these values"
    )
    anti_affinity: ShortWord | None = Field(None, description="at most one job in progress with this word on a node")

    @model_validator(mode="after")
    def _share_is_of_one_gpu(self) -> Requires:
        if self.gpu_share < 1 and self.gpus != 1:
            raise ValueError("gpu_share: below 1 it needs gpus: 1")
        for name, value in self.not_labels.items():
            if self.labels.get(name) == value:
                raise ValueError(f"not_labels: {name}={value} is asked for in labels as well: no node could have it")
        return self

    def demands(self) -> dict[str, Any]:
        """These requirements, defaults left out."""
        return self.model_dump(exclude_defaults=True)

    def amounts(self) -> tuple[Any, ...]:
        """What equal requirements have in common, and no others: quicker to have than `demands`."""
        return tuple([tuple(value.items()) if type(value) is dict else value for value in self.__dict__.values()])


class JobSpec(StrictModel):
    """One job as its author writes it. ``None`` means: take the kind's default."""

    kind: KindName = Field(
        "command", description="a kind of jobs.yaml, or one of its aliases; command: any command line"
    )
    command: Annotated[list[Argument], BeforeValidator(_command), Field(min_length=1, max_length=1000)] | None = Field(
        None, description="the arguments, the program first; from the kind if it is not given"
    )
    params: dict[ShortWord, Scalar] = Field(
        default_factory=dict, max_length=100, description="fills `{name}` in the command"
    )
    requires: Requires | None = Field(None, description="what it needs of a node")
    priority: Annotated[Whole, Field(ge=0, le=100)] | None = Field(None, description="higher goes first")
    group: ShortWord = Field("default", description="groups share what there is fairly")
    timeout_seconds: Annotated[Seconds, Field(gt=0, le=30 * 86_400)] | None = Field(
        None, description="running time of one attempt; seconds, or such as `2h30m`, `1-12:00:00`"
    )
    max_attempts: Annotated[Whole, Field(ge=1, le=100)] | None = Field(
        None, description="after so many failed attempts it is failed for good"
    )
    retry_backoff_seconds: Annotated[Seconds, Field(ge=0, le=600)] | None = Field(
        None, description="before the second attempt; doubles with each, up to 600"
    )
    depends_on: Annotated[list[Annotated[str, Field(min_length=1, max_length=64)]], BeforeValidator(listed)] = Field(
        default_factory=list,
        max_length=1000,
        json_schema_extra={"x-or": [{"type": "string"}]},
        description="jobs that must complete first; in a batch #0 is its first job",
    )
    unique_key: Annotated[Text, Field(min_length=1, max_length=200)] | None = Field(
        None, description="at most one unfinished job has it; the one that has it is answered"
    )
    not_before: Annotated[Number, BeforeValidator(_unix_seconds), Field(ge=0, le=LATEST), _TIME] | None = Field(
        None, description="unix seconds, an ISO 8601 time with its UTC offset, or such as `+2h`"
    )
    nodes: Whole = Field(
        1, ge=1, le=1000, description="more than 1: a gang, whose processes start together or not at all"
    )
    env: dict[str, Argument] = Field(
        default_factory=dict,
        max_length=200,
        description="environment variables",
        json_schema_extra={"propertyNames": {"pattern": ENV_NAME.pattern}},
    )
    cwd: Annotated[Text, Field(min_length=1, max_length=4096)] | None = Field(
        None,
        description="an absolute path, or ~/… of its node's user; with `working_dir` a path inside that folder; by "
        "default `working_dir`, or else the attempt's own folder",
    )
    grace_seconds: Annotated[Seconds, Field(ge=0, le=3600)] | None = Field(
        None, description="between SIGTERM and SIGKILL to all of its processes"
    )
    lost_after_seconds: Annotated[Seconds, Field(gt=0, le=86_400)] | None = Field(
        None,
        description="a node is silent for so long, and at least a lease: then another attempt may begin; by default a "
        "tenth of the time that this one has run, at most ten minutes",
    )
    fence: Literal["attempt", "strict"] = Field(
        "attempt",
        description="of a node that is cut off; strict: ended before its lease could pass to another; attempt: runs on",
    )
    signal: Literal["main", "group"] = Field(
        "main",
        description="who gets SIGTERM first; main: the process that was started, the others when it has ended, or is "
        "idle after a quarter of the grace; group: all of its processes at once",
    )
    cuda_devices: Literal["uuid", "index"] = Field(
        "uuid", description="what CUDA_VISIBLE_DEVICES names its GPUs by; index: for programs that read numbers"
    )
    working_dir: Root | None = Field(None, description="the root of a tree of files: it runs in a copy of that folder")
    setup: Annotated[Argument, Field(min_length=1)] | None = Field(
        None, description="a shell line that prepares `working_dir`, run once a node before its first job there"
    )
    links: dict[InputPath, LinkTarget] = Field(
        default_factory=dict,
        max_length=100,
        description="symbolic links to create in `working_dir`: absolute targets on the node, by path; `p2pctl` and "
        "`Client` set it for links that lead out of the directory",
    )
    not_sent: Annotated[dict[Text, list[Text]], AfterValidator(_short)] = Field(
        default_factory=dict,
        max_length=100,
        description="the paths that were left out of `working_dir`, by the rule that ignores them; only used to "
        "explain a failure; `p2pctl` and `Client` set it",
    )
    inputs: Annotated[dict[InputPath, InputName], BeforeValidator(_by_path)] = Field(
        default_factory=dict,
        max_length=100,
        json_schema_extra={"x-or": [{"type": "array", "items": {"type": "string"}}, {"type": "string"}]},
        description="files that it finds in its folder, by path: a name, `name@3` for that version, or a URL; a list "
        "puts each at the path of its name",
    )
    outputs: Annotated[list[OutputPath], BeforeValidator(_one_or_many)] = Field(
        default_factory=list,
        max_length=output_paths.MAX_PATHS,
        json_schema_extra={"x-or": [{"type": "string"}, *_AS_WRITTEN["x-or"]]},
        description="files and directories to keep, relative to where the job runs; they are replicated while it runs "
        "and restored before a retry; the job's record lists them as `output_paths`",
    )
    stdin: Annotated[Text, Field(max_length=MAX_STDIN_CHARS)] | None = Field(
        None, description="what its process reads from standard input; without it there is nothing to read"
    )
    folder: bool = Field(
        True,
        description="false: for great numbers of short commands; no folder is made for it, what it prints is dropped, "
        "and without `cwd` it begins in the home of its node's user",
    )
    preemptible: bool | None = Field(None, description="whether more urgent work may take its place")
    no_retry_exit_codes: ExitCodes | None = Field(
        None,
        description='exit codes that fail it at once, whatever attempts are left; "64-78": a range. What begins '
        "above 128 also means signals, 128 + N, and 143 the time limit",
    )
    array: (
        Annotated[
            str,
            Field(max_length=1_000, json_schema_extra={"x-or": [{"type": "integer"}]}),
            BeforeValidator(_how_many),
            AfterValidator(_indexes),
        ]
        | None
    ) = Field(
        None,
        description='makes a job of each index, such as "0-99" or "1,5,7-9%2": at most 2 of them at once; a number is '
        "how many: 10 is 1-10",
    )
    name: Annotated[str, Field(min_length=1, max_length=200), AfterValidator(_shown)] | None = Field(
        None, description="shown wherever the job is; decides nothing, and need not be unique"
    )
    user: Annotated[str, Field(min_length=1, max_length=MAX_USER_CHARS), AfterValidator(_shown)] | None = Field(
        None, description="who submits it; by default whom the header P2P-User names; decides nothing"
    )

    @model_validator(mode="after")
    def _check_names(self) -> JobSpec:
        for name in self.env:
            if not ENV_NAME.fullmatch(name):
                raise ValueError(f"env: {name[:40]!r} is not an environment variable's name")
            if name == INPUT_MODE:
                if self.env[name] not in ("auto", "copy", "overlay"):
                    raise ValueError(f"env: {INPUT_MODE} must be auto, copy or overlay")
            elif RESERVED_ENV.match(name):
                raise ValueError(f"env: {name[:40]!r} is set by the node and cannot be given")
        if self.working_dir is not None and self.cwd is not None:
            if self.cwd.startswith("/") or ".." in self.cwd.split("/"):
                raise ValueError("cwd: with working_dir it is a path inside that folder")
        elif self.cwd is not None and not self.cwd.startswith(("/", "~/")) and self.cwd != "~":
            raise ValueError("cwd: must be an absolute path, or begin with ~/, the home of its node's user")
        if self.setup is not None and self.working_dir is None:
            raise ValueError("setup: prepares a working_dir, and there is none")
        if (self.links or self.not_sent) and self.working_dir is None:
            raise ValueError(f"{'links' if self.links else 'not_sent'}: describes a working_dir, and there is none")
        if not self.folder and (self.working_dir or self.inputs or self.stdin is not None):
            raise ValueError("folder: working_dir, inputs and stdin are put into the job's folder, so they need one")
        if not self.folder and self.outputs:
            raise ValueError("outputs: a job without a folder (folder: false, --no-folder) cannot keep files")
        if self.array is not None and "array_index" in self.params:
            raise ValueError("params: array_index is set by the array and cannot be given")
        if self.kind == "command" and self.command is None:
            raise ValueError("command: a job of kind 'command' needs a command")
        return self
