"""Understands ``uv run`` command lines far enough to create their environment ahead of the job. Pure."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from typing import NamedTuple

# Any other option, such as --upgrade, --isolated or --no-cache, asks for something that a shared environment is not.
_SELECT = {"--extra", "--no-extra", "--group", "--no-group", "--only-group"}
_INDEXES = {"--index", "--default-index", "-i", "--index-url", "--extra-index-url", "-f", "--find-links"}
_FOR_BOTH = {"--package", "--project", "--directory", "-p", "--python", "--index-strategy", *_INDEXES}
_FOR_RUN = {"-w", "--with", "--with-requirements", "--with-editable"}
_SYNC_SWITCHES = {
    "--all-extras", "--all-groups", "--all-packages", "--no-default-groups", "--no-dev", "--only-dev", "--locked",
    "--frozen", "--exact", "--compile-bytecode", "--no-editable",
}  # fmt: skip
_RUN_SWITCHES = {"-m", "--module", "-s", "--script", "-q", "--quiet", "-v", "--verbose", "--no-progress"}
# https://packaging.python.org/en/latest/specifications/inline-script-metadata/
_METADATA = re.compile(r"^# /// script[ \t]*\n(?:#(?: .*)?\n)*?# ///[ \t]*$", re.MULTILINE)


class UvRun(NamedTuple):
    for_sync: list[str]  # the options that decide what is installed
    for_run: list[str]  # those that still apply once it is
    program: list[str]
    values: dict[str, str]  # by option

    def folder(self, cwd: str) -> str:
        """The directory in which uv runs the program, for a job that starts in `cwd`."""
        return inside(cwd, self.values.get("--directory", ""))

    @property
    def script(self) -> str | None:
        """The program, if uv looks for inline dependencies in it."""
        if {"-m", "--module"} & set(self.for_run):
            return None
        is_script = self.program[0].endswith(".py") or bool({"-s", "--script"} & set(self.for_run))
        return self.program[0] if is_script else None


def parse(command: Sequence[str]) -> UvRun | None:
    """Returns None for any other command, and for one with an option that is not listed above."""
    if list(command[:2]) != ["uv", "run"]:
        return None
    run, words = UvRun([], [], [], {}), list(command[2:])
    while words and words[0].startswith("-") and words[0] != "--":
        name, equals, value = words.pop(0).partition("=")
        if name in _SYNC_SWITCHES | _RUN_SWITCHES and not equals:
            (run.for_sync if name in _SYNC_SWITCHES else run.for_run).append(name)
        elif name in _SELECT | _FOR_BOTH | _FOR_RUN and (equals or words):
            run.values[name] = value if equals else words.pop(0)
            run.for_sync.extend(() if name in _FOR_RUN else (name, run.values[name]))
            run.for_run.extend(() if name in _SELECT else (name, run.values[name]))
        else:
            return None
    run.program.extend(words[1:] if words[:1] == ["--"] else words)
    return run if run.program else None


def inline_metadata(script: str) -> str:
    """The comment block with a script's dependencies, or ""."""
    found = _METADATA.search(script)
    return found[0] + "\n" if found else ""


def inside(folder: str, path: str) -> str:
    """Joins and normalizes two paths. The top of the job's folder is ""."""
    joined = posixpath.normpath(posixpath.join(folder, path))
    return "" if joined == "." else joined
