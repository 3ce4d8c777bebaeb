"""The script that installs a project with Poetry. uv provides Poetry and Python, so a node needs neither."""

from __future__ import annotations

import re
import shlex

from coordination.jobs.values.project_tools import PYPROJECT, PyProject, Toml
from p2p.features.environments.result import warn
from p2p.worker.machine.job_environment import VENV

FILES = (PYPROJECT, "poetry.lock", "poetry.toml", ".python-version", "uv.toml")
_TOOL = "uv tool run --quiet --index-strategy unsafe-best-match"  # as pip, whose indexes it gets, would choose
_OLD, _NEW = "poetry>=1.8,<2", "poetry>=2,<3"
_OLD_LOCK = re.compile(r'^lock-version = "(1\.\d+|2\.0)"', re.MULTILINE)
_OLD_SOURCE = re.compile(r"'(default|secondary)': True|'priority': '(default|secondary)'")
_GIT = re.compile(r"""^type = "git"|\bgit\s*=|\bgit\+""", re.MULTILINE)
_BOUND = re.compile(r"(\^|~=|~|[<>!=]=|[<>=]|)\s*(\d+(?:\.\d+)*)(\.\*)?")
# Poetry takes an active conda environment before .venv, and waits forever for a keyring that has no display.
_VARIABLES = f"""\
unset CONDA_DEFAULT_ENV
export VIRTUAL_ENV="$PWD/{VENV}" POETRY_VIRTUALENVS_IN_PROJECT=true POETRY_NO_INTERACTION=1
export POETRY_KEYRING_ENABLED="${{POETRY_KEYRING_ENABLED:-false}}"
"""
# The job's own ``poetry``. Its environment is already active, so ``poetry run`` has nothing left to do.
_COMMAND = """\
#!/bin/sh
[ "$1" = run ] || POETRY_KEYRING_ENABLED="${{POETRY_KEYRING_ENABLED:-false}}" exec {poetry} "$@"
shift
[ "$1" != -- ] || shift
exec "$@"
"""
_STALE = "poetry.lock does not match pyproject.toml, so it was updated for this job. Run `poetry lock`"
_NO_ROOT = (
    "Poetry installed the dependencies, but not the project itself, as with --no-root. Its README or its package may "
    "be missing. If the project is not a package, set package-mode = false in [tool.poetry]"
)
_LOGIN = "If a source needs a login, pass POETRY_HTTP_BASIC_<SOURCE>_USERNAME and _PASSWORD with --secret"


def script(project: PyProject, *, may_update_lock: bool) -> str:
    """Runs in the project's folder."""
    version = _version(project)
    poetry = f"{_TOOL} --from {shlex.quote(version)} poetry"
    install = f"{poetry} install --no-root"
    fail = f"{{ echo {shlex.quote(_LOGIN)} >&2; exit 1; }}" if project.get("tool.poetry.source") else "exit"
    lines = [_VARIABLES, _create_venv(project), f"{install} || {fail}"]
    if may_update_lock and project.has("poetry.lock"):  # as uv and pixi do
        is_stale = f"{poetry} check --lock 2>&1 | grep -q 'changed significantly'"
        lock = f"{poetry} lock{' --no-update' * (version == _OLD)}"
        lines[-1] = f"{install} || {{ {is_stale} && {lock} && {warn(_STALE)} && {install}; }} || {fail}"
    if project.get("tool.poetry.package-mode") is not False:
        # Poetry 1 reports that failure without an exit code.
        installed = f"grep -qs '\"file://'\"$PWD\"'\"' {VENV}/lib/*/site-packages/*.dist-info/direct_url.json"
        lines.append(f"{poetry} install --only-root{f' && {installed}' * (version == _OLD)} || {warn(_NO_ROOT)}")
    command, text = f"{VENV}/bin/poetry", shlex.quote(_COMMAND.format(poetry=poetry))
    lines.append(f"[ -e {command} ] || {{ printf %s {text} > {command}; chmod +x {command}; }}")
    lines.append("UV_HTTP_RETRIES=0 uv pip install --quiet pip 2> /dev/null || true")  # Poetry's environments have it
    return "\n".join(lines)


def runs_code(project: PyProject) -> bool:
    """Whether Poetry builds a package that its cache does not show (`installers.BuildCaches`)."""
    texts = (project.files.text(project.path(name)) for name in (PYPROJECT, "poetry.lock"))
    return bool(project.get("tool.poetry.build")) or any(map(_GIT.search, texts))


def _version(project: PyProject) -> str:
    """Poetry 2 rejects some projects of Poetry 1, and considers the lock files of others outdated."""
    if isinstance(required := project.get("tool.poetry.requires-poetry"), str):
        return f"poetry{specifiers(required)[-1]}"
    is_old_lock = _OLD_LOCK.search(project.files.text(project.path("poetry.lock"))) is not None
    has_old_source = _OLD_SOURCE.search(str(project.get("tool.poetry.source"))) is not None
    suits_old = project.get("tool.poetry.name") or not project.get("project")
    return _OLD if suits_old and (is_old_lock or has_old_source) else _NEW


def _create_venv(project: PyProject) -> str:
    settings = Toml(project.files.text(project.path("poetry.toml")))
    venv = f"uv venv --quiet --no-project --allow-existing {VENV}"
    venv += " --system-site-packages" * (settings.get("virtualenvs.options.system-site-packages") is True)
    constraint = project.get("tool.poetry.dependencies.python") or project.get("project.requires-python")
    if project.has(".python-version") or not isinstance(constraint, str):
        return venv
    # With "--python ", `reuse` asks other hosts for the same patch release.
    option = "--python " if re.search(r"\d\.\d+\.\d", constraint) else "--python="
    return " || ".join(f"{venv} {option}{shlex.quote(specifier or 'any')}" for specifier in specifiers(constraint))


def specifiers(constraint: str) -> list[str]:
    """The alternatives of one of Poetry's constraints, in the syntax of PEP 440."""
    return [
        ",".join(_bound(*found) for found in _BOUND.findall(alternative))
        for alternative in re.split(r"\|\|?", constraint)
    ]


def _bound(operator: str, version: str, wildcard: str) -> str:
    parts = list(map(int, version.split(".")))
    if operator == "^" or (operator == "~" and len(parts) == 1):
        return f">={version},<{parts[0] + 1}"
    if operator == "~":
        return f">={version},<{parts[0]}.{parts[1] + 1}"
    if operator in ("", "=", "=="):
        return f"=={version}{wildcard}"
    return f"{operator}{version}{wildcard if operator == '!=' else ''}"
