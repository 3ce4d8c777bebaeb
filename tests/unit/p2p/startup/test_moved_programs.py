"""Nodes of the previous release, and the scripts that they wrote for their jobs, start programs by these names."""

from __future__ import annotations

import subprocess
import sys

from tests.support.patience import HUNG
from tests.support.repository import ROOT

PROGRAMS = {
    "p2p.background": "main",
    "p2p.deploy.join": "join",
    "p2p.deploy.pool_machine.install": "join",
    "p2p.deploy.stored_tokens": "__name__",
    "p2p.features.engines.main": "main",
    "p2p.filestore.remote_fetch": "main",
    "p2p.features.interactive.in_job.command": "main",
    "p2p.features.interactive.in_job.main": "main",
    "p2p.features.interactive.in_job.ssh_server": "main",
    "p2p.p2pctl": "main",
    "p2p.runner.containers.init": "main",
    "p2p.runner.containers.keeper": "main",
    "p2p.runner.containers.removal": "main",
    "p2p.features.slurm.in_job.batch": "main",
    "p2p.features.slurm.in_job.srun": "main",
    "p2p.startup.respawn": "main",
    "p2p.worker.nvml": "main",
    "p2p.worker.side_process": "main",
    "p2p.worker.uv_guard": "main",
}


def test_programs_keep_their_names() -> None:
    imports = "\n".join(f"from {module} import {function}" for module, function in PROGRAMS.items())
    subprocess.run([sys.executable, "-c", imports], cwd=ROOT, check=True, timeout=HUNG)
