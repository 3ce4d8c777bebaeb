"""The declaration of an option or argument. It needs no typer, so that `direct` commands start without it."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from typing import Annotated, Any, TypeVar, get_args

Function = TypeVar("Function", bound=Callable[..., Any])


class Declared:
    """The metadata of an `Annotated` parameter. An argument has no `names`. `settings` are passed on to typer."""

    def __init__(self, names: Sequence[str], help: str, **settings: Any) -> None:
        self.names, self.help, self.settings = names, help, settings


def for_typer(function: Function) -> Function:
    """Replace the declarations in a function's signature with typer's."""
    parameters = [_converted(parameter) for parameter in inspect.signature(function, eval_str=True).parameters.values()]
    function.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    function.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return function


def _converted(parameter: inspect.Parameter) -> inspect.Parameter:
    import typer

    match get_args(parameter.annotation):
        case (kind, Declared(names=names, help=help, settings=settings), *others):
            own = typer.Option(*names, help=help, **settings) if names else typer.Argument(help=help, **settings)
            return parameter.replace(annotation=Annotated[kind, own, *others])
    return parameter
