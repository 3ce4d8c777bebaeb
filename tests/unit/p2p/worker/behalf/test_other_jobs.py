"""The node is no way from one job to another."""

from __future__ import annotations

import secrets
import subprocess
import sys
from types import SimpleNamespace

import pytest

from coordination.errors import Refused
from coordination.scheduling.fit import Offer
from p2p.features.slurm import routes
from p2p.features.slurm.in_job import control
from p2p.job_folder import folder_paths
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec

ECHOES = """
import socket, sys
server = socket.socket(socket.AF_UNIX)
server.bind("\\0" + sys.argv[1]); server.listen(); print(flush=True)
while True:
    connection = server.accept()[0]
    connection.sendall(connection.recv(1000))
"""


async def test_signal_is_not_sent_to_the_socket_of_another_job(tmp_path):
    name, env = control.PREFIX + secrets.token_hex(8), {"P2P_JOB_ID": "a", "P2P_ATTEMPT": "1", "P2P_JOB_DIR": "/a.1"}
    (tmp_path / control.FILE).parent.mkdir()
    (tmp_path / control.FILE).write_text(name)
    settings = SimpleNamespace(node_id="n1")
    node = SimpleNamespace(settings=settings, attempt_runs=lambda *_: True, attempt_folder=lambda *_: tmp_path)
    with subprocess.Popen([sys.executable, "-I", "-S", "-c", ECHOES, name], env=env, stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            await routes._signal_here(node, "a", 1, 10, "all")
            with pytest.raises(Refused, match="was changed"):
                await routes._signal_here(node, "b", 1, 10, "all")
        finally:
            process.kill()


def test_attempt_that_the_leader_no_longer_knows_counts_as_confined(confining):
    own = confining.job().confinement
    site = SimpleNamespace(host=SimpleNamespace(abi=1), of_user=lambda name: own)
    job = Allocations("n1", Offer(node="n1", cpus=1), confining.jobs, 9, confinement=site).adopt("a", 1, None)
    with pytest.raises(PermissionError):
        job.act((confining.private / "token").read_bytes)


def test_attempt_stays_confined_if_the_leader_has_lost_its_note(confining):
    own = confining.job().confinement
    site = SimpleNamespace(host=SimpleNamespace(abi=1), of_user=lambda name: own)
    allocations = Allocations("n1", Offer(node="n1", cpus=1), confining.jobs, 9, confinement=site)
    folder_paths.mark_confined([allocations.attempt_folder("a", 1)])
    marked, other = (allocations.adopt(job, 1, ClaimedSpec({"user": "ann"})) for job in "ab")
    assert other.act((confining.private / "token").read_bytes)
    with pytest.raises(PermissionError):
        marked.act((confining.private / "token").read_bytes)
