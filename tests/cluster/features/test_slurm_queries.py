"""Slurm's query commands read the records of a real node."""

from __future__ import annotations

import json
from pathlib import Path

from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses


def test_sacct_follows_a_job_and_an_array_to_their_results(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 0, flags=["--no-populate"]) as cluster:
        node = cluster.make("n1")
        node.start()

        def run(*words: object) -> str:
            said = p2pctl(*words, via=node, cwd=tmp_path)
            assert said.code == DONE, said.err
            return said.out

        def results(*selection: object) -> list[str]:
            return run("sacct", "-nP", "-o", "JobID,State,ExitCode", *selection).split()

        array = json.loads(run("submit", "--json", "--array=0-4999", "--gpus=64", "--", "true"))["number"]
        script = "[ -e ran ] && kill -9 $$; touch ran; exit 3"
        job = json.loads(run("submit", "--json", "--max-attempts=1", "--", "sh", "-c", script))["number"]
        p2pctl("wait", job, via=node)
        assert results("-j", f"{array},{job}") == [f"{array}_[0-4999]|PENDING|0:0", f"{job}|FAILED|3:0"]
        assert run("squeue", "-h", "-o", "%i %r", "-j", f"{array}_4999") == f"{array}_4999 Resources\n"

        run("scontrol", "requeue", job)
        run("scancel", array)
        for number in (job, array):
            p2pctl("wait", number, via=node)
        assert results("-S", "now-1day") == [f"{array}_[0-4999]|CANCELLED|0:0", f"{job}|FAILED|0:9"]
