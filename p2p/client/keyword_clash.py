"""Rejects a keyword that could be meant for the job or for its function."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from coordination.errors import InvalidInput
from p2p.client.calls import name_of
from p2p.client.fields import keywords


def reject_clash(function: Callable[..., Any], positional: int, fields: Mapping[str, Any], **options: Any) -> None:
    """Raises InvalidInput if a keyword also names a parameter that the function's `positional` arguments leave unbound.
    `options` are the method's own keywords, which are None unless they were given."""
    given = {**fields, **{name: value for name, value in options.items() if value is not None}}
    unbound = _unbound(function, positional) if given else {}
    clashing = [name for name in given if name in unbound and (name in options or name in keywords())]
    if not clashing:
        return
    shown, named = name_of(function), ", ".join(f"{name}=..." for name in clashing)
    defaults = ", ".join(f"{name}={_default(unbound[name])}" for name in clashing)
    raise InvalidInput(
        ", ".join(clashing),
        f"could be meant for the job or for {shown}(). For the function, pass functools.partial({shown}, {named}) in "
        f"place of {shown}. For the job, keep {named}, and bind the function's own value with "
        f"functools.partial({shown}, {defaults})",
    )


def _unbound(function: Any, positional: int) -> dict[str, inspect.Parameter]:
    """The parameters that a keyword could still set."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):  # many built-in functions have no signature
        return {}
    bound = {each.name for each in [*(each for each in parameters if each.kind < each.VAR_POSITIONAL)][:positional]}
    while isinstance(function := inspect.unwrap(function, stop=lambda found: isinstance(found, partial)), partial):
        bound |= function.keywords.keys()  # a signature shows them as defaults
        function = function.func
    named = (each for each in parameters if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY))
    return {each.name: each for each in named if each.name not in bound}


def _default(parameter: inspect.Parameter) -> str:
    return repr(parameter.default) if isinstance(parameter.default, str | int | float | None) else "..."
