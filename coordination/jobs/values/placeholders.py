"""Finds the placeholders that a user probably meant in a command, as opposed to the braces of other languages. Pure.

This is a heuristic for warnings. It prefers missing a placeholder to reporting code.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress

MAX_SCRIPT_CHARS = 10_000  # read from a shell script, because `shlex` is slow
_SHELLS = frozenset({"sh", "bash", "dash", "ksh", "zsh"})
_WITH_OWN_BRACES = frozenset({"awk", "gawk", "mawk", "nawk", "jq", "yq", "perl", "sed", "xargs"})
_SCRIPT_FLAG = re.compile(r"-[a-z]*c")
_CODE = re.compile(r"""[\s"'();]""")
_PLACEHOLDER = re.compile(r"(?<![$%@^\\{])\{([A-Za-z_][A-Za-z0-9_.-]*)\}")  # not ${HOME}, %{http_code} or @{u}


def meant_in(command: Iterable[str]) -> Iterator[str]:
    """The names in plain arguments, including those of the commands in ``sh -c SCRIPT``."""
    is_shell, before = False, ""
    for word in command:
        program = word.rpartition("/")[2]
        if program in _WITH_OWN_BRACES:
            return
        if is_shell and _SCRIPT_FLAG.fullmatch(before):
            for inner in _commands(word):
                yield from meant_in(inner)
        elif not _CODE.search(word):
            yield from _PLACEHOLDER.findall(word)
        is_shell, before = is_shell or program in _SHELLS, word


def _commands(script: str) -> list[list[str]]:
    """The words of each command of a shell script, up to its first here-document or quoting error."""
    lexer = shlex.shlex(script[:MAX_SCRIPT_CHARS].partition("<<")[0], posix=True, punctuation_chars=";|&\n")
    lexer.whitespace, lexer.whitespace_split = " \t", True
    commands: list[list[str]] = [[]]
    with suppress(ValueError):
        for word in lexer:
            if word and not word.strip(";|&\n"):
                commands.append([])
            else:
                commands[-1].append(word)
    return commands
