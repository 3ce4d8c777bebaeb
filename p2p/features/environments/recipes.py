"""Turns a job's `environment`, ``uv run`` command and `setup` into shell scripts, and says what defines each result."""

from __future__ import annotations

import os
import posixpath
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from coordination.jobs.features import programs
from coordination.jobs.lane import runs_uv
from coordination.jobs.values import environment_warnings, project_tools
from coordination.jobs.values.environment_files import EnvironmentFormat
from coordination.jobs.values.project_tools import PYPROJECT, PyProject
from p2p.features.environments import activation, conda, pixi, poetry, uv_run
from p2p.features.environments.activation import PREVIOUS, WORK
from p2p.features.environments.project import Project
from p2p.features.environments.requirements import recipe as requirements
from p2p.features.environments.uv_run import inside
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.machine.job_environment import VENV

# Installers look for these files, so a new one must change the key although no earlier build has read it.
_UV_FILES = ("pyproject.toml", "uv.lock", "uv.toml", ".python-version", ".python-versions", "setup.py", "setup.cfg")
_OWN_PLACE = ("UV_PROJECT_ENVIRONMENT", "UV_PROJECT", "UV_WORKING_DIR", "UV_NO_SYNC", "UV_NO_PROJECT", "UV_ISOLATED")
_HOST_PATH = re.compile(r"""\bpath\s*=\s*["'][/~]|file:///(?!\$)""")
_STATS_FILES = re.compile(r"\b(stat|du|ls|find|getsize|st_size)\b")

_NEW_VENV = f"unset VIRTUAL_ENV; uv venv --quiet --allow-existing {VENV} && . {VENV}/bin/activate || exit\n"
_PYLOCK = f"""\
uv venv --quiet --allow-existing {VENV}
uv pip install --python={VENV} --requirements {{}}
UV_HTTP_RETRIES=0 uv pip install --quiet --python={VENV} pip 2> /dev/null || true
"""


class NoRecipe(Exception):
    """The job names a file that it lacks, or that this node cannot install. The message is for the job's author."""


class Tool(Enum):
    UV = auto()  # also Poetry
    CONDA = auto()  # also pixi
    SHELL = auto()  # a setup, which may change the host, and therefore runs on every node


@dataclass(frozen=True, kw_only=True)
class Recipe:
    label: str  # such as "environment requirements.txt"
    tool: Tool
    script: str
    cwd: str = ""  # where it runs, in the job's folder
    files: Mapping[str, str] = field(default_factory=dict)  # for $P2P_BUILD_DIR; derived from those that define it
    defined_by: Sequence[bytes] = ()  # files that count even if the script does not open them
    outline: str = ""  # see `Project.outline`
    has_listed_files: bool = False  # the user has listed its files, so listings of directories do not count
    runs_code: bool = False  # of packages, in a way that `build` cannot detect
    follows_pip: bool = False  # uv gets the indexes from pip's configuration
    variables: Mapping[str, str] = field(default_factory=dict)  # see `activation`
    command: list[str] | None = None  # replaces the job's
    is_optional: bool = False  # if it fails, the job's own command is run instead
    failure_warning: str = ""  # that the job then gets


def may_have_one(job: ClaimedSpec) -> bool:
    """Whether a job may need a recipe. Does not block."""
    return bool(job.working_dir and (job.environment or job.setup or "uv" in job.command or "poetry" in job.command))


def of_environment(job: ClaimedSpec, project: Project) -> Recipe | None:
    """Blocks. Raises NoRecipe."""
    path = _environment_file(job, project)
    if path is None:
        return None if job.setup or job.image else _of_uv_run(job, project) or _of_poetry_run(job, project)
    if not project.has(path):
        raise NoRecipe(
            f"its environment file {job.environment!r} is not in the uploaded working directory; give a path "
            "relative to that directory, and check that the file is not ignored"
        )
    return _of_file(path, job, project)


def warnings(job: ClaimedSpec, project: Project) -> list[str]:
    """Those that are known without a build. Blocks."""
    if job.setup and not job.environment:
        return []
    file = _environment_file(job, project)
    return environment_warnings.of_job(project, file, job.command, job.cwd or "", job.spelling)


def _environment_file(job: ClaimedSpec, project: Project) -> str | None:
    path = job.environment
    return path if path is None or project.has(path) else inside(job.cwd or "", path)


def _of_file(path: str, job: ClaimedSpec, project: Project) -> Recipe:
    kind, folder = project_tools.tool_of(project, path), posixpath.dirname(path)
    base = Recipe(label=f"environment {path}", tool=Tool.UV, script="", defined_by=[os.fsencode(path)])
    for_uv = [*base.defined_by, *project.named(_UV_FILES)]
    if kind is EnvironmentFormat.POETRY and runs_uv(job.command) and path.endswith(PYPROJECT):
        kind = EnvironmentFormat.PROJECT  # the command would replace Poetry's packages
    elif kind is EnvironmentFormat.PROJECT and _runs_poetry(job) and path.endswith(PYPROJECT):
        kind = EnvironmentFormat.POETRY
    if kind in (EnvironmentFormat.REQUIREMENTS, EnvironmentFormat.SETUPTOOLS):
        script, read = requirements.script(path, job, project)
        return replace(base, script=script, defined_by=[*for_uv, *read], variables=_venv_variables())
    if kind is EnvironmentFormat.PYLOCK:
        script, variables = _PYLOCK.format(shlex.quote(f"./{posixpath.basename(path)}")), _venv_variables(folder)
        return replace(base, script=script, cwd=folder, defined_by=for_uv, follows_pip=True, variables=variables)
    if kind is EnvironmentFormat.POETRY:
        return _of_poetry(path, project)
    if kind is EnvironmentFormat.CONDA:
        try:
            script, files = conda.installation(project, path)
        except conda.UnusableCondaFile as error:
            raise NoRecipe(f"its environment file {path} {error}") from None
        defined_by = [*base.defined_by, *project.named([conda.CONDARC])]
        return replace(base, tool=Tool.CONDA, script=script, files=files, defined_by=defined_by)
    if kind is EnvironmentFormat.PIXI:
        script = pixi.script(project, folder, job.command, job.env)
        return replace(base, tool=Tool.CONDA, script=script, defined_by=project.named(pixi.FILES))
    recipe = replace(base, script=activation.recording("uv run --"), cwd=folder, defined_by=for_uv)
    run = _of_uv_run(job, project)
    return replace(run, is_optional=False) if run and run.defined_by and not job.setup else recipe


def _of_poetry(path: str, project: Project) -> Recipe:
    """A job that names the lock file gets exactly that, or fails."""
    own = PyProject(project, posixpath.dirname(path))
    return Recipe(
        label=f"environment {path}",
        tool=Tool.UV,
        script=poetry.script(own, may_update_lock=path.endswith(PYPROJECT)),
        cwd=own.folder,
        defined_by=project.named(poetry.FILES),
        follows_pip=True,
        runs_code=poetry.runs_code(own),
        variables=_venv_variables(own.folder),
    )


def _of_poetry_run(job: ClaimedSpec, project: Project) -> Recipe | None:
    """The node may have a Poetry and packages of its own for this command, so the job also starts without a build."""
    path = project_tools.nearest(project, job.cwd or "", PYPROJECT) if _runs_poetry(job) else None
    if path is None:
        return None
    warning = f"Poetry could not install {path} (see stderr), so the command was started without its packages"
    return replace(_of_poetry(path, project), is_optional=True, failure_warning=warning)


def _runs_poetry(job: ClaimedSpec) -> bool:
    return list(job.command[programs(job.command)[-1] :][:2]) == ["poetry", "run"]


def _of_uv_run(job: ClaimedSpec, project: Project) -> Recipe | None:
    """The recipe for a command that starts with ``uv run``, if its environment depends only on the job's folder."""
    at = programs(job.command)[-1]
    run, cwd = uv_run.parse(job.command[at:]), inside(job.cwd or "", "")
    if run is None or any(name in job.env for name in _OWN_PLACE):
        return None
    if run.script is not None and not project.has(script := inside(run.folder(cwd), run.script)):
        return None  # a URL, or a file of an input: it may have dependencies of its own
    if run.script is not None and (metadata := uv_run.inline_metadata(project.text(script))):
        return _of_script(run, script, metadata, project) if at == 0 and not run.for_sync else None
    path = project_tools.nearest(project, inside(run.folder(cwd), run.values.get("--project", "")), PYPROJECT)
    text = project.text(path or "")
    if path is None or _HOST_PATH.search(text) or any(link in text for link in job.links):
        return None
    return Recipe(
        label=f"environment {path}",
        tool=Tool.UV,
        script=shlex.join(["uv", "run", *run.for_sync, "--", "true"]),
        cwd=cwd,
        defined_by=project.named(_UV_FILES),
        command=[*job.command[:at], "uv", "run", "--no-sync", *run.for_run, "--", *run.program],
        is_optional=True,
    )


def _of_script(run: uv_run.UvRun, path: str, metadata: str, project: Project) -> Recipe | None:
    """uv gets a copy of the script's metadata, so that the result does not depend on its code."""
    if project.has(f"{path}.lock") or _HOST_PATH.search(metadata) or "exclude-newer" in metadata:
        return None  # uv would resolve these again in each job
    stub = shlex.quote("./" + inside(posixpath.dirname(path), ".p2p-metadata.py"))
    return Recipe(
        label=f"environment of {path}",
        tool=Tool.UV,
        script=f"printf %s {shlex.quote(metadata)} > {stub}\n"
        f'VIRTUAL_ENV="$PWD/{VENV}" uv sync --active --script {stub}\nrm {stub}',
        variables=_venv_variables(),
        command=["uv", "run", "--active", *run.for_run, "--", *run.program],
        is_optional=True,
    )


def _venv_variables(folder: str = "") -> dict[str, str]:
    venv = f"{WORK}/{inside(folder, VENV)}"
    return {"VIRTUAL_ENV": venv, "PATH": f"{venv}/bin{os.pathsep}{PREVIOUS}"}


def of_setup(job: ClaimedSpec, project: Project, *, needs_venv: bool) -> Recipe:
    """Blocks. Raises NoRecipe."""
    line, listed = job.setup or "", list[bytes]()
    for pattern in job.setup_depends:
        if not (found := project.matching(pattern)):
            raise NoRecipe(f"setup_depends: {pattern!r} matches no uploaded file and no input")
        listed += found
    return Recipe(
        label="setup",
        tool=Tool.SHELL,
        script=_NEW_VENV + line if needs_venv else line,
        defined_by=sorted(set(listed)),
        outline="" if listed else project.outline(sizes=bool(_STATS_FILES.search(line))),
        has_listed_files=bool(listed),
    )
