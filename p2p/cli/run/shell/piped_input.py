"""Tells the node that a job lacks the data which was piped into ``run``. None of that data is read, because it may
belong to a ``while read`` loop around the command."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from pathlib import Path

from coordination.jobs.values import withheld_input
from p2p.cli.call import JsonObject
from p2p.cli.run.shell import mentions, scanning
from p2p.system import portable

_READS_INPUT = re.compile(
    r"\bstdin\b(?!=)|\bfileinput\b|(?<![\w.])input\(|\bopen\(0\b|(?<![\w.-])read +(-\w+ +)*\w+ *(;|$)"
    r"|(^|[;&(] *|-c )(cat|wc|sort|uniq|head|tail|xargs)( +-\w+)* *($|[;|>)])",
    re.MULTILINE,
)


def declare(body: JsonObject) -> None:
    """A pipe without data may have a slow writer. It may also stay idle, as under ssh, so it counts only if the
    program seems to read it."""
    has_data = portable.has_input(sys.stdin)
    if "stdin" in body or body.get("folder") is False or not (has_data or portable.is_open_pipe(sys.stdin)):
        return
    is_expected = _seems_to_read(body.get("command", ()))
    if has_data or is_expected:
        value = withheld_input.EXPECTED if is_expected else withheld_input.UNEXPECTED
        body |= {"stdin": "", "env": {**body.get("env", {}), withheld_input.VARIABLE: value}}


def _seems_to_read(command: Sequence[str]) -> bool:
    scripts = scanning.files_among(mentions.in_command(command).paths, Path.cwd())
    return any(map(_READS_INPUT.search, (" ".join(command), *map(scanning.text_of, scripts))))
