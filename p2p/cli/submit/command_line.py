"""Turns a command that a file gives as one string into arguments."""

from __future__ import annotations

import re
import shlex

_SHELL = re.compile(
    r"[|&;<>()$`*?\[~]|^\w+=|(?:^|\s)#|^(?:cd|exec|exit|export|set|source|ulimit|umask|unset|eval|[.!:])(?:\s|$)"
)
_TOKEN = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*"|\\.|(?<!\S)#[^\n]*""", re.DOTALL)
_PROCESSED = re.compile("\u00a0|(?:^|[\\s=])[\u201c\u201d\u201e\u2018\u2019]")  # by a word processor or a web page


def arguments_of(text: str) -> list[str]:
    """The words of a plain command, or a shell that runs the text if it has shell syntax. Several lines are a script
    that stops at the first failure. Raises ValueError."""
    text = _TOKEN.sub(lambda token: "" if token[0] == "\\\n" else token[0], text).strip(" \t\r\n")
    if not text:
        raise ValueError("is empty")
    unquoted = _TOKEN.sub("_", text)
    if _PROCESSED.search(unquoted):
        raise ValueError("has a no-break space or curly quotes; replace them with plain ones")
    if "\n" in unquoted:
        return ["sh", "-ec", text]
    if _SHELL.search(_TOKEN.sub(lambda token: "_" if token[0].startswith("'") else token[0], text)):
        return ["sh", "-c", text]
    try:
        return shlex.split(text)
    except ValueError as error:
        raise ValueError(f"is not a valid shell command: {str(error).lower()}") from None
