"""A ``--help`` that fits a screen, and ``--help-all`` for the rest.

A command with many options passes ``cls=short_help.of(...)`` to `p2p.cli.call.command`. Its ``--help`` then shows the
first paragraph of its docstring, the first sentence of each chosen option's help, and examples.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import typer
import typer.core
import typer.main

MAX_OPTIONS = 20
_SENTENCE_END = re.compile(r"(?<=\.) (?=[A-Z])")


class ShortHelp(typer.core.TyperCommand):
    """Shows only `headings` and `examples` in ``--help``. `of` sets them in a subclass."""

    headings: Mapping[str, Sequence[str]] = {}
    examples: Sequence[str] = ()

    def __init__(self, *args: Any, **attributes: Any) -> None:
        super().__init__(*args, **attributes)
        self.params.append(help_all_option("Show all options and exit."))

    def format_help(self, ctx: Any, formatter: Any) -> None:
        if wants_all(ctx):
            super().format_help(ctx, formatter)
            return
        write_head(self, ctx, formatter)
        options = {flag: param for param in self.params for flag in param.opts}
        for heading, flags in self.headings.items():
            with formatter.section(heading):
                formatter.write_dl([_row(options[flag]) for flag in flags])
        with formatter.section("Examples"):
            formatter.write("".join(f"  {example}\n" for example in self.examples))  # unwrapped, for pasting
        formatter.write(f"\nFor all options and details: {ctx.command_path} --help-all\n")


def of(headings: Mapping[str, Sequence[str]], examples: Sequence[str]) -> type[ShortHelp]:
    """The class of a command whose ``--help`` lists these flags, such as ``{"Resources": ["--gpus"]}``."""
    assert sum(map(len, headings.values())) <= MAX_OPTIONS
    return type("Command", (ShortHelp,), {"headings": headings, "examples": examples})


def help_all_option(text: str) -> Any:
    """The option ``--help-all``. Typer builds it, because its option class differs between versions."""
    option = typer.Option("--help-all", help=text, callback=_show_all, is_eager=True, expose_value=False)

    def holder(help_all: bool = False) -> None: ...

    holder.__annotations__["help_all"] = Annotated[bool, option]
    app = typer.Typer(add_completion=False)
    app.command()(holder)
    return typer.main.get_command(app).params[0]


def wants_all(ctx: Any) -> bool:
    """Whether the help is being printed for ``--help-all``."""
    return bool(ctx.meta.get(__name__))


def write_head(command: Any, ctx: Any, formatter: Any) -> None:
    """Write the usage line and the first paragraph of the help."""
    command.format_usage(ctx, formatter)
    formatter.write_paragraph()
    with formatter.indentation():
        formatter.write_text((command.help or "").partition("\n\n")[0])


def first_sentence(text: str) -> str:
    return _SENTENCE_END.split(" ".join(text.partition("\n\n")[0].split()))[0]


def _show_all(ctx: typer.Context, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
        ctx.meta[__name__] = True
        typer.echo(ctx.get_help())
        raise typer.Exit


def _row(option: Any) -> tuple[str, str]:
    names = ", ".join(sorted([*option.opts, *option.secondary_opts], key=lambda name: name.startswith("--")))
    value = "" if option.is_flag else f" {option.metavar or 'VALUE'}"
    return names + value, first_sentence(option.help or "")
