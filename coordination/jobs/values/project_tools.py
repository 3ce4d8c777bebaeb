"""Decides which tool installs a project, by the contents of its files. Pure.

The submitter reads the files from its disk and the node from its store, and both must come to the same decision."""

from __future__ import annotations

import json
import posixpath
import re
import tomllib
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from coordination.jobs.values.environment_files import EnvironmentFormat, format_of

PYPROJECT = "pyproject.toml"
MAX_TEXT_BYTES = 16 << 20  # of a file that is read; the lock file of conda-lock has a few MB
EXPLICIT = re.compile(r"^@EXPLICIT\s*$", re.MULTILINE)  # in the output of ``conda list --explicit``
CONDA_LOCK = re.compile(r"^package:", re.MULTILINE)  # an export may also be named environment-lock.yml
CONDA_PLATFORM = re.compile(r"/((?:linux|osx|win)-\w+)/[^/\s]+\.(?:conda|tar\.bz2)")  # in the URL of a package
_CONDA_EXPORT = re.compile(r"^[\w.-]+=[\w.!+*]+=[\w.*]+\s*$", re.MULTILINE)  # a line of ``conda list --export``
_SWITCH = re.compile(r"--(no-.*|all-.*|frozen|locked|as-is|exact|quiet|verbose|clean-env|skip-deps|executable)|-[qvx]+")


class ProjectFileReader(Protocol):
    """Paths are relative to the top of the job's folder."""

    def has(self, path: str) -> bool: ...

    def text(self, path: str) -> str:
        """Empty if there is no such file."""


def decoded(raw: bytes) -> str:
    """Never fails: an invalid file is left for its installer to report."""
    return raw.decode(json.detect_encoding(raw), "replace").replace("\r\n", "\n")


class Toml:
    """A file that is missing or invalid counts as empty, and is left for the installer to report."""

    def __init__(self, text: str) -> None:
        try:
            self._document, self.is_valid = tomllib.loads(text), True
        except (ValueError, RecursionError):
            self._document, self.is_valid = {}, False

    def get(self, dotted: str) -> Any:
        value: Any = self._document
        for key in dotted.split("."):
            value = value.get(key) if isinstance(value, dict) else None
        return value

    def table(self, dotted: str) -> dict[str, Any]:
        return value if isinstance(value := self.get(dotted), dict) else {}


class PyProject(Toml):
    """The pyproject.toml of a folder, and the files beside it."""

    def __init__(self, files: ProjectFileReader, folder: str) -> None:
        self.files, self.folder = files, folder
        super().__init__(files.text(self.path(PYPROJECT)))

    def path(self, name: str) -> str:
        return posixpath.join(self.folder, name)

    def has(self, name: str) -> bool:
        return self.files.has(self.path(name))

    @property
    def has_own_dependencies(self) -> bool:
        """Whether [project] lists any, or leaves them to the build backend."""
        dynamic = self.get("project.dynamic")
        return bool(self.get("project.dependencies")) or (isinstance(dynamic, list) and "dependencies" in dynamic)

    @property
    def has_dependencies(self) -> bool:
        """Whether uv installs any packages by default."""
        keys = ("dependency-groups.dev", "tool.uv.dev-dependencies", "tool.uv.default-groups", "tool.uv.workspace")
        return self.has_own_dependencies or any(map(self.get, keys))

    @property
    def has_poetry_tables(self) -> bool:
        """Whether it lists packages or sources that only Poetry reads."""
        others = (self.get(f"tool.poetry.{key}") for key in ("dev-dependencies", "group", "source"))
        return bool(self.table("tool.poetry.dependencies").keys() - {"python"}) or any(others)

    @property
    def tool(self) -> EnvironmentFormat:
        """``uv run`` leaves a uv.lock in any project, so that file counts only if uv finds dependencies."""
        if self.table("tool.pixi").keys() & {"workspace", "project"}:
            return EnvironmentFormat.PIXI
        names_poetry = "poetry" in self.table("tool") or "poetry" in str(self.get("build-system.build-backend"))
        is_locked = names_poetry and self.has("poetry.lock")
        is_of_uv = self.has_dependencies and (self.has("uv.lock") or (bool(self.get("tool.uv")) and not is_locked))
        return (
            EnvironmentFormat.POETRY
            if (is_locked or self.has_poetry_tables) and not is_of_uv
            else EnvironmentFormat.PROJECT
        )


def tool_of(files: ProjectFileReader, path: str) -> EnvironmentFormat:
    """The format of an environment file. Raises ValueError if its name has none."""
    folder, name = posixpath.split(path)
    if name == PYPROJECT:
        return PyProject(files, folder).tool
    kind = format_of(path)
    if kind is EnvironmentFormat.REQUIREMENTS and (
        EXPLICIT.search(text := files.text(path)) or _CONDA_EXPORT.search(text)
    ):
        return EnvironmentFormat.CONDA
    return kind


def folders_up(folder: str) -> Iterator[str]:
    """This folder and those above it, up to the top of the job's folder, which is ""."""
    while not (folder := posixpath.normpath(folder)).startswith(("/", "..")):
        yield "" if folder == "." else folder
        folder = posixpath.join(folder, "..")


def nearest(files: ProjectFileReader, folder: str, name: str) -> str | None:
    """The path of the file with this name in `folder` or above it."""
    return next(filter(files.has, (posixpath.join(ancestor, name) for ancestor in folders_up(folder))), None)


def run_option(command: Sequence[str], *names: str) -> str | None:
    """The value of an option of ``uv run`` or ``pixi run``, or None without it. That of a switch has no meaning.

    The options end at the first word that is neither an option nor the value of one."""
    words = [*command[2:], ""]
    for before, word, after in zip(["", *words], words, words[1:], strict=False):
        name, equals, value = word.partition("=")
        if name in names:
            return value if equals else after
        is_value = before.startswith("-") and "=" not in before and not _SWITCH.fullmatch(before)
        if word == "--" or not (word.startswith("-") or is_value):
            break
    return None
