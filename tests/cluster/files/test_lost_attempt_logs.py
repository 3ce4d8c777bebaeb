"""Readers of a log whose node lost power before it stored a copy."""

from __future__ import annotations

import os
import warnings
from pathlib import Path

import pytest

from p2p import Client
from tests.support.cli import begin
from tests.support.inside import p2pctl
from tests.support.nodes import HUNG, QUICK, ClusterProcesses

pytestmark = pytest.mark.campaign("variants")


def test_readers_continue_with_the_next_attempt_and_report_the_loss(tmp_path: Path) -> None:
    settings = {**QUICK, "queue": {"lease_seconds": 3}}
    node_flags = {"n1": ["--no-worker"]}
    with ClusterProcesses(tmp_path, flags=["--no-populate"], settings=settings, each=node_flags) as cluster:
        cluster.start(voters=3)
        via, gate = cluster["n1"], tmp_path / "gate"
        script = f"if [ -e {gate} ]; then echo second; else touch {gate}; echo first; sleep 600; fi"
        job = via.submit(command=["sh", "-c", script], requires={"cpus": 0}, retry_backoff_seconds=0)
        lost = cluster[via.wait_for(job, "running")["worker"]]
        urls = ",".join(node.url for node in cluster.all if node is not lost)
        lines = Client(urls).logs(job, follow=True)
        with begin("logs", "-f", job, "--url", urls, via=via) as logs:
            try:
                assert logs.stdout is not None
                assert (next(lines), logs.stdout.readline()) == ("first\n", b"first\n")
                lost.destroy()
                out, err = logs.communicate(timeout=HUNG)
            finally:
                logs.kill()
        assert (out, logs.returncode) == (b"second\n", 0), err
        # On a slow machine, the node may have stored a copy.
        assert err.count(b"the rest of the log") + err.count(b"is a copy from") == 1, err
        assert not any(text in err for text in (b"/logs?", b"wrote nothing", b"stored yet")), err
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", UserWarning)
            assert list(lines) == ["second\n"]
        assert sum("attempt 1" in str(warning.message) for warning in caught) == 1

        os.truncate(lost.data / "jobs" / f"{job}.1" / "stdout", 0)
        lost.start()
        cluster.wait_voters(3)
        for node in (via, lost):
            said = p2pctl("logs", "--attempt", 1, job, via=node).err
            assert "may be incomplete" in said or "is a copy from" in said
        assert "incomplete" not in p2pctl("logs", job, via=via).err
