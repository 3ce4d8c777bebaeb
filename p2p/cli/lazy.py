"""A typer group that imports a command's module only when the command runs.

This keeps ``p2pctl status`` from importing YAML, asyncssh or SQLite. ``p2pctl --help`` is built from the table in
`p2p.cli.app` alone.
"""

from __future__ import annotations

import difflib
import importlib
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

import typer
import typer.core
import typer.main

from p2p import portable
from p2p.cli.param_types import make_light
from p2p.errors import CliError, Usage


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """Where a command is defined: in the ``app`` of `module`, under its own name. With `whole`, that app is a command
    group (``p2pctl fleet up``). `needs` names the operating systems that the command is limited to."""

    module: str
    panel: str
    help: str
    whole: bool = False
    needs: Literal["", "Linux", "Linux or macOS"] = ""

    @property
    def is_available(self) -> bool:
        return portable.LINUX or not self.needs or (self.needs != "Linux" and not portable.WINDOWS)

    def load(self, name: str) -> Any:
        group = built(importlib.import_module(self.module).app)
        if self.whole:
            group.name = name
            return group
        return group.commands[name]


def built(app: typer.Typer) -> Any:
    """Build the click commands of an app. Help uses rich on a terminal, and plain text, twice as fast, in a pipe."""
    app.rich_markup_mode = "rich" if sys.stdout.isatty() else None
    return make_light(typer.main.get_group(app))


class LazyGroup(typer.core.TyperGroup):
    """Looks up commands in `places`, which `group_of` sets in a subclass."""

    places: Mapping[str, Place] = {}

    def __init__(self, **attributes: Any) -> None:
        super().__init__(**attributes)
        self._listing = False

    def list_commands(self, ctx: Any) -> list[str]:
        return list(self.places)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        place = self.places.get(cmd_name)
        if place is None:
            return None
        if self._listing or not place.is_available:
            return typer.core.TyperCommand(name=cmd_name, help=place.help, rich_help_panel=place.panel)
        return place.load(cmd_name)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        for panel in dict.fromkeys(place.panel for place in self.places.values()):
            with formatter.section(panel):
                formatter.write_dl([(name, place.help) for name, place in self.places.items() if place.panel == panel])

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
        if not ctx.resilient_parsing and args and args[0] not in self.places and not args[0].startswith("-"):
            near = difflib.get_close_matches(args[0], self.places, 1)
            guess = f"; did you mean {near[0]!r}?" if near else ""
            raise Usage(f"there is no command {args[0][:40]!r}{guess}", "list the commands with p2pctl --help")
        if not ctx.resilient_parsing and args and (place := self.places.get(args[0])) and not place.is_available:
            raise CliError(f"{args[0]} needs {place.needs}; run it on one of the cluster's machines")
        return super().resolve_command(ctx, args)


def group_of(places: Mapping[str, Place]) -> type[LazyGroup]:
    return type("Commands", (LazyGroup,), {"places": places})
