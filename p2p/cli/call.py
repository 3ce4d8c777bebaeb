"""The options that all commands share, and the printing of results.

A command is a function that takes an `Invocation` and its own options and returns a `CommandResult`. The `command`
decorator adds the shared options, which may come before or after the command's name, and prints the result. A command
that streams its output (``logs``, ``events -f``, ``top``) returns None. Commands raise `p2p.system.errors.CliError`,
which `p2p.cli.main` prints.
"""

from __future__ import annotations

import inspect
import json
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple, TypeVar

from config import contexts
from config.access import DEFAULT_PORT, SettingsError
from coordination.errors import InvalidInput
from coordination.http.target import Target, resolve
from p2p.cli.client import CliClient
from p2p.cli.declared import Declared, for_typer
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table
from p2p.system.errors import CliError, Usage

if TYPE_CHECKING:
    import typer

JsonObject = dict[str, Any]
Shown = Sequence[str | Table]
Action = TypeVar("Action", bound=Callable[..., "CommandResult | None"])
PANEL = "Global options"


class CommandResult(NamedTuple):
    """The result of a command: `data` for ``--json``, `shown` for human-readable output, and the exit code."""

    data: Any
    shown: Shown = ()
    code: int = 0


@dataclass(slots=True)
class Invocation:
    """The shared options of one invocation, and the client that it created last."""

    url: str | None = None
    token_file: Path | None = None
    timeout: float | None = None
    as_json: bool = False
    context: str | None = None
    last_client: CliClient | None = None

    def client(self, target: Target | None = None, **options: Any) -> CliClient:
        """A client for the cluster of this invocation, or for `target`. Raises Usage."""
        target = target or self.target()
        if self.last_client is not None and self.last_client.connection.target == target:
            options.setdefault("pool", self.last_client.connection.pool)
        self.last_client = CliClient(
            target,
            seconds=self.timeout,
            busy=terminal.busy,
            say=terminal.err,
            quiet=self.as_json,
            **options,
        )
        return self.last_client

    def target(self, env: Mapping[str, str] = os.environ) -> Target:
        """The nodes, token and CA from the options, the environment and the contexts. Raises Usage."""
        with usage_errors():
            return resolve(self.url, token_file=self.token_file, context=self.context, env=env)

    def merge(
        self, *, url: str | None, token_file: Path | None, context: str | None, timeout: float | None, as_json: bool
    ) -> None:
        """Apply the options given after the command's name, which override those given before it."""
        self.url = url or self.url
        self.token_file = token_file or self.token_file
        self.context = context or self.context
        self.timeout = timeout if timeout is not None else self.timeout
        self.as_json = as_json or self.as_json

    def take_shared(self, values: dict[str, Any]) -> None:
        """Remove the shared options from the values of a command's parameters, and `merge` them."""
        self.merge(**{name: values.pop(name, default) for name, (_, default) in SHARED.items()})


@contextmanager
def usage_errors() -> Iterator[None]:
    """Report an invalid option, token file or context as invalid usage."""
    try:
        yield
    except SettingsError as error:
        raise Usage(str(error)) from None
    except InvalidInput as error:
        raise Usage(f"--{error}" if error.field.islower() else str(error)) from None


def warn(message: str) -> None:
    terminal.err(f"p2pctl: warning: {message}")


def a_context(incomplete: str) -> list[str]:
    """Shell completion of context names."""
    try:
        return [name for name in contexts.names() if name.startswith(incomplete)]
    except (SettingsError, OSError):
        return []


def option(names: str, metavar: str, help: str, complete: Any = None, **more: Any) -> Any:
    """Declares an option with a value. `names` are separated by spaces, and `complete` is from `p2p.cli.complete`."""
    return Declared(names.split(), help, metavar=metavar, autocompletion=complete, **more)


def flag(names: str, help: str, **more: Any) -> Any:
    """Declares an option without a value."""
    return Declared(names.split(), help, **more)


def argument(metavar: str, help: str, complete: Any = None) -> Any:
    return Declared((), help, metavar=metavar, autocompletion=complete)


def _seconds(value: float | None) -> float | None:
    import typer

    if value is not None and not 0 < value <= 600:
        raise typer.BadParameter("must be greater than 0 and at most 600 seconds")
    return value


Url = Annotated[
    str | None,
    option(
        "--url",
        "URL",
        "URL of any node, or several separated by commas for failover "
        f"(default: P2P_URL, the current context, or http://127.0.0.1:{DEFAULT_PORT}).",
        rich_help_panel=PANEL,
    ),
]
TokenFile = Annotated[
    Path | None,
    option(
        "--token-file",
        "FILE",
        "File that contains the token. Only its owner may have read access.",
        rich_help_panel=PANEL,
    ),
]
ContextName = Annotated[
    str | None,
    option(
        "--context",
        "NAME",
        "Context to use, as stored by `p2pctl login` (default: P2P_CONTEXT, or the current context).",
        a_context,
        rich_help_panel=PANEL,
    ),
]
Timeout = Annotated[
    float | None,
    option(
        "--timeout",
        "SECONDS",
        "Timeout of each request in seconds (default: 10 for reads, 90 for writes).",
        callback=_seconds,
        rich_help_panel=PANEL,
    ),
]
AsJson = Annotated[bool, flag("--json", "Print JSON instead of a table.", rich_help_panel=PANEL)]
SHARED: dict[str, tuple[Any, Any]] = {
    "url": (Url, None),
    "token_file": (TokenFile, None),
    "context": (ContextName, None),
    "timeout": (Timeout, None),
    "as_json": (AsJson, False),
}
LOCAL = ("as_json",)  # the shared options of a command that contacts no node


def command(app: typer.Typer, name: str, *, remote: bool = True, **options: Any) -> Callable[[Action], Action]:
    """Register a function as the command `name`. Its first parameter is the `Invocation`, and its docstring is the
    help."""

    def add(function: Action) -> Action:
        app.command(name, **options)(_with_shared_flags(function, tuple(SHARED) if remote else LOCAL))
        return function

    return add


def listing(app: typer.Typer) -> Callable[[Action], Action]:
    """Register a function as the default action of a command group, as in ``p2pctl nodes daemons``."""

    def add(function: Action) -> Action:
        app.callback(invoke_without_command=True)(_with_shared_flags(function, tuple(SHARED)))
        return function

    return add


def with_options(options: Iterable[inspect.Parameter]) -> Callable[[Action], Action]:
    """Replace the parameter ``**options`` of a command with these parameters of another command."""

    def add(function: Action) -> Action:
        *own, _ = inspect.signature(function, eval_str=True).parameters.values()
        function.__signature__ = inspect.Signature([*own, *options])  # type: ignore[attr-defined]
        return function

    return add


def _with_shared_flags(function: Callable[..., CommandResult | None], names: Sequence[str]) -> Callable[..., int]:
    """Wrap `function` for typer, with the command's own options followed by the shared ones."""
    import typer

    def run(ctx: typer.Context, **values: Any) -> int:
        call = ctx.find_root().obj
        assert isinstance(call, Invocation)
        call.take_shared(values)
        if ctx.invoked_subcommand is not None:
            return 0
        return print_answer(call, function(call, **values))

    context = inspect.Parameter("ctx", inspect.Parameter.POSITIONAL_OR_KEYWORD, annotation=typer.Context)
    run.__name__, run.__doc__ = function.__name__, _rewrapped(function.__doc__ or "")
    run.__signature__ = inspect.Signature([context, *parameters_of(function, names)])  # type: ignore[attr-defined]
    return for_typer(run)


def parameters_of(function: Callable[..., Any], shared: Iterable[str] = SHARED) -> list[inspect.Parameter]:
    """A command's own arguments and options, followed by these shared ones."""
    _, *own = inspect.signature(function, eval_str=True).parameters.values()
    kind = inspect.Parameter.KEYWORD_ONLY
    return [
        *(parameter.replace(kind=kind) for parameter in own),
        *(inspect.Parameter(name, kind, default=SHARED[name][1], annotation=SHARED[name][0]) for name in shared),
    ]


def _rewrapped(doc: str) -> str:
    """The docstring with each paragraph on one line, so that it fills the window's width."""
    return "\n\n".join(" ".join(part.split()) for part in inspect.cleandoc(doc).split("\n\n"))


def print_answer(call: Invocation, answer: CommandResult | None) -> int:
    """Print the result and return its exit code."""
    if answer is None:
        return 0
    if call.as_json:
        terminal.out(json.dumps(answer.data, indent=2))
    else:
        terminal.show(answer.shown)
    return answer.code


def print_error(error: CliError, *, as_json: bool, program: str = "p2pctl") -> int:
    """Print the error and return its exit code."""
    if as_json and not error.in_document:
        document = {"error": error.sentence, "hint": error.hint, "exit_code": error.code}
        terminal.out(json.dumps(document | ({"each": error.each} if error.each else {})))
    terminal.err(f"{program}: {terminal.plain(error.sentence)}")
    for sentence in error.each.values():
        terminal.err(f"  {terminal.plain(sentence)}")
    if error.hint:
        terminal.err(f"  {terminal.plain(error.hint)}")
    return error.code
