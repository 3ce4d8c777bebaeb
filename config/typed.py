"""Converts the values of a file to the field types of a pydantic model.

`config.documents` keeps every scalar as it was written. The model validates first. A rejected value is parsed again for
the field's type, and validation is repeated:

- strings: ``rack: 7`` is "7", ``v: 1.5`` is "1.5";
- booleans: also ``yes``, ``no``, ``on`` and ``off``;
- numbers: ``2m`` if the field's name ends with ``_seconds``, ``16G`` with ``_mb``, ``14d`` with ``_hours``;
- a mapping or a list whose lines are all commented out is empty;
- unknown keys that start with ``x-`` are ignored, so that they can hold anchors.

The model alone decides which values are valid. `InvalidField` names the wrong field and the valid form.
"""

from __future__ import annotations

import difflib
import re
import types
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Annotated, Any, TypeVar, Union, get_args, get_origin

from pydantic import BaseModel, ValidationError
from typing_extensions import get_type_hints, is_typeddict

from config import documents, units
from config.documents import AliasLimit, Document, Unreadable

Model = TypeVar("Model", bound=BaseModel)
Place = tuple[int | str, ...]

MOST_NAMED = 14  # known words that a message lists if none is similar
_KEEP, _DROP = object(), object()
_SWITCHES = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_UNITS: dict[str, Callable[[str], float]] = {
    "_seconds": units.seconds,
    "_mb": units.mib,
    "_hours": lambda word: units.seconds(word) / 3_600,
}
_CLOCK = re.compile(r"[0-9]{1,9}(:[0-5]?[0-9]){1,2}")
_TYPE_NAMES = {
    "string": "text",
    "path": "text",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "list": "a list, such as [a, b]",
    "tuple": "a list, such as [a, b]",
    "dict": "a mapping, such as {key: value}",
    "model": "a mapping, such as {key: value}",
}


class InvalidField(ValueError):
    """A rejected value, shown as ``field: message``. `where` is the value's path from the top."""

    def __init__(self, where: Place, sentence: str, *, field: Place | None = None) -> None:
        self.where, self.sentence, self.field = where, sentence, where if field is None else field
        path = join(*self.field)
        super().__init__(f"{path}: {sentence}" if path else sentence)

    def inside(self, above: Place) -> InvalidField:
        """The same error for a value that is nested in another."""
        return InvalidField((*above, *self.where), self.sentence, field=(*above, *self.field))


def read(path: Path, model: type[Model]) -> tuple[Model, Document]:
    """Reads a YAML file into the model, and returns it with the document, which knows the lines. Raises OSError and
    Unreadable."""
    return parse(documents.read(path), model)


def parse(text: str, model: type[Model], limit: AliasLimit = documents.USUAL_LIMIT) -> tuple[Model, Document]:
    """Like `read`, for the text of a file. Raises Unreadable."""
    document = documents.parse(text, limit)
    try:
        return fit(model, document.value), document
    except InvalidField as error:
        raise Unreadable(str(error), document.line_of(*error.where)) from None


def fit(model: type[Model], value: Any) -> Model:
    """Returns `value` as an instance of the model. None counts as an empty mapping. Raises InvalidField."""
    value = {} if value is None else value
    converted: set[Place] = set()
    while True:
        try:
            return model.model_validate(value)
        except ValidationError as error:
            problems = error.errors(include_url=False)
        better = {
            where: again
            for problem, where in ((problem, steps_of(model, problem["loc"])) for problem in problems)
            if where not in converted and _is_in(value, where) and (again := _read_again(problem, where)) is not _KEEP
        }
        if not better:
            raise _misfit(model, problems)
        # The value of an anchor is used in several places, whose fields may have different types.
        value = value if converted else _copied(value)
        for where, again in better.items():
            _put(value, where, again)
        converted |= better.keys()


# -- type conversion ---------------------------------------------------------------------------------------------------


def _read_again(problem: Any, where: Place) -> Any:
    """The value parsed for the field's type; _KEEP if that is not possible."""
    type_name, given, name = str(problem["type"]).partition("_")[0], problem["input"], str(where[-1])
    if problem["type"] == "extra_forbidden":
        return _DROP if name.startswith("x-") else _KEEP
    if given is None:
        return {"dict": {}, "model": {}, "list": [], "tuple": []}.get(type_name, _KEEP)
    if type_name in ("string", "path") and isinstance(given, bool | int | float):
        return str(given).lower() if isinstance(given, bool) else str(given)
    if not isinstance(given, str) or problem["loc"][-1] == "[key]":
        return _KEEP
    if type_name == "bool":
        return _SWITCHES.get(given.lower(), _KEEP)
    if type_name in ("int", "float") or (type_name == "value" and name.endswith("_seconds")):
        if _SWITCHES.get(given.lower()) is False and str(problem["type"]).endswith("_parsing"):
            return 0  # as in `min_free_disk_mb: off`
        return next(_numbers(given, name), _KEEP)
    if type_name == "literal" and f"'{given.lower()}'" in str(problem["ctx"]["expected"]):
        return given.lower()
    return _KEEP


def _numbers(word: str, name: str) -> Iterator[float]:
    """The possible meanings of a word as a number, the likeliest first; none if it is not a number, or beyond 64
    bits."""
    parsers: list[Callable[[str], float]] = [_decimal, _of_any_base, _fraction, _unit_of(name)]
    for read_as in [*parsers, _clock] if name.endswith("_seconds") else parsers:
        try:
            found = read_as(word)
        except (ValueError, OverflowError):
            continue
        if isinstance(found, float) or abs(found) < 1 << 63:
            yield found


def _decimal(word: str) -> int:
    return int(word.replace("_", ""), 10)  # 010 is ten


def _of_any_base(word: str) -> int:
    return int(word, 0)


def _fraction(word: str) -> float:
    return float(word.replace(".inf", "inf"))


def _clock(word: str) -> int:
    """Reads 1:30:00 as 5400, as YAML 1.1 does."""
    if _CLOCK.fullmatch(word) is None:
        raise ValueError
    return sum(int(part) * 60**n for n, part in enumerate(reversed(word.split(":"))))


def _unit_of(name: str) -> Callable[[str], float]:
    return next((read_as for end, read_as in _UNITS.items() if name.endswith(end)), float)


def _is_in(value: Any, where: Place) -> bool:
    """Whether the path is in the given value. A model may add fields before it validates them."""
    for step in where:
        within = range(len(value)) if isinstance(value, list | tuple) else value if isinstance(value, dict) else ()
        if step not in within:
            return False
        value = value[step]
    return bool(where)


def _copied(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _copied(inner) for key, inner in value.items()}
    return [_copied(inner) for inner in value] if isinstance(value, list | tuple) else value


def _put(value: Any, where: Place, again: Any) -> None:
    for step in where[:-1]:
        value = value[step]
    if again is _DROP:
        del value[where[-1]]
    else:
        value[where[-1]] = again


# -- error messages ----------------------------------------------------------------------------------------------------


def _misfit(model: type[BaseModel], problems: list[Any]) -> InvalidField:
    # A misspelt key may leave one missing.
    problem = min(problems, key=lambda detail: detail["type"] != "extra_forbidden")
    where = steps_of(model, problem["loc"])
    if problem["type"] == "extra_forbidden":
        return InvalidField(where, _unknown(model, where), field=where[:-1])
    inner = problem.get("ctx", {}).get("error")
    if isinstance(inner, InvalidField):
        return inner.inside(where)
    sentence = _sentence(problem, str(where[-1]) if where else "")
    name, colon, rest = sentence.partition(": ")
    if colon and name in fields_at(model, where):  # a model validator names the field in its message
        return InvalidField((*where, name), rest)
    return InvalidField(where, sentence)


def _unknown(model: type[BaseModel], where: Place) -> str:
    *above, key = where
    known = fields_at(model, tuple(above))
    sections = [name for name in known if key in fields_at(model, (*above, name))]
    hint = f"; it belongs under `{sections[0]}`" if len(sections) == 1 else nearest(str(key), known)
    return f"unknown key `{str(key)[:80]}`{hint}"


def nearest(word: str, known: Iterable[str]) -> str:
    """Returns the suffix for an unknown-word error: the closest known word, or all of them if they are few."""
    words = sorted(known)
    transposed = [other for other in words if sorted(other) == sorted(word)]
    if near := transposed or difflib.get_close_matches(word, words, 1, cutoff=0.5):
        return f"; did you mean `{near[0]}`?"
    return f"; there are {', '.join(words)}" if 0 < len(words) <= MOST_NAMED else ""


def _sentence(problem: Any, name: str) -> str:
    type_name, given = str(problem["type"]).partition("_")[0], problem["input"]
    if problem["type"] == "missing":
        return "is missing"
    if problem["type"] == "value_error":
        return str(problem["msg"]).removeprefix("Value error, ")
    if given is None:
        text = type_name == "string"
        return f"has no value; {'null and ~ are text in quotes only' if text else 'leave the line out for the default'}"
    if type_name in ("int", "float") and isinstance(given, str):
        try:
            _unit_of(name)(given)
        except units.InvalidValue as wrong:
            return str(wrong)
        except (ValueError, OverflowError):
            pass
    if not str(problem["type"]).endswith(("_type", "_parsing", "int_from_float")) or type_name not in _TYPE_NAMES:
        words = str(problem["msg"]).replace("Input should be", "must be")
        return f"{words[:1].lower()}{words[1:]}"
    return f"must be {_TYPE_NAMES[type_name]}, not {_shown(given, type_name)}"


def _shown(given: Any, type_name: str) -> str:
    """Describes a value for an error message. Text is quoted only where it cannot be a secret, such as a webhook
    URL."""
    if isinstance(given, dict):
        return "a mapping; text with braces is written in quotes" if type_name == "string" else "a mapping"
    if isinstance(given, list | tuple):
        return "a list"
    if isinstance(given, str):
        return repr(given[:40]) if type_name in ("int", "float", "bool") else "text"
    return str(given).lower() if isinstance(given, bool) else str(given)


def join(*steps: str | int) -> str:
    """``join("jobs", 3, "requires")`` is ``jobs[3].requires``. Names are cut at 80 characters."""
    text = ""
    for step in steps:
        if isinstance(step, int):
            text += f"[{step}]"
        elif step:
            text += f".{step[:80]}" if text else step[:80]
    return text


# -- paths in a model --------------------------------------------------------------------------------------------------


def steps_of(model: Any, location: tuple[int | str, ...]) -> Place:
    """Returns the part of a pydantic error's location that is a path in the input.

    Pydantic adds steps of its own: the members of a union, the names of validators, the [key] of a mapping. Only the
    types distinguish them from a user's key named "str".
    """
    return _walk(model, location)[0]


def fields_at(model: type[BaseModel], location: Place) -> list[str]:
    """The known keys at this path; none if there is no model."""
    container = _container(_walk(model, location)[1])
    known = isinstance(container, type) and issubclass(container, BaseModel)
    return list(container.model_fields) if known else []


def _walk(model: Any, location: tuple[int | str, ...]) -> tuple[Place, Any]:
    steps: list[int | str] = []
    current = model
    for step in location:
        container = _container(current)
        if container is None or step == "[key]":
            continue
        steps.append(step)
        if isinstance(container, type) and issubclass(container, BaseModel):
            field = container.model_fields.get(str(step))
            current = field.annotation if field is not None else None
        elif is_typeddict(container):
            current = get_type_hints(container).get(str(step))
        else:
            current = get_args(container)[0 if get_origin(container) is tuple else -1]
    return tuple(steps), current


def _container(annotation: Any) -> Any:
    """The model, TypedDict, ``list[…]``, ``tuple[…, ...]`` or ``dict[…]`` inside ``… | None``, ``Annotated[…]`` and
    the like, or None."""
    if (isinstance(annotation, type) and issubclass(annotation, BaseModel)) or is_typeddict(annotation):
        return annotation
    origin = get_origin(annotation)
    if origin in (list, tuple, dict):
        return annotation
    if origin is Annotated:
        return _container(get_args(annotation)[0])
    if origin in (Union, types.UnionType):
        return next((found for inside in get_args(annotation) if (found := _container(inside)) is not None), None)
    return None
