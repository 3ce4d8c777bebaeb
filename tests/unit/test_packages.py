"""The installed dependencies are sufficient: every module can be imported, and the CLI renders all of its help.

tests/cluster/deploy/test_other_versions.py also runs this on the newest Python, and with the lowest versions of them.
"""

from __future__ import annotations

import importlib
import importlib.util
import pkgutil
import subprocess
import sys
from types import ModuleType

import pytest

import coordination
import p2p
from p2p.cli.app import COMMANDS
from p2p.cli.main import main
from tests.support.nodes import ROOT
from tests.support.patience import HUNG

# Modules that need an optional package. `test_python_page` installs these packages.
FOR_OTHERS = {
    "p2p.client.hydra_launcher": "hydra",
    "p2p.client.integrations.hydra_launcher": "hydra",
    "p2p.client.integrations.submitit_plugin": "submitit",
    "p2p.client.joblib_backend": "joblib",
    "p2p.client.submitit_plugin": "submitit",
}


@pytest.mark.parametrize("package", [coordination, p2p], ids=["coordination", "p2p"])
def test_every_module_can_be_imported(package: ModuleType) -> None:
    found = [module.name for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}.")]
    assert found
    for name in found:
        is_of_use = name not in FOR_OTHERS or importlib.util.find_spec(FOR_OTHERS[name]) is not None
        if is_of_use and not name.endswith("__main__"):  # a program, not a module
            importlib.import_module(name)


def test_help_is_printed_to_a_pipe() -> None:
    """Uses a fresh process that has imported nothing else."""
    done = subprocess.run(
        [sys.executable, "-m", "p2p", "--help"], cwd=ROOT, capture_output=True, text=True, timeout=HUNG
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    assert "submit" in done.stdout


@pytest.mark.system
def test_help_is_rendered_on_a_terminal(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    for name, place in COMMANDS.items():
        code = main([*place.spelling(name).split(), "--help-all" if name in ("run", "submit") else "--help"])
        told = capsys.readouterr()
        assert (code, told.err) == (0, ""), name
        assert "╭" in told.out, (name, "rich draws it")


@pytest.mark.parametrize(
    "line",
    [
        "from app.coordination.work_queue import get_work_queue",
        "from coordination import live; live.backend",
        "from coordination.alerts import clear_alert, emit_alert",
        "from coordination.daemon_manager import get_daemon_manager",
        "from coordination.daemon_types import DaemonType",
        "from coordination.errors import NodeUnreachable",
        "from coordination.unified_queue_populator import get_queue_populator",
        "from p2p import AsyncClient, Client, report",
        "from p2p.loops.job_loops import JobReaperConfig, JobReaperLoop, WorkerPullLoop",
        "from scripts.p2p.loops.job_loops import JobReaperLoop",
    ],
)
def test_documented_imports_work(line: str) -> None:
    exec(line, {})
