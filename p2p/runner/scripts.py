"""Explains why a script failed to run, in cases where the error of the kernel or shell is misleading."""

from __future__ import annotations

import os
import re

_FIRST_LINE = 256  # bytes; the kernel reads no more of it
# The error of a shell, or of env, about a name with a carriage return at its end.
_RETURNS = re.compile(r"\\r['\u2019]|(?:^|\n): not found")
WINDOWS_LINES = r"it has Windows line endings (CR LF); to fix that: sed -i 's/\r$//' FILE"


def why_not_there(path: str) -> str:
    """Why executing an existing file gave ENOENT, or "" if the file is missing or the reason is unknown."""
    interpreter = _read_beginning(path).partition(b"\n")[0]
    if not interpreter.startswith(b"#!"):
        return ""
    if interpreter.endswith(b"\r"):
        return WINDOWS_LINES.replace("FILE", path)
    name = os.fsdecode(interpreter[2:].strip().split(b" ")[0])
    return f"its first line names the interpreter {name!r}, which does not exist"


def way_to_run(path: str) -> str:
    """The command that runs a file, such as ``./job.sh``; "" if there is no file."""
    beginning = _read_beginning(path)
    if not beginning:
        return ""
    if os.access(path, os.X_OK) and (beginning.startswith(b"#!") or b"\0" in beginning):
        return path if "/" in path else f"./{path}"
    named = re.match(rb"#!\s*(?:\S*/env\s+(?:-\S+\s+)*)?(?:\S*/)?([\w.+-]+)", beginning)
    program = os.fsdecode(named[1]) if named else "python" if path.endswith(".py") else "sh"
    return f"{program} {path}"


def why_it_failed(exit_code: int | None, last_lines: str) -> str:
    return WINDOWS_LINES if exit_code in (2, 126, 127) and _RETURNS.search(last_lines) else ""


def _read_beginning(path: str) -> bytes:
    if not os.path.isfile(path):  # noqa: PTH113  (opening a pipe would block)
        return b""
    try:
        with open(path, "rb") as file:  # noqa: PTH123
            return file.read(_FIRST_LINE)
    except OSError:
        return b""
