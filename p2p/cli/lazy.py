"""Typer groups that import a command's module only when the command runs.

This keeps ``p2pctl status`` from importing YAML, asyncssh or SQLite. ``p2pctl --help`` is built from the table in
`p2p.cli.app` alone.
"""

from __future__ import annotations

import difflib
import importlib
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import typer
import typer.core
import typer.main

from coordination.migrations.command_names import IN_WRITTEN_FILES
from p2p.cli import direct, short_help
from p2p.cli.call import SHARED, command
from p2p.cli.param_types import make_light
from p2p.system import portable
from p2p.system.errors import CliError, Usage

_DELETING = {"purge-failed", "clean"}  # never suggested for another word, which may have meant something harmless


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandLocation:
    """Where a command is defined and where it is listed.

    The command is in the ``app`` of `module`, under its own name. With `whole`, that app is a command group
    (``p2pctl fleet up``). A noun that only groups other commands has no module, and neither has a `direct` command.
    `needs` names the operating systems that the command is limited to.

    The command is listed under the heading `panel`, in the help of the noun `under` or else of ``p2pctl``.
    """

    module: str = ""
    help: str = ""
    panel: str = ""
    under: str = ""
    whole: bool = False
    needs: Literal["", "Linux", "Linux or macOS"] = ""

    @property
    def is_available(self) -> bool:
        return portable.LINUX or not self.needs or (self.needs != "Linux" and not portable.WINDOWS)

    def spelling(self, name: str) -> str:
        """The words after ``p2pctl`` that run the command."""
        return f"{self.under} {name}".lstrip()

    def load(self, name: str) -> Any:
        if name in direct.COMMANDS:
            command(app := typer.Typer(), name)(direct.function_of(name))
            return built(app).commands[name]
        if not self.module:
            return typer.core.TyperGroup(name=name, help=self.help)
        group = built(importlib.import_module(self.module).app)
        if self.whole:
            group.name = name
            return group
        return group.commands[name]


def built(app: typer.Typer) -> Any:
    """Build the click commands of an app. Help uses rich on a terminal, and plain text, twice as fast, in a pipe."""
    app.rich_markup_mode = _markup_mode()
    return make_light(typer.main.get_group(app))


def _markup_mode() -> Literal["rich"] | None:
    return "rich" if sys.stdout.isatty() else None


def walk(group: Any, context: Any) -> Iterator[tuple[Any, Any]]:
    """Load every listed command below `group`, and yield it with its context."""
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if not command.hidden:
            inner = command.context_class(command, info_name=name, parent=context)
            yield command, inner
            if hasattr(command, "list_commands"):  # the class is unreliable, because some typer versions bundle click
                yield from walk(command, inner)


class _Lazy(typer.core.TyperGroup):
    """A group with the commands of `places` that are listed under `noun`, beside those that it was given."""

    places: Mapping[str, CommandLocation] = {}
    noun = ""
    _listing = False

    def list_commands(self, ctx: Any) -> list[str]:
        return [*self.commands, *(name for name, place in self.places.items() if place.under == self.noun)]

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        place = self._place(cmd_name)
        if place is None:
            return self.commands.get(cmd_name)
        if self._listing or not place.is_available:
            return typer.core.TyperCommand(name=cmd_name, help=place.help, rich_help_panel=place.panel)
        command = place.load(cmd_name)
        is_noun = any(other.under == cmd_name for other in self.places.values())
        return make_light(_Noun(command, self.places)) if is_noun else command

    def _place(self, name: str) -> CommandLocation | None:
        place = self.places.get(name)
        is_here = place is not None and (place.under == self.noun or (not self.noun and name in IN_WRITTEN_FILES))
        return place if is_here else None

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        panels: dict[str, list[tuple[str, str]]] = {}
        for name in self.list_commands(ctx):
            place = self._place(name)
            row = (name, place.help if place else _summary(self.commands[name]))
            panels.setdefault(place.panel if place else "Commands", []).append(row)
        for panel, rows in panels.items():
            with formatter.section(panel):
                formatter.write_dl(rows)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        self._listing = True
        try:
            super().format_help(ctx, formatter)
        finally:
            self._listing = False

    def shell_complete(self, ctx: Any, incomplete: str) -> Any:
        self._listing = True
        try:
            return super().shell_complete(ctx, incomplete)
        finally:
            self._listing = False

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if not ctx.resilient_parsing and args and not args[0].startswith("-"):
            name, place = f"{self.noun} {args[0]}".lstrip(), self._place(args[0])
            if place is None and args[0] not in self.commands:
                hint = f"list the commands with {ctx.command_path} --help"
                raise Usage(f"there is no command {name[:40]!r}{self._guess(args[0])}", hint)
            if place is not None and not place.is_available:
                raise CliError(f"{name} needs {place.needs}; run it on one of the cluster's machines")
        return super().resolve_command(ctx, args)

    def _guess(self, word: str) -> str:
        """Suggests the most similar command, under whichever noun it is."""
        spellings = {name: place.spelling(name) for name, place in self.places.items() if name != self.noun}
        spellings |= {name: f"{self.noun} {name}" for name in self.commands}
        known = spellings.keys() - (_DELETING - {word})
        swapped = sorted(name for name in known if sorted(name) == sorted(word))  # difflib counts a swap as two errors
        near = difflib.get_close_matches(word, swapped, 1) or difflib.get_close_matches(word, known, 1)
        return f"; did you mean {spellings[near[0]]!r}?" if near else ""


class _Noun(_Lazy):
    """A command or group, such as ``jobs``, extended by the commands that are listed under it."""

    def __init__(self, base: Any, places: Mapping[str, CommandLocation]) -> None:
        has_action = getattr(base, "invoke_without_command", True)
        super().__init__(
            name=base.name,
            help=base.help,
            params=base.params,
            callback=base.callback,
            commands=getattr(base, "commands", {}),
            invoke_without_command=has_action,
            subcommand_metavar="[COMMAND …]" if has_action else "COMMAND …",
            rich_markup_mode=_markup_mode(),
        )
        self.noun, self.places = base.name, places

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Rejects the default action's options before a command, which would ignore them: ``jobs --mine rm``."""
        found = super().resolve_command(ctx, args)
        for param in () if ctx.resilient_parsing else self.params:
            if param.name not in SHARED and ctx.get_parameter_source(param.name).name == "COMMANDLINE":
                hint = f"give the options of {args[0]} after its name"
                raise Usage(f"{param.opts[0]}: cannot come before {args[0]}", hint)
        return found


class Root(_Lazy):
    """``p2pctl`` itself. `group_of` sets its `places`."""

    def __init__(self, **attributes: Any) -> None:
        super().__init__(**attributes)
        self.params.append(short_help.help_all_option("Show all commands, options and exit codes, and exit."))

    def format_help(self, ctx: Any, formatter: Any) -> None:
        short_help.write_head(self, ctx, formatter)
        if short_help.wants_all(ctx):
            self._format_all(ctx, formatter)
            return
        self.format_commands(ctx, formatter)
        formatter.write("\nFor a command's options and subcommands: p2pctl COMMAND --help\n")
        formatter.write("For all commands, global options and exit codes: p2pctl --help-all\n")
        formatter.write(f"For coding agents: {Path(__file__).parent / 'skills/p2pctl/SKILL.md'}\n")

    def _format_all(self, ctx: Any, formatter: Any) -> None:
        sections = {
            "Commands": [
                (inner.command_path.partition(" ")[2], _summary(command)) for command, inner in walk(self, ctx)
            ],
            "Global options": [param.get_help_record(ctx) for param in self.get_params(ctx)],
        }
        for heading, rows in sections.items():
            with formatter.section(heading):
                formatter.write_dl(rows)
        self.format_epilog(ctx, formatter)


def _summary(command: Any) -> str:
    return short_help.first_sentence(command.help or "")


def group_of(places: Mapping[str, CommandLocation]) -> type[Root]:
    return type("Commands", (Root,), {"places": places})
