"""The value types of a job's fields and of other request bodies, with the functions that convert and check them."""

from __future__ import annotations

import base64
import re
from typing import Annotated, Any

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, ValidationInfo, WithJsonSchema

from config import secret_names
from config.credentials import SEALED
from config.units import LATEST, listed, mib, moment, seconds
from config.urls import check_http_url, default_path
from coordination.jobs.experiments import halving
from coordination.jobs.values import grid_syntax, image_paths, name_params, output_paths
from coordination.jobs.values.indexes import parse

MAX_ARGUMENT_BYTES = 131_071  # Linux MAX_ARG_STRLEN without its NUL; execve rejects longer arguments
_SURROGATE = re.compile("[\ud800-\udfff]")
_NO_BREAK = re.compile("[\u00a0\u2007\u202f]")
_LITERALS = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]", re.DOTALL)
_REPEATS = re.compile(r"[*+?{]")
MAX_REPEATS = 4
MAX_WAYS, WAYS_OF_REPEAT = 100_000, 8  # in which a pattern can be tried at one position of a name
_EXIT_CODES = re.compile(r"([0-9]{1,3})(?:-([0-9]{1,3}))?")
MAX_NOT_SENT_CHARS = 4_000
WORD = r"^[A-Za-z0-9][A-Za-z0-9._:/-]*$"


def plain_text(text: str) -> str:
    if "\0" in text:
        raise ValueError("must not contain a NUL character")
    if not text.isascii() and _SURROGATE.search(text):
        raise ValueError("must not contain a lone surrogate, which cannot be passed to a process")
    return text


def printable(text: str) -> str:
    """Replaces no-break spaces, which are common in pasted text, with spaces. Joiners within an emoji are allowed."""
    text = _NO_BREAK.sub(" ", text)
    if not text.replace("\u200d", "").isprintable():
        raise ValueError("must be printable: no line breaks, control characters or text direction marks")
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


def as_written(value: Any) -> Any:
    """Accepts a number or a boolean where a string is expected, and keeps the way it was written."""
    if value is None:
        raise ValueError('must be a string, but has no value; put "", "~" and "null" in quotes')
    if isinstance(value, bool):
        return "true" if value else "false"
    return getattr(value, "written", str(value)) if isinstance(value, int | float) else value


def capability_text(value: Any) -> Any:
    text = as_written(value) if value is not None else value
    return f"{text}.0" if isinstance(text, str) and text.isascii() and text.isdigit() else text


def _seconds(value: Any) -> Any:
    return seconds(value) if isinstance(value, str) else _not_bool(value)


def _mib(value: Any) -> Any:
    return mib(value) if isinstance(value, str) else _whole(value)


def _argument(text: str) -> str:
    if 4 * len(text) > MAX_ARGUMENT_BYTES and len(text.encode("utf-8", "surrogatepass")) > MAX_ARGUMENT_BYTES:
        raise ValueError(f"must be at most {MAX_ARGUMENT_BYTES:,} bytes (the kernel's limit for one argument)")
    return plain_text(text)


def argument_list(value: Any) -> Any:
    if isinstance(value, str):
        raise ValueError('must be a list of arguments; for a shell line give ["sh", "-c", "…"]')
    return value


def fast_pattern(text: str) -> str:
    """Accepts only patterns that match quickly. A pattern such as (a+)+ would block the apply thread."""
    if "(?" in text:
        raise ValueError("must not contain (?: extension groups, comments and inline flags are not supported")
    try:
        re.compile(text, re.IGNORECASE)  # as in placement, which then finds it in the cache
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"is not a pattern: {error}") from None
    bare = _LITERALS.sub("x", text)
    if re.search(r"\)[*+{]", bare) or len(_REPEATS.findall(bare)) > MAX_REPEATS:
        raise ValueError(
            f"repeats too much: no group may be repeated, and at most {MAX_REPEATS} of * + ? {{ are allowed"
        )
    if _ways(bare) > MAX_WAYS:
        raise ValueError("has too many groups of alternatives in a row; list the models, as in A100|H100")
    return text


def _ways(bare: str) -> int:
    """Estimates the backtracking of a valid pattern without escapes and classes. ``(|)`` doubles it."""
    outer: list[tuple[int, int]] = []
    earlier, current = 0, 1  # of the alternatives in the innermost group
    for char in bare:
        if char == "(":
            outer.append((earlier, current))
            earlier, current = 0, 1
        elif char == ")" and outer:
            group, (earlier, current) = earlier + current, outer.pop()
            current *= group
        elif char == "|":
            earlier, current = earlier + current, 1
        elif char in "*+?{":
            current *= WAYS_OF_REPEAT
    return earlier + current


def unix_seconds(value: Any, info: ValidationInfo) -> Any:
    """See `config.units.moment`. The validation context may hold the current time (``now``, in unix seconds), and
    whether this machine's time zone applies (``local``)."""
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        return _not_bool(value)
    context = info.context or {}
    return moment(value, context.get("now"), local=context.get("local", False))


# The schema of the input of `unix_seconds`, with the bounds of the field.
TIME_SCHEMA = WithJsonSchema(
    {
        "anyOf": [
            {"type": "number", "minimum": 0, "maximum": LATEST},
            {"type": "string", "format": "date-time"},
            {"type": "string", "pattern": "^\\+[0-9]"},
        ]
    }
)
# ``x-or`` lists accepted types that pydantic does not describe. `p2p.api.server.openapi` expands it.
AS_WRITTEN: dict[str, Any] = {"x-or": [{"type": "number"}, {"type": "boolean"}]}
_WITH_UNIT: dict[str, Any] = {"x-or": [{"type": "string", "pattern": "^ *[+.]?[0-9]"}]}
_NO_NUL: dict[str, Any] = {"pattern": "^[^\\x00]*$"}
Text = Annotated[str, AfterValidator(plain_text), Field(json_schema_extra=_NO_NUL)]
Argument = Annotated[
    str, BeforeValidator(as_written), AfterValidator(_argument), Field(json_schema_extra=_NO_NUL | AS_WRITTEN)
]
Whole = Annotated[int, BeforeValidator(_whole)]
Number = Annotated[float, BeforeValidator(_not_bool)]
Seconds = Annotated[float, BeforeValidator(_seconds), Field(json_schema_extra=_WITH_UNIT)]
Mib = Annotated[int, BeforeValidator(_mib), Field(json_schema_extra=_WITH_UNIT)]
ShortWord = Annotated[str, Field(min_length=1, max_length=64, pattern=WORD)]
# `p2p.api.server.openapi` replaces ``x-kind`` with the list of the kinds that the node knows.
KindName = Annotated[ShortWord, Field(json_schema_extra={"x-kind": True})]
Scalar = Annotated[Annotated[Text, Field(max_length=10_000)] | bool | int | float, AfterValidator(_fits_64_bits)]


def exit_codes(codes: list[int | str]) -> str:
    """Encodes exit codes for the queue, sorted: ``[2, "64-78"]`` becomes ``"2,64-78"``. Raises ValueError."""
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


def path_inside(path: str) -> str:
    """Normalizes a relative path in a job's folder."""
    steps = [step for step in path.split("/") if step not in ("", ".")]
    if path.startswith("/") or ".." in steps or not steps:
        raise ValueError(f"{path[:80]!r} is not a path inside the job's folder")
    return "/".join(steps)


def _input_place(path: str, info: ValidationInfo) -> str:
    if not (path.startswith("/") and _is_in_container(info)):
        return path_inside(path)
    image_paths.check(path := "/" + path_inside(path.lstrip("/")))
    return path


def _output_path(path: str, info: ValidationInfo) -> str:
    return output_paths.normalize(path, in_container=_is_in_container(info), may_be_pattern=True)


def _is_in_container(info: ValidationInfo) -> bool:
    """`image_mode` is declared before the fields that ask."""
    return image_paths.follows_docker((info.data or {}).get("image_mode"))


def _inside_or_all(path: str) -> str:
    return "." if path in (".", "./") else path_inside(path)


def _input_name(text: str) -> str:
    if "://" not in text:
        name_params.check_input_template(text)
    check_http_url(text)
    return text


def inputs_by_path(value: Any) -> Any:
    """Turns a list of names into paths of the same names."""
    if isinstance(value, str | list):
        names = [name for given in one_or_many(value) for name in _input_names(given)] if value else []
        if any("://" in str(name) and not default_path(str(name)) for name in names):
            raise ValueError("a URL needs a path: {data/images: https://…}")
        return {default_path(str(name)) or str(name).partition("@")[0]: name for name in names}
    return value


def _input_names(given: Any) -> Any:
    """Splits a text at commas, except at those between the braces of an ``hf://`` pattern."""
    if not isinstance(given, str) or "hf://" not in given:
        return listed([given])
    names = []
    start = 0
    depth = 0
    for at, character in enumerate(given):
        depth += {"{": 1, "}": -1}.get(character, 0)
        if character == "," and depth <= 0:
            names.append(given[start:at].strip())
            start = at + 1
    return [*names, given[start:].strip()]


def secrets_by_variable(value: Any) -> Any:
    """Turns a list of ``NAME`` and ``VARIABLE=NAME`` into a mapping."""
    return secret_names.by_variable(map(str, listed(value))) if isinstance(value, str | list) else value


def _secret_name(text: str) -> str:
    if not secret_names.NAME.fullmatch(text):
        raise ValueError(f"must name a secret, not give its value; {secret_names.NAME_RULE}")
    return text


def short_path_lists(paths_by_rule: dict[str, list[str]]) -> dict[str, list[str]]:
    if sum(len(text) + 1 for rule, paths in paths_by_rule.items() for text in (rule, *paths)) > MAX_NOT_SENT_CHARS:
        raise ValueError(f"must have at most {MAX_NOT_SENT_CHARS:,} characters in all")
    return paths_by_rule


def _env_file(content: str) -> str:
    """A schedule and an applied jobs.yaml have the sealed value."""
    if not SEALED.fullmatch(content):
        try:
            base64.b64decode(content, validate=True)
        except ValueError:
            raise ValueError("must be base64") from None
    return content


def small_env_files(files: dict[str, str]) -> dict[str, str]:
    size = sum(len(base64.b64decode(content)) for content in files.values() if not SEALED.fullmatch(content))
    if size > secret_names.MAX_ENV_FILES_BYTES:
        raise ValueError(f"must have at most {secret_names.MAX_ENV_FILES_BYTES >> 10} KiB in all")
    return files


def one_or_many(value: Any) -> Any:
    """Accepts one path in place of a list. It is not split at commas, which are valid in file names."""
    return [value] if isinstance(value, str | int | float) else value


Root = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
InputPath = Annotated[
    str, Field(min_length=1, max_length=1_000), AfterValidator(plain_text), AfterValidator(path_inside)
]
InputPlace = Annotated[
    str, Field(min_length=1, max_length=1_000), AfterValidator(plain_text), AfterValidator(_input_place)
]
DependencyPattern = Annotated[
    str, Field(min_length=1, max_length=1_000), AfterValidator(plain_text), AfterValidator(_inside_or_all)
]
InputName = Annotated[
    str, Field(min_length=1, max_length=2_000), AfterValidator(plain_text), AfterValidator(_input_name)
]
_NAME_STEP = r"[A-Za-z0-9{][A-Za-z0-9._{}-]*"
NameTemplate = Annotated[
    str,
    Field(json_schema_extra={"pattern": f"^{_NAME_STEP}(/{_NAME_STEP})*$"}),
    AfterValidator(name_params.check_name_template),
]
EnvFile = Annotated[str, AfterValidator(_env_file)]
SecretName = Annotated[str, AfterValidator(_secret_name)]
LinkTarget = Annotated[Text, Field(max_length=4_095, pattern="^/")]
OutputPath = Annotated[Argument, AfterValidator(_output_path)]
ExitCodes = Annotated[
    list[Whole | str],
    Field(max_length=64, json_schema_extra={"x-or": [{"type": "string"}, {"type": "integer"}]}),
    BeforeValidator(listed),
    AfterValidator(_exit_codes),
]


_GRID_VALUE = [{"type": "string"}, *AS_WRITTEN["x-or"]]
_AXES = {
    "type": "object",
    "additionalProperties": {"anyOf": [{"type": "array", "items": {"anyOf": _GRID_VALUE}}, *_GRID_VALUE]},
}
_ROWS = {"type": "array", "items": {"type": "object", "additionalProperties": {"anyOf": _GRID_VALUE}}}
GridField = Annotated[
    grid_syntax.Axes | grid_syntax.Rows,
    BeforeValidator(grid_syntax.normalize),
    WithJsonSchema({"anyOf": [_AXES, _ROWS]}),
]


def count_as_range(value: Any) -> Any:
    """Turns the number 10 into ten members, ``"1-10"``. The text ``"10"`` is the one member of that index, as in
    Slurm."""
    return f"1-{value}" if isinstance(value, int) and not isinstance(value, bool) else value


def index_list(text: str) -> str:
    parse(text)
    return text.replace(" ", "")


def halving_rule(text: str) -> str:
    halving.check(text)
    return text


class StrictModel(BaseModel):
    """The base of all request bodies. It is immutable, has strict types, and rejects unknown fields and infinities.
    With ``strict=False`` it converts between text and numbers."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True, allow_inf_nan=False, coerce_numbers_to_str=True)
