"""Finds the value of a secret in what a user has piped or pasted, which is often a ``.env`` file.

Text that is plausible as a value stays as it is. No note or error quotes any of it, not even a variable's name, which
may be the start of a value in base 64.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from config.secret_names import SHORTEST_MASKED

_START = r"[ \t]*(?:(?:export|set|declare -x)[ \t]+|\$env:)?(?P<name>[A-Za-z_][\w.-]*)[ \t]*="
_ASSIGNMENT = re.compile(
    _START + r"""(?:[ \t]*(?:"(?P<double>(?:[^"\\]|\\.)*)"|'(?P<single>[^']*)')[ \t;]*(?:#[^\n]*)?"""
    r"""|(?![ \t]*["'])(?P<bare>[^\n]*))(?:\n|\Z)""",
    re.DOTALL,
)
_BLANK = re.compile(r"[ \t]*(?:#[^\n]*)?(?:\n|\Z)")  # or a comment
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", '"': '"', "\\": "\\", "$": "$", "`": "`"}


class SecretInput(NamedTuple):
    text: str
    notes: list[str]


class _Variable(NamedTuple):
    line: int
    found: re.Match[str]


def value_in(text: str, name: str) -> SecretInput:
    """The value of the secret `name`. Raises ValueError with a message that continues "the value"."""
    lines = text.replace("\r", "\n")
    variables, bad_line = _variables(lines)
    if bad_line is None and (own := [variable for variable in variables if variable.found["name"] == name]):
        value = _of_variable(own[-1])  # as in a shell
    else:
        value = _verbatim(text)
        if any((start := re.match(_START, line)) and start["name"] == name for line in lines.split("\n")):
            if "\n" not in value.text:
                raise ValueError(f"starts with {name}=, but the quotes after that do not enclose the rest")
            value.notes.append(f"the whole input was stored, not only {name}: line {bad_line} is not NAME=VALUE")
        elif bad_line is None and any(map(_is_typical, variables)):
            value.notes.append(
                f"the input looks like NAME=VALUE but does not set {name}, so all of it was stored; "
                "to store one variable, give the secret that variable's name"
            )
    return SecretInput(value.text, value.notes + _doubts(value.text))


def _variables(text: str) -> tuple[list[_Variable], int | None]:
    """The assignments up to the first line that does not belong in a ``.env`` file, and the number of that line."""
    variables: list[_Variable] = []
    at, line = 0, 1
    while at < len(text):
        if (found := _BLANK.match(text, at) or _ASSIGNMENT.match(text, at)) is None:
            return variables, line
        if found.re is _ASSIGNMENT:
            variables.append(_Variable(line, found))
        at, line = found.end(), line + found[0].count("\n")
    return variables, None


def _is_typical(variable: _Variable) -> bool:
    """Whether this looks like an environment variable, unlike ``YWJj==`` or ``host=db user=ann``."""
    name, bare = variable.found["name"], variable.found["bare"]
    return bare is None or (name.isupper() and bare.strip("=") != "")


def _of_variable(variable: _Variable) -> SecretInput:
    line, found = variable
    note = f"stored only the value of {found['name']} in line {line}"
    if found["double"] is not None:
        text = re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[0]), found["double"])
        note += ", without its quotes" + " and with its backslash escapes resolved" * (text != found["double"])
    elif found["single"] is not None:
        text, note = found["single"], f"{note}, without its quotes"
    else:
        text, *comment = re.split(r"[ \t]#", found["bare"], maxsplit=1)
        text, note = text.strip(), note + ", without the comment after it" * bool(comment)
    if not text:
        raise ValueError(f"of {found['name']} in line {line} is empty")
    if found["single"] is None and re.search(r"\$[{(]|^\$[A-Z_]+$", text):
        note += "; it seems to refer to a variable or a command, which was not expanded"
    return SecretInput(text, [note])


def _verbatim(text: str) -> SecretInput:
    filled = [line for line in text.split("\n") if line.strip()]
    if len(filled) == 1 and filled[0] != text:
        return SecretInput(filled[0], ["the blank lines around the value were removed"])
    return SecretInput(text, [])


def _doubts(text: str) -> list[str]:
    if len(text.encode()) < SHORTEST_MASKED:
        return [f"a value of fewer than {SHORTEST_MASKED} characters is not masked in logs"]
    again = "if that is a mistake, run this command again with the value alone"
    if "\n" in text:
        return []
    if text != text.strip():
        echo = "cmd.exe's echo includes a space before the |"
        return [f"the value starts or ends with white space, which was kept; {again} ({echo})"]
    if text[0] + text[-1] in ('""', "''", "\u201c\u201d"):
        return [f"the value is in quotes, which were kept; {again}"]
    return []
