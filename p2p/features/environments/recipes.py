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
from coordination.jobs.values.environment_files import Format, format_of
from p2p.features.environments import uv_run
from p2p.features.environments.activation import AFTER, BEFORE, PREVIOUS, WORK
from p2p.features.environments.project import Project
from p2p.features.environments.uv_run import inside
from p2p.worker.job_environment import VENV
from p2p.worker.job_spec import ClaimedSpec

# Installers look for these files, so a new one must change the key although no earlier build has read it.
_UV_FILES = ("pyproject.toml", "uv.lock", "uv.toml", ".python-version", ".python-versions", "setup.py", "setup.cfg")
_PIXI_FILES = ("pyproject.toml", "pixi.toml", "pixi.lock", "config.toml")
_OWN_PLACE = ("UV_PROJECT_ENVIRONMENT", "UV_PROJECT", "UV_WORKING_DIR", "UV_NO_SYNC", "UV_NO_PROJECT", "UV_ISOLATED")
_HOST_PATH = re.compile(r"""\bpath\s*=\s*["'][/~]|file:///(?!\$)""")
_PIXI_WORKSPACE = re.compile(r"^\[tool\.pixi\.(workspace|project)\]", re.MULTILINE)
_STATS_FILES = re.compile(r"\b(stat|du|ls|find|getsize|st_size)\b")

_ACTIVATE = f'env -0 > "$P2P_BUILD_DIR/{BEFORE}"\n{{}} sh -c \'env -0 > "$P2P_BUILD_DIR/{AFTER}"\''
_NEW_VENV = f"unset VIRTUAL_ENV; uv venv --quiet --allow-existing {VENV} && . {VENV}/bin/activate || exit\n"
# pip takes the best version from all indexes, and requirements files with --extra-index-url rely on that. Without pip
# in the environment, a job's `pip install` would go to another Python.
_REQUIREMENTS = f"""\
export UV_INDEX_STRATEGY="${{{{UV_INDEX_STRATEGY:-unsafe-best-match}}}}"
uv venv --quiet --allow-existing {VENV}
uv pip install --python {VENV} --requirements {{file}}
UV_HTTP_RETRIES=0 uv pip install --quiet --python {VENV} pip 2> /dev/null || true
"""
_CONDA = f"""\
conda=$(command -v micromamba || command -v mamba || command -v conda) || {{{{
  echo "this node has no micromamba, mamba or conda in its PATH" >&2; exit 127
}}}}
"$conda" env create --yes --prefix "$PWD/{VENV}" --file {{file}}
"""
_PIXI = """\
command -v pixi > /dev/null || {{ echo "this node has no pixi in its PATH" >&2; exit 127; }}
pixi install --manifest-path {file}
"""


class NoRecipe(Exception):
    """The job names a file that it does not have. The message is for the job's author."""


class Tool(Enum):
    UV = auto()
    CONDA = auto()  # also pixi
    SHELL = auto()  # a setup, which may change the host, and therefore runs on every node


@dataclass(frozen=True, kw_only=True)
class Recipe:
    label: str  # such as "environment requirements.txt"
    tool: Tool
    script: str
    cwd: str = ""  # where it runs, in the job's folder
    defined_by: Sequence[bytes] = ()  # files that count even if the script does not open them
    outline: str = ""  # see `Project.outline`
    has_listed_files: bool = False  # the user has listed its files, so listings of directories do not count
    follows_pip: bool = False  # uv gets the indexes from pip's configuration
    variables: Mapping[str, str] = field(default_factory=dict)  # see `activation`
    command: list[str] | None = None  # replaces the job's
    is_optional: bool = False  # if it fails, the job's own command is run instead


def may_have_one(job: ClaimedSpec) -> bool:
    """Whether a job may need a recipe. Does not block."""
    return bool(job.working_dir and (job.environment or job.setup or "uv" in job.command))


def of_environment(job: ClaimedSpec, project: Project) -> Recipe | None:
    """Blocks. Raises NoRecipe."""
    path = job.environment
    if path is None:
        return None if job.setup or job.image else _of_uv_run(job, project)
    if not project.has(path):
        path = inside(job.cwd or "", path)
    if not project.has(path):
        raise NoRecipe(
            f"its environment file {job.environment!r} is not in the uploaded working directory; give a path "
            "relative to that directory, and check that the file is not ignored"
        )
    return _of_file(path, job, project)


def _of_file(path: str, job: ClaimedSpec, project: Project) -> Recipe:
    kind, folder, file = format_of(path), posixpath.dirname(path), shlex.quote(f"./{path}")
    base = Recipe(label=f"environment {path}", tool=Tool.UV, script="", defined_by=[os.fsencode(path)])
    for_uv = [*base.defined_by, *project.named(_UV_FILES)]
    if kind is Format.REQUIREMENTS:
        script = _REQUIREMENTS.format(file=file)
        return replace(base, script=script, defined_by=for_uv, follows_pip=True, variables=_venv_variables())
    if kind is Format.CONDA:
        script = _CONDA.format(file=file) + _ACTIVATE.format(f'"$conda" run --prefix "$PWD/{VENV}"')
        return replace(base, tool=Tool.CONDA, script=script)
    if kind is Format.PIXI or _PIXI_WORKSPACE.search(project.text(path)):
        name = "pixi.toml" if project.has(inside(folder, "pixi.toml")) else "pyproject.toml"
        manifest = shlex.quote(f"./{inside(folder, name)}")
        script = _PIXI.format(file=manifest) + f"eval_hook=$(pixi shell-hook --shell bash --manifest-path {manifest})\n"
        script += _ACTIVATE.format('eval "$eval_hook"\n')
        return replace(base, tool=Tool.CONDA, script=script, defined_by=project.named(_PIXI_FILES))
    recipe = replace(base, script=_ACTIVATE.format("uv run --"), cwd=folder, defined_by=for_uv)
    run = _of_uv_run(job, project)
    return replace(run, is_optional=False) if run and run.defined_by and not job.setup else recipe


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
    path = _project_file(project, inside(run.folder(cwd), run.values.get("--project", "")))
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


def _project_file(project: Project, folder: str) -> str | None:
    """The nearest pyproject.toml in `folder` or above it."""
    while not folder.startswith(("/", "..")):
        if project.has(path := inside(folder, "pyproject.toml")):
            return path
        folder = inside(folder, "..")
    return None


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


def _venv_variables() -> dict[str, str]:
    return {"VIRTUAL_ENV": f"{WORK}/{VENV}", "PATH": f"{WORK}/{VENV}/bin{os.pathsep}{PREVIOUS}"}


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
