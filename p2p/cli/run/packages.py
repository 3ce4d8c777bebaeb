"""Finds the file that defines a project's packages, and says what that choice leaves out."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from coordination.job_warnings import first_of
from coordination.jobs.values import project_tools
from coordination.jobs.values.environment_files import EXPORTS, LOCKS, EnvironmentFormat
from coordination.jobs.values.project_tools import PYPROJECT, ProjectFileReader, PyProject, Toml, run_option
from p2p.system.errors import Usage

_OTHER_LOCKS = ("poetry.lock", "pylock.toml", "conda-lock.yml", "requirements.lock")
_CONDA_FILES = ("environment.yml", "environment.yaml", "conda.yaml", "spec-file.txt")
_LISTS = ("requirements.txt", *_CONDA_FILES, "pixi.toml", "requirements.in")
_TOOLS = {EnvironmentFormat.POETRY: "Poetry", EnvironmentFormat.PIXI: "pixi", EnvironmentFormat.CONDA: "conda"}
_INSTALLS = re.compile(r"\bpip3? (install|sync)\b.* (-[re]|--requirement|\.)|\buv sync\b|\benv create\b")
_HAS_CONTENT = re.compile(r"^\s*[^#\s]", re.MULTILINE)


class PackagesChoice(NamedTuple):
    path: str
    line: str  # for the user
    for_more: str  # the setup that installs its optional parts, or ""


def choose(files: ProjectFileReader, start: str, command: Sequence[str]) -> PackagesChoice | None:
    """The best file of the nearest folder that has one, from `start` up. Raises Usage."""
    for folder in project_tools.folders_up(start):
        project = PyProject(files, folder)
        names = list(dict.fromkeys(filter(project.has, _candidates(project))))
        names = [name for name in names if _suits(project, name, command)]
        if names and names[0] in EXPORTS:
            hint = f"run `{EXPORTS[names[0]]}`, or use the host's packages with --environment none"
            raise Usage(f"the packages of {project.path(names[0])} cannot be installed", hint)
        if names:
            line = _describe(project, names[0], names[1:], command)
            return PackagesChoice(project.path(names[0]), line, _for_more(project, names[0]))
    return None


def beside_setup(files: ProjectFileReader, start: str, command: Sequence[str], setup: str) -> str | None:
    """The line for a job whose setup takes the place of an environment, unless it evidently installs that itself."""
    with suppress(Usage):
        if (choice := choose(files, start, command)) and not _INSTALLS.search(setup):
            return f"with --setup, {choice.path} is not installed; for both, add --environment {choice.path}"
    return None


def _candidates(project: PyProject) -> Iterator[str]:
    """Lock files come first. Many a pyproject.toml only configures tools, or leaves the packages to another file."""
    tool = project.tool
    if not project.is_valid:
        yield PYPROJECT  # the installer reports the mistake
    if project.has(LOCKS[tool]) and (tool is not EnvironmentFormat.PROJECT or project.has_dependencies):
        yield PYPROJECT
    if project.has("pixi.lock"):
        yield "pixi.toml"
    yield from _OTHER_LOCKS
    if tool is not EnvironmentFormat.PROJECT or project.has_own_dependencies:
        yield PYPROJECT
    texts = {name: project.files.text(project.path(name)) for name in _LISTS}
    yield from (name for name in _CONDA_FILES if "requirements.txt" in texts[name])  # it installs that too
    yield from (name for name in _LISTS if _HAS_CONTENT.search(texts[name]))
    yield from ("Pipfile.lock", "Pipfile")
    if not project.get("project"):
        yield "setup.py"
        if "install_requires" in project.files.text(project.path("setup.cfg")):
            yield "setup.cfg"
    if project.get("project") or project.has_dependencies or project.get("tool.poetry"):
        yield PYPROJECT
    yield from _LISTS


def _suits(project: PyProject, name: str, command: Sequence[str]) -> bool:
    """A command of Poetry or pixi needs the environment of that tool."""
    wanted = {"poetry": EnvironmentFormat.POETRY, "pixi": EnvironmentFormat.PIXI}.get(command[0])
    if wanted is None:
        return True
    if name in EXPORTS or run_option(command, "--manifest-path", "-m") is not None:
        return False
    return project_tools.tool_of(project.files, project.path(name)) is wanted


def _describe(project: PyProject, name: str, others: Sequence[str], command: Sequence[str]) -> str:
    tool = project_tools.tool_of(project.files, project.path(name))
    lock = LOCKS.get(tool, "")
    used = [name, *([lock] if lock != name and project.has(lock) else [])]
    line = f"packages from {' and '.join(map(project.path, used))}"
    line += f", with {_TOOLS[tool]}" if tool in _TOOLS else ""
    text = project.files.text(project.path(name))
    read = [*used, *([PYPROJECT] if tool is EnvironmentFormat.POETRY else [])]
    unused = [file for file in others if file not in read and file not in text]
    line += f", not from {first_of(unused)}" if unused else ""
    optional = [] if command[0] == "pixi" else _optional(project, tool)  # that command chooses its environment
    return line + (f", without {first_of(optional)}" if optional else "")


def _for_more(project: PyProject, name: str) -> str:
    """Only Poetry's commands need one, since those of uv and pixi select the parts themselves."""
    tool = project_tools.tool_of(project.files, project.path(name))
    parts = _optional(project, tool) if tool is EnvironmentFormat.POETRY and not project.folder else []
    options = {kind: name for kind, _, name in (part.partition(" ") for part in reversed(parts))}
    flags = [
        f"{flag} {options[kind]}" for kind, flag in (("extra", "--extras"), ("group", "--with")) if kind in options
    ]
    return " ".join(["poetry install", *flags]) if flags else ""


def _optional(project: PyProject, tool: EnvironmentFormat) -> list[str]:
    """The parts of a project that its tool installs only on request."""
    if tool is EnvironmentFormat.PIXI:
        named = Toml(project.files.text(project.path("pixi.toml"))).table("environments")
        return [f"environment {name}" for name in named or project.table("tool.pixi.environments") if name != "default"]
    if tool not in (EnvironmentFormat.PROJECT, EnvironmentFormat.POETRY):
        return []
    extras = project.table("project.optional-dependencies") | project.table("tool.poetry.extras")
    groups = project.table("tool.poetry.group").items()
    optional = [name for name, group in groups if isinstance(group, dict) and group.get("optional")]
    return [*(f"extra {name}" for name in extras), *(f"group {name}" for name in optional)]
