"""Finds the value of a secret in what a user has piped or pasted, which is often a ``.env`` file.

Text that is plausible as a value stays as it is. No note or error quotes any of it, not even a variable's name, which
may be the start of a value in base 64.
"""

from __future__ import annotations

import io
import re
from typing import NamedTuple

from config.secret_names import SHORTEST_MASKED

_NAME = re.compile(r"[A-Za-z_][\w.-]*")
_ASSIGNS = r"(?m)^[ \t]*(?:(?:export|set|declare -x)[ \t]+|\$env:)?{}[ \t]*="  # also in the syntax of a shell


class SecretInput(NamedTuple):
    text: str
    notes: list[str]


class _Variable(NamedTuple):
    line: int
    name: str
    value: str
    written: str  # the value in the file, with its quotes and comment

    @property
    def is_quoted(self) -> bool:
        return self.written.startswith(("'", '"'))


def value_in(text: str, name: str) -> SecretInput:
    """The value of the secret `name`. Raises ValueError with a message that continues "the value"."""
    lines = text.replace("\r", "\n")
    variables, bad_line = _variables(lines)
    if bad_line is not None and re.search(_ASSIGNS.format(re.escape(name)), lines):
        raise ValueError(
            f"looks like a .env file that sets {name}, but line {bad_line} is not NAME=VALUE with matching quotes; "
            "correct that line, or give the secret another name to store the whole input"
        )
    if own := [variable for variable in variables if variable.name == name]:
        value = _of_variable(own[-1])  # as in a shell
    else:
        value = _verbatim(text)
        if any(map(_is_typical, variables)):
            value.notes.append(
                f"the input looks like NAME=VALUE but does not set {name}, so all of it was stored; "
                "to store one variable, give the secret that variable's name"
            )
    return SecretInput(value.text, value.notes + _caveats(value.text))


def _variables(text: str) -> tuple[list[_Variable], int | None]:
    """The assignments of a ``.env`` file, or none and the number of the first line that does not belong in one."""
    from dotenv.parser import parse_stream  # lazy, for the start time of `p2pctl`; unlike `dotenv_values`, it has lines

    variables = []
    for name, value, (source, start), is_invalid in parse_stream(io.StringIO(text)):
        line = start + source.removesuffix(source.lstrip()).count("\n")  # the source includes blank lines above it
        if is_invalid or (name is not None and (value is None or not _NAME.fullmatch(name))):
            return [], line
        if name is not None and value is not None:
            variables.append(_Variable(line, name, value, source.partition("=")[2].strip()))
    return variables, None


def _is_typical(variable: _Variable) -> bool:
    """Whether this looks like an environment variable, unlike ``YWJj==`` or ``host=db user=ann``."""
    return variable.is_quoted or (variable.name.isupper() and variable.value.strip("=") != "")


def _of_variable(variable: _Variable) -> SecretInput:
    line, name, text, written = variable
    if not text:
        raise ValueError(f"of {name} in line {line} is empty")
    note = f"stored only the value of {name} in line {line}"
    if variable.is_quoted:
        is_as_written = written[1:].startswith(text + written[0])
        note += ", without its quotes" + " and with its backslash escapes resolved" * (not is_as_written)
    elif text != written:
        note += ", without the comment after it"
    if written.startswith('"') and re.search(r"\\[$`]", text):
        note += "; a backslash before $ or ` was kept"
    if not written.startswith("'") and re.search(r"\$[{(]|^\$[A-Z_]+$", text):
        note += "; it seems to refer to a variable or a command, which was not expanded"
    return SecretInput(text, [note])


def _verbatim(text: str) -> SecretInput:
    filled = [line for line in text.split("\n") if line.strip()]
    if len(filled) == 1 and filled[0] != text:
        return SecretInput(filled[0], ["the blank lines around the value were removed"])
    return SecretInput(text, [])


def _caveats(text: str) -> list[str]:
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
