"""A host loses power while an environment is copied from it, or to it."""

from __future__ import annotations

import re

import pytest

from tests.lab import packages
from tests.lab.lab import eventually

pytestmark = pytest.mark.campaign("hosts")

# sympy has enough small files to arrive in packs.
VERIFY = """
import base64, hashlib, importlib.metadata, sympy
for file in importlib.metadata.files("sympy"):
    if file.hash and ".." not in file.parts:
        digest = base64.urlsafe_b64encode(hashlib.sha256(file.read_binary()).digest())
        assert digest.decode().rstrip("=") == file.hash.value, file
"""
SUBMIT = "p2pctl submit --working-dir . --environment requirements.txt --node {} -- python verify.py"


def copying_job(lab, project, host):
    """Submits a job to a host with a slow link, and returns when part of its environment has arrived."""
    host.limit_download(megabits=16)
    job, seen = project.run(SUBMIT.format(host.name)).strip(), set()

    def has_progressed():
        seen.update(re.findall(r"copying its .* from node \S+, (.*) left", project.run(f"p2pctl why {job}")))
        return len(seen) > 1

    eventually(has_progressed)
    return job


def test_power_cut_during_the_copy_of_an_environment(lab, project):
    packages.download("sympy", "six")
    project.write({"requirements.txt": "sympy\n", "verify.py": VERIFY})
    leader = lab.leader()
    source, receiver = (host for host in lab.hosts.values() if host is not leader)
    lab.use(leader)
    lab.wait_for(project.run(SUBMIT.format(source.name)).strip(), "completed")

    job = copying_job(lab, project, receiver)
    receiver.run("echo > other; sync other")  # commits the names of all new files, but not their content
    receiver.cut_power()
    lab.revive()
    assert lab.wait_for(job, "completed")["attempt"] == 2

    project.write({"requirements.txt": "sympy\nsix\n"})
    lab.wait_for(project.run(SUBMIT.format(source.name)).strip(), "completed")
    try:
        job = copying_job(lab, project, leader)
        source.cut_power()
    finally:
        leader.limit_download(megabits=None)
    assert lab.wait_for(job, "completed")["attempt"] == 1
