"""Finds the ways in which a job's packages will differ from those that its project asks for. Pure.

The submitter prints these warnings, and the node adds them to the job's record. Each names the cause and the remedy."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Sequence

from coordination.job_warnings import first_of
from coordination.jobs.spelling import FLAGS, Spelling
from coordination.jobs.values import project_tools
from coordination.jobs.values.environment_files import EXPORTS, EnvironmentFormat
from coordination.jobs.values.project_tools import (
    CONDA_PLATFORM,
    PYPROJECT,
    ProjectFileReader,
    PyProject,
    Toml,
    run_option,
)

_EXPORTED_LOCKS = ("pylock.toml", "requirements.lock")  # beside uv.lock, they are probably made from it
_OTHER_FILES = ("requirements.txt", "environment.yml", "environment.yaml", "pixi.toml", "setup.py", "Pipfile")
_REQUIREMENT = re.compile(r"^\s*[^#\s]", re.MULTILINE)
_TORCH_BUILD = re.compile(r"^\s*-\s*(torch\w*==[\d.]+\+(cu\d+|cpu|rocm[\d.]+))", re.MULTILINE)
_PIP_SOURCE = re.compile(r"^\s*-\s+[\"']?(-[ifr]|--(extra-)?index-url|--find-links|--requirement)", re.MULTILINE)


def of_job(
    files: ProjectFileReader, environment: str | None, command: Sequence[str], cwd: str, spelling: Spelling = FLAGS
) -> list[str]:
    """`environment` is relative to the top of the job's folder."""
    found = list(_of_uv_run(files, command, cwd, spelling)) if list(command[:2]) == ["uv", "run"] else []
    if environment is not None and files.has(environment):
        kind = project_tools.tool_of(files, environment)
        if kind is not EnvironmentFormat.PROJECT or list(command[:2]) != ["uv", "run"]:
            found += _of_file(files, environment, kind, spelling)
    return found


def _of_uv_run(files: ProjectFileReader, command: Sequence[str], cwd: str, spelling: Spelling) -> Iterator[str]:
    if run_option(command, "--no-project", "--no-sync") is not None:
        return
    start = posixpath.join(cwd, run_option(command, "--directory") or "")
    script = next((word for word in command if word.endswith(".py")), None)
    if script and "# /// script" in files.text(posixpath.normpath(posixpath.join(start, script))):
        return
    if path := project_tools.nearest(files, posixpath.join(start, run_option(command, "--project") or ""), PYPROJECT):
        project = PyProject(files, posixpath.dirname(path))
        adds = ("--extra", "--all-extras", "--group", "--all-groups", "--only-group", "--with", "--with-requirements")
        if unused := list(_unused_by_uv(project, spelling, " in place of `uv run`")):
            yield from unused
        elif (
            not project.has_dependencies
            and run_option(command, *adds) is None
            and (remedy := _remedy(project, spelling))
        ):
            yield f"{path} lists no dependencies, so `uv run` installs none. {remedy}"


def _of_file(files: ProjectFileReader, path: str, kind: EnvironmentFormat, spelling: Spelling) -> Iterator[str]:
    folder, name = posixpath.split(path)
    if kind is EnvironmentFormat.PROJECT:
        yield from _of_uv_project(PyProject(files, folder), spelling)
    elif kind is EnvironmentFormat.CONDA:
        yield from _of_conda(files, path, spelling)
    elif kind is EnvironmentFormat.PIXI:
        yield from _of_pixi(PyProject(files, folder))
    elif kind is EnvironmentFormat.POETRY:
        yield from _of_poetry(PyProject(files, folder), spelling)
    elif kind is EnvironmentFormat.REQUIREMENTS:
        if not _REQUIREMENT.search(files.text(path)):
            option = spelling.option("--environment")
            yield f"{path} lists no packages, so the job has none. Add them, or omit {option} to use the host's"
        elif name in ("requirements.txt", "requirements.in"):
            yield from _unused_lock(files, posixpath.join(folder, "requirements.lock"), spelling)


def _unused_lock(files: ProjectFileReader, path: str, spelling: Spelling, instead: str = "") -> Iterator[str]:
    if files.has(path):
        yield f"{path} is not used, so the job may get other versions. {_how_to_use(path, spelling, instead)}"


def _how_to_use(path: str, spelling: Spelling, instead: str = "") -> str:
    if export := EXPORTS.get(posixpath.basename(path)):
        return f"To use it, run `{export}`, and {_use('requirements.txt', spelling)}{instead}"
    return f"To use it, {_use(path, spelling)}{instead}"


def _use(path: str, spelling: Spelling) -> str:
    return spelling.use("submit with", "--environment", path)


def _unused_by_uv(project: PyProject, spelling: Spelling, instead: str = "") -> Iterator[str]:
    if not project.has("poetry.lock") and project.has_poetry_tables and not project.has_dependencies:
        path = project.path(PYPROJECT)
        yield f"uv does not install the packages of [tool.poetry] in {path}. {_how_to_use(path, spelling, instead)}"
    for name in ("poetry.lock", "pdm.lock", "Pipfile.lock"):
        yield from _unused_lock(project.files, project.path(name), spelling, instead)
    for name in () if project.has("uv.lock") else (*_EXPORTED_LOCKS, "pixi.lock"):
        yield from _unused_lock(project.files, project.path(name), spelling, instead)


def _of_uv_project(project: PyProject, spelling: Spelling) -> Iterator[str]:
    path = project.path(PYPROJECT)
    if unused := list(_unused_by_uv(project, spelling)):
        yield from unused
    elif project.is_valid and not project.has_dependencies:
        remedy = _remedy(project, spelling) or "Add them to [project]"
        yield f"{path} lists no dependencies, so none are installed. {remedy}"
    elif remedy := _hatch_remedy(project, spelling):
        yield f"only the [project] table of {path} is installed. {remedy}"


def _remedy(project: PyProject, spelling: Spelling) -> str:
    """For a project in which uv finds no dependencies. Empty if they are nowhere else either."""
    if name := next(filter(project.has, _OTHER_FILES), None):
        return f"The project also has {project.path(name)}. {_how_to_use(project.path(name), spelling)}"
    for table, option in (("project.optional-dependencies", "--extra"), ("dependency-groups", "--group")):
        if names := list(project.table(table)):
            return f"To add {first_of(names)}, start the command with `uv run {option} NAME`"
    return _hatch_remedy(project, spelling)


def _hatch_remedy(project: PyProject, spelling: Spelling) -> str:
    own = Toml(project.files.text(project.path("hatch.toml")))
    default = project.table("tool.hatch.envs.default") | own.table("envs.default")
    if not any(map(default.get, ("dependencies", "extra-dependencies", "features"))):
        return ""
    export = "hatch dep show requirements > requirements.txt"
    return f"For the packages of Hatch's environment, run `{export}`, and {_use('requirements.txt', spelling)}"


def _of_poetry(project: PyProject, spelling: Spelling) -> Iterator[str]:
    """Poetry leaves out extras and optional groups, which matters if there is nothing else."""
    groups = project.table("tool.poetry.group").values()
    listed = [constraint for name, constraint in project.table("tool.poetry.dependencies").items() if name != "python"]
    has_default = any(
        not (isinstance(dependency, dict) and dependency.get("optional")) for dependency in (*listed, *groups)
    )
    has_others = project.has_dependencies or project.get("tool.poetry.dev-dependencies")
    if project.is_valid and not (has_default or has_others or project.get("dependency-groups")):
        extra, group = (spelling.option("--setup", f"poetry install {flag} NAME") for flag in ("--extras", "--with"))
        yield (
            f"{project.path(PYPROJECT)} lists no dependencies that Poetry installs by default. For an extra or an "
            f"optional group, add {extra} or {group}"
        )


def _of_conda(files: ProjectFileReader, path: str, spelling: Spelling) -> Iterator[str]:
    text, folder = files.text(path), posixpath.dirname(path)
    if project_tools.CONDA_LOCK.search(text) or project_tools.EXPLICIT.search(text):
        yield from _without_linux(path, sorted(set(CONDA_PLATFORM.findall(text))), "Write it for linux-64")
        return
    yield from _unused_lock(files, posixpath.join(folder, "conda-lock.yml"), spelling)
    if not re.search(r"^channels\s*:|::", text, re.MULTILINE) and not project_tools.nearest(files, folder, ".condarc"):
        yield f"{path} names no channels, so those of the node are used. To choose them, add a .condarc to the project"
    if (build := _TORCH_BUILD.search(text)) and not _PIP_SOURCE.search(text):
        yield (
            f"{path} has {build[1]}, which is not on PyPI, and names no other index. Add the line "
            f"`- --extra-index-url https://download.pytorch.org/whl/{build[2]}` to its pip section"
        )


def _of_pixi(project: PyProject) -> Iterator[str]:
    name, top = ("pixi.toml", "") if project.has("pixi.toml") else (PYPROJECT, "tool.pixi.")
    manifest = Toml(project.files.text(project.path(name)))
    platforms = manifest.get(f"{top}workspace.platforms") or manifest.get(f"{top}project.platforms")
    if isinstance(platforms, list):
        remedy = "Run `pixi workspace platform add linux-64`"
        yield from _without_linux(project.path(name), list(map(str, platforms)), remedy)


def _without_linux(path: str, platforms: list[str], remedy: str) -> Iterator[str]:
    if platforms and not any("linux" in platform for platform in platforms):
        yield f"{path} is only for {first_of(platforms)}, and cannot be installed on Linux. {remedy}"
