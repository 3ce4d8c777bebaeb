"""Generates docs/reference/cli.md from the commands' names, options and help: ``python -m p2p.cli.reference``."""

from __future__ import annotations

import re
import sys
from typing import Any

HEAD = """# p2pctl

`p2pctl` submits jobs and manages a cluster through any of its nodes. This page is generated from the text of
`p2pctl COMMAND --help` by `python -m p2p.cli.reference > docs/reference/cli.md`.
"""
_TYPE = re.compile(r" <[a-z][^>]*>$")  # click's type of a parameter; redundant beside the metavar
SHARED = "These options may come before or after the name of the command.\n"


def page() -> str:
    """The whole page, as Markdown."""
    from typer.main import get_command

    from p2p.cli.app import app
    from p2p.cli.lazy import walk

    top: Any = get_command(app)
    context = top.context_class(top, info_name="p2pctl")
    shared = {option.name for option in top.params}
    commands = list(walk(top, context))
    lines = [
        HEAD,
        "| command | description |\n|---|---|",
        *(_summary_row(command, inner) for command, inner in commands),
        "",
    ]
    lines += ["## Global options\n", SHARED, *_options(top, context, set())]
    lines += ["## Exit codes\n", _text(top.epilog)]
    for command, inner in commands:
        lines += [f"## {inner.command_path}\n", _text(command.help)]
        if not _is_group(command):
            lines += [f"```text\n{_usage(command, inner)}\n```\n"]
        lines += _options(command, inner, shared)
    return "\n".join(lines)


def _summary_row(command: Any, context: Any) -> str:
    """The command's row in the table of all commands, with the first paragraph of inner help."""
    anchor = context.command_path.replace(" ", "-")
    return f"| [{context.command_path}](#{anchor}) | {_cell((command.help or '').partition(chr(10) * 2)[0])} |"


def _is_group(command: Any) -> bool:
    """Whether the command has subcommands. Its class is unreliable, because some typer versions bundle click."""
    return hasattr(command, "list_commands")


def _usage(command: Any, context: Any) -> str:
    return " ".join([context.command_path, *command.collect_usage_pieces(context)])


def _options(command: Any, context: Any, but: set[str]) -> list[str]:
    rows = []
    for option in command.get_params(context):
        if getattr(option, "hidden", False) or option.name in {"help", "help_all", *but}:
            continue
        record = option.get_help_record(context)
        if record is not None:
            rows.append(f"| `{_cell(_TYPE.sub('', record[0]))}` | {_cell(record[1])} |")
    return ["| option | description |\n|---|---|", *rows, ""] if rows else []


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


def _text(text: str | None) -> str:
    return f"{text.strip()}\n" if text else ""


if __name__ == "__main__":
    sys.stdout.write(page())
