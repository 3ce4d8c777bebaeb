"""Runs the everyday commands without typer, whose import takes longer than all the rest of such a command.

A command line is either read exactly as typer would read it, or left to typer before anything has happened. Help,
completion, every mistake and the rarer spellings, such as ``-fg TEXT``, are left to typer.

A direct command is an undecorated function. Its module must not import typer, and neither may the command.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterator, Sequence
from inspect import Parameter
from typing import Any, get_args, get_origin

from p2p.cli.call import SHARED, CommandResult, Invocation, parameters_of, print_answer
from p2p.cli.declared import Declared
from p2p.cli.param_types import converted

COMMANDS = {
    "status": "p2p.cli.commands.status:status",
    "jobs": "p2p.cli.jobs.listing:jobs",
    "why": "p2p.cli.jobs.why:why",
    "logs": "p2p.cli.jobs.logs:logs",
    "wait": "p2p.cli.jobs.logs:wait_for",
}
_ONLY_FOR_HELP = {"metavar", "autocompletion", "rich_help_panel"}  # any other setting may change a value


def function_of(name: str) -> Callable[..., CommandResult | None]:
    module, _, function = COMMANDS[name].partition(":")
    return getattr(importlib.import_module(module), function)  # type: ignore[no-any-return]


def run(argv: Sequence[str], call: Invocation) -> int | None:
    """Run the command and return its exit code. Returns None for a command line that needs typer."""
    try:
        name, values = _read(iter(argv))
    except ValueError:
        return None
    call.take_shared(values)
    return print_answer(call, function_of(name)(call, **values))


def _read(words: Iterator[str]) -> tuple[str, dict[str, Any]]:
    """The command's name and the values of the given parameters. Raises ValueError."""
    values: dict[str, Any] = {}
    name = next(_without_options(words, {name: kind for name, (kind, _) in SHARED.items()}, values), "")
    if name not in COMMANDS:
        raise ValueError(name)
    parameters = parameters_of(function_of(name))
    arguments = list(
        _without_options(words, {parameter.name: parameter.annotation for parameter in parameters}, values)
    )
    for parameter in parameters:
        if parameter.default is Parameter.empty:
            kind, _ = _parts(parameter.annotation)
            if not arguments:
                raise ValueError(parameter.name)
            values[parameter.name], arguments = (arguments, []) if kind is list else (arguments[0], arguments[1:])
    if arguments:
        raise ValueError(arguments)
    return name, values


def _without_options(words: Iterator[str], annotations: dict[str, Any], values: dict[str, Any]) -> Iterator[str]:
    """Yields the arguments among `words`, and adds the options to `values`. Raises ValueError."""
    options = {flag: name for name, annotation in annotations.items() for flag in _parts(annotation)[1].names}
    for word in words:
        if not word.startswith("-"):
            yield word
            continue
        flag, equals, text = word.partition("=") if word.startswith("--") else (word, "", "")
        if flag not in options or (name := options[flag]) in values:
            raise ValueError(word)
        kind, declared = _parts(annotations[name])
        if not declared.settings.keys() <= _ONLY_FOR_HELP:
            raise ValueError(word)
        if kind is bool and not equals:
            values[name] = True
        elif kind not in (bool, list) and (text := text if equals else next(words, "")):
            values[name] = converted(text, kind)
        else:
            raise ValueError(word)


def _parts(annotation: Any) -> tuple[type, Declared]:
    """The type of a parameter without its ``| None`` and its items' type, and its declaration."""
    kind, declared = get_args(annotation)
    kind = get_args(kind)[0] if type(None) in get_args(kind) else kind
    return get_origin(kind) or kind, declared
