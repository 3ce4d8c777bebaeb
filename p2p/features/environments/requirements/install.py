"""The program that installs a requirements file into ``.venv``. It runs in a build, at the top of the job's folder."""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

from p2p.features.environments.requirements import dead_indexes, failures, plan, recheck
from p2p.features.environments.requirements.plan import CannotInstall, RequirementsPlan
from p2p.features.environments.requirements.tools import ToolResult, Tools
from p2p.system.packages import pip_config


def main() -> int:
    """Arguments: the file, the folder in which to run the tools, the job's configuration file for pip or "", and the
    names of the job's own variables for pip and uv."""
    file, folder, config, *own = sys.argv[1:]
    scratch = Path(os.environ["P2P_BUILD_DIR"])
    try:
        chosen = plan.make(file, folder, config, own, os.environ)
        if missing := failures.missing_paths(chosen):
            others = [f"{line}: {caveat}" for line, caveat in failures.caveats_of(chosen, os.environ).items()]
            raise CannotInstall(*missing, *others)
        for warning in dead_indexes.leave_out(chosen, os.environ):
            _warn(warning)
        tools = Tools(chosen, os.environ, scratch)
        if code := tools.create().code:
            return code
        where = f", in {folder}" * bool(folder) + f", with the settings in {config}" * bool(config)
        _say(f"installing {file} for Python {tools.python_version} from {pip_config.shown(chosen.sources)}{where}")
        code, output = _install(chosen, tools, scratch)
        causes = failures.explain(chosen, output, tools.python_version, os.environ) if code else []
    except CannotInstall as error:
        code, causes = 1, list(error.args)
    for line in failures.shortened(causes):
        _say(f"error: {line}")
    return code


def _install(chosen: RequirementsPlan, tools: Tools, scratch: Path) -> ToolResult:
    if chosen.needs_uv:
        _say(f"uv applies its own settings, which pip would not read: {chosen.needs_uv}")
    if reason := chosen.needs_pip:
        if not chosen.needs_uv and (outcome := _with_pip(tools, f"uv does not support {reason}")):
            return outcome
        why = f"of {chosen.needs_uv}" if chosen.needs_uv else "no pip is available"
        _warn(f"{reason} needs pip, but uv was used because {why}")
    first = tools.install_with_uv()
    if not (chosen.needs_uv or reason):
        if first.code and failures.may_suit_pip(first.output):
            return _replace_with_pip(tools, "uv has failed", scratch) or first
        if not first.code and (difference := recheck.difference(chosen, tools)):
            second = _replace_with_pip(tools, difference, scratch)
            if second is None or second.code:
                _warn(f"{difference}, which was kept because pip could not install {chosen.file}")
    if not first.code:
        tools.seed()
    return first


def _with_pip(tools: Tools, reason: str) -> ToolResult | None:
    """Returns None if there is no pip for this Python."""
    if not tools.seed(needs_pip=True):
        return None
    _say(f"using pip, since {reason}")
    return tools.install_with_pip()


def _replace_with_pip(tools: Tools, reason: str, scratch: Path) -> ToolResult | None:
    """Keeps uv's environment unless pip succeeds."""
    aside = tools.venv.rename(scratch / "installed-by-uv")
    outcome = None if tools.create().code else _with_pip(tools, reason)
    if outcome is None or outcome.code:
        shutil.rmtree(tools.venv, ignore_errors=True)
        aside.rename(tools.venv)
    return outcome


def _say(text: str) -> None:
    sys.stderr.write(f"[p2p: {text}]\n")
    sys.stderr.flush()


def _warn(text: str) -> None:
    _say(text)
    with Path(os.environ["P2P_WARNINGS_FILE"]).open("ab") as file:
        file.write(os.fsencode(f"{text}\n"))
