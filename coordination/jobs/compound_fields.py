"""The fields of a job that have fields of their own: `from`, `slurm`, `git` and `component`.

`requirements` has `requires`.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal, Required

from pydantic import AfterValidator, BeforeValidator, Field, model_validator
from typing_extensions import TypedDict

from coordination.jobs.experiments.objective import Notation
from coordination.jobs.field_types import Argument, StrictModel, Text, Whole, path_inside, plain_text
from coordination.jobs.limits import MAX_EXPORTED, MAX_STDIN_CHARS, RESERVED_ENV
from coordination.jobs.values import components, output_paths, services
from coordination.jobs.values.sources import is_in_place

_FileName = Annotated[Text, Field(max_length=4_096)]


class Source(StrictModel):
    """A job or an array whose outputs another job receives."""

    job: str = Field(min_length=1, max_length=64, description="its id; in a batch, #0 is the first job")
    best: Annotated[str, Field(min_length=1, max_length=200), AfterValidator(_objective)] | None = Field(
        None,
        description="take only the array's run with the lowest value of this metric; `acc:max`: the highest; "
        "`val:last` or `acc:last:max`: by the last value. A name such as `acc` needs `:max` or `:min`",
    )


def _objective(text: str) -> str:
    Notation.parse(text)
    return text


def _source(value: Any) -> Any:
    return {"job": str(value)} if isinstance(value, str | int) else value


def _source_path(path: str) -> str:
    return path if is_in_place(path) else path_inside(path)


SourcePath = Annotated[
    str, Field(min_length=1, max_length=1_000), AfterValidator(plain_text), AfterValidator(_source_path)
]
_SOURCE_LIST: dict[str, Any] = {"type": "array", "items": {}}  # client generators drop a schema without `items`
SourceField = Annotated[
    Source, BeforeValidator(_source), Field(json_schema_extra={"x-or": [{"type": "string"}, _SOURCE_LIST]})
]


class SlurmBatch(StrictModel):
    """A Slurm batch script and its options, for the program `p2p-batch`. `p2pctl slurm sbatch` sets it."""

    script: Annotated[Text, Field(min_length=1, max_length=MAX_STDIN_CHARS)] = Field(description="the script's text")
    path: _FileName = Field("", description="the file from which the script was read")
    variables: dict[Annotated[str, Field(pattern=r"^SLURM_[A-Z0-9_]{1,60}$")], Argument] = Field(
        default_factory=dict, max_length=100, description="Slurm's variables that are known at submission"
    )
    environment: dict[Annotated[Text, Field(max_length=1_000, pattern="^[^=]+$")], Argument] = Field(
        default_factory=dict, max_length=MAX_EXPORTED, description="the submitter's environment variables"
    )
    output: _FileName = Field("/dev/null", description="file name pattern for standard output")
    error: _FileName = Field("", description="file name pattern for standard error; by default that of `output`")
    input: _FileName = Field("/dev/null", description="file name pattern for standard input")
    open_mode: Literal["", "append", "truncate"] = Field("", description="by default only the first attempt truncates")
    into_outputs: bool = Field(False, description="whether relative names of output files refer to $P2P_OUTPUT_DIR")
    time_limit: Whole = Field(0, ge=0, description="the time limit in seconds; 0: none")
    start_by: Whole = Field(0, ge=0, description="the script does not start after this time, in unix seconds; 0: none")
    signal: Whole = Field(0, ge=0, le=64, description="number of the signal to send before the time limit; 0: none")
    signal_seconds: Whole = Field(0, ge=0, description="how long before the time limit the signal is sent")
    signal_script: bool = Field(False, description="whether the signal goes to the script instead of its steps")

    @model_validator(mode="after")
    def _check_names(self) -> SlurmBatch:
        if name := next(filter(RESERVED_ENV.match, self.environment), None):
            raise ValueError(f"environment: {name[:40]!r} is set by the node and cannot be given")
        return self


class GitState(TypedDict, total=False):
    """The state of a git checkout. A value is omitted if it does not exist or is unknown."""

    commit: Annotated[str, Field(pattern=r"^[0-9a-f]{7,64}$", description="hash of HEAD")]
    branch: Annotated[Text, Field(min_length=1, max_length=255, description="name of the current branch")]
    dirty: Annotated[bool, Field(description="whether tracked files have uncommitted changes")]


def _component_name(name: str) -> str:
    if not services.NAME.fullmatch(name):
        raise ValueError("a component's name starts with a letter, and has at most 63 letters, digits, - and _")
    return name


def _followed_path(path: str) -> str:
    if "{" in path:
        raise ValueError("a followed folder has no placeholders; the files of all copies are merged")
    return output_paths.normalize(path_inside(path))


_ComponentName = Annotated[str, AfterValidator(_component_name)]
_Port = Annotated[Whole, Field(ge=components.LEAST_PORT, le=65_535)]
_FollowedPath = Annotated[str, Field(max_length=1_000), AfterValidator(plain_text), AfterValidator(_followed_path)]


class ComponentField(TypedDict, total=False):
    """A job's or an array's part in a job with components."""

    name: Required[Annotated[_ComponentName, Field(description="by which the other components refer to it")]]
    of: Annotated[
        str, Field(max_length=20, description="the first component, as `#0` in the batch; the first itself has none")
    ]
    ports: Annotated[list[_Port], Field(max_length=components.MAX_PORTS, description="TCP ports on which it listens")]
    needs: Annotated[
        list[_ComponentName],
        Field(
            max_length=components.MAX_COMPONENTS,
            description="components that must listen before it starts; their ports are forwarded to 127.0.0.1",
        ),
    ]
    reconnects: Annotated[bool, Field(description="whether it keeps running when a component that it needs restarts")]
    follow: Annotated[
        dict[_FollowedPath, _ComponentName],
        Field(max_length=components.MAX_COMPONENTS, description="components from whose snapshots it gets a folder"),
    ]
    continues: Annotated[
        list[Annotated[str, Field(pattern=r"^\w{1,64}$")]],
        Field(
            max_length=components.MAX_CONTINUED,
            description="ids of the earlier components whose files its `project` names; `p2pctl run` sets them",
        ),
    ]
    followed: Annotated[list[str], Field(description="its folders that others follow; the leader sets them")]
    job: Annotated[str, Field(description="id of the first component; the leader sets it")]
    ids: Annotated[dict[str, str], Field(description="ids of all components, by name; the leader sets them")]
