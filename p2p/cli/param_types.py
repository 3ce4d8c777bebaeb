"""Converts command-line arguments to text, numbers and paths without pydantic.

Newer typer versions import pydantic for this, which takes longer than the rest of ``p2pctl status``. Typer still
converts other types, and all types in versions without this hook.
"""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any, get_args, get_origin

_SENTENCES = {int: "must be a whole number", float: "must be a number"}
_HINTS = {"gpus": "; for a part of a GPU, use --gpus 1 with --gpu-share"}  # by the name of the parameter
_PLAIN = (str, int, float, bool, Path)


class _Plain:
    """Replaces the conversion of a typer parameter."""

    def __init__(self, convert: type, *, many: bool) -> None:
        self._convert, self._many = convert, many

    def coerce(self, value: Any, param: Any, ctx: Any) -> Any:
        if value is None:
            return None
        try:
            if self._many:
                return [converted(element, self._convert) for element in value]
            return converted(value, self._convert)
        except ValueError as error:
            import typer

            raise typer.BadParameter(f"{error}{_HINTS.get(param.name, '')}", ctx=ctx, param=param) from None


def converted(word: Any, kind: type) -> Any:
    """Raises ValueError."""
    if isinstance(word, kind):
        return word
    try:
        value = kind(word)
        if isinstance(value, float) and not math.isfinite(value):
            raise ValueError  # float() accepts "nan" and "inf"
        return value
    except ValueError:
        raise ValueError(f"{_SENTENCES.get(kind, 'is wrong')}, not {str(word)[:40]!r}") from None


def make_light(command: Any) -> Any:
    """Install the converters on a command and its subcommands, and return the command."""
    for param in command.params:
        _lighten(param)
    find_help = command.get_help_option

    def help_option(ctx: Any) -> Any:
        return _lighten(find_help(ctx))  # click creates this option when it is first used

    command.get_help_option = help_option
    for sub in getattr(command, "commands", {}).values():
        make_light(sub)
    return command


def _lighten(param: Any) -> Any:
    descriptor = getattr(param, "type_descriptor", None)
    if descriptor is not None and getattr(param, "_runtime_param", param) is None:
        found = _plain_type(descriptor)
        if found is not None:
            param._runtime_param = _Plain(found[0], many=found[1])
    return param


def _plain_type(descriptor: Any) -> tuple[type, bool] | None:
    """(type, whether the flag takes several values); None if the type is not plain."""
    info, annotation = descriptor.parameter_info, descriptor.annotation
    if any(getattr(info, name, None) is not None for name in ("min", "max", "parser", "click_type")):
        return None
    if annotation in _PLAIN:
        return annotation, False
    inner = get_args(annotation)
    return (inner[0], True) if get_origin(annotation) is list and inner and inner[0] in _PLAIN else None
