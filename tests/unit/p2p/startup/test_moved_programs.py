"""The scripts that released nodes wrote for their jobs still start their programs."""

from __future__ import annotations

import subprocess
import sys

from p2p.startup.import_path import isolated_command
from tests.support.patience import HUNG
from tests.support.repository import ROOT

RELEASED = {
    "p2p.background": "main",
    "p2p.deploy.join": "join",
    "p2p.deploy.pool_machine.install": "join",
    "p2p.deploy.stored_tokens": "__name__",
    "p2p.engines.main": "main",
    "p2p.filestore.remote_fetch": "main",
    "p2p.interactive.command": "main",
    "p2p.interactive.main": "main",
    "p2p.interactive.ssh_server": "main",
    "p2p.metrics.document": "__name__",
    "p2p.p2pctl": "main",
    "p2p.runner.containers.init": "main",
    "p2p.runner.containers.keeper": "main",
    "p2p.runner.containers.removal": "main",
    "p2p.slurm.batch": "main",
    "p2p.slurm.srun": "main",
    "p2p.startup.respawn": "main",
    "p2p.worker.nvml": "main",
    "p2p.worker.side_process": "main",
    "p2p.worker.uv_guard": "main",
}


def test_released_programs_keep_their_names() -> None:
    imports = "\n".join(f"from {module} import {function}" for module, function in RELEASED.items())
    subprocess.run([sys.executable, "-c", imports], cwd=ROOT, check=True, timeout=HUNG)


def test_script_of_a_released_node_runs_the_moved_program() -> None:
    done = subprocess.run(
        [*isolated_command("p2p.engines.main"), "--help"], capture_output=True, text=True, timeout=HUNG
    )
    assert (done.returncode, "p2p-engine" in done.stdout) == (0, True), done.stderr
