"""The jobs that ``sbatch`` and ``srun`` submit, and their warnings."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any

import pytest

from p2p.cli.call import CommandResult
from p2p.cli.client import CliClient
from p2p.cli.jobs import logs
from p2p.features.slurm.commands import srun
from tests.support.cli import DONE, USAGE
from tests.support.inside import p2pctl

Posted = list[dict[str, Any]]


@pytest.fixture
def posted(monkeypatch: pytest.MonkeyPatch) -> Posted:
    bodies: Posted = []

    def node(cpus: int) -> dict[str, Any]:
        return {"state": "alive", "resources": {"cpus": cpus, "memory_mb": 99, "gpus": [], "labels": {}}}

    def post(_: CliClient, path: str, body: dict[str, Any]) -> dict[str, Any]:
        bodies.append(body)
        return {"id": "1mad7476caqw2fxtjcvj6", "number": 7, "created": True}

    monkeypatch.setattr(CliClient, "get", lambda *_: {"nodes": {"small": node(4), "large": node(16)}})
    monkeypatch.setattr(CliClient, "post_once", post)
    monkeypatch.setattr(logs, "show_to_the_end", lambda *_: CommandResult({}, ()))
    return bodies


def test_environment_is_sent_and_credentials_are_named(posted: Posted) -> None:
    said = p2pctl("sbatch", "--secret=B_TOKEN", "--wrap=true", RUN="two", A_TOKEN="private", B_TOKEN="private")
    assert posted[0]["slurm"]["environment"]["RUN"] == "two"
    assert "private" not in f"{posted}{said.err}"
    (line,) = said.err.splitlines()
    assert "A_TOKEN" in line and "--secret" in line and "B_TOKEN" not in line


def test_export_file_replaces_the_environment(posted: Posted, tmp_path: Path) -> None:
    (tmp_path / "vars").write_bytes(b"A=1,2\0P2P_INPUT_MODE=copy\0")
    assert p2pctl("sbatch", "--export-file=vars", "--wrap=true", cwd=tmp_path, RUN="two").code == DONE
    assert (posted[0]["slurm"]["environment"], posted[0]["env"]) == ({"A": "1,2"}, {"P2P_INPUT_MODE": "copy"})


@pytest.mark.parametrize(
    ("options", "script", "warning"),
    [
        ("-N2", "# srun\ntrain", "runs only on its first node"),
        ("-N2", "srun x $SLURMD_NODENAME $SLURM_JOB_NODELIST", "the node lists hold addresses"),
        ("-N2", "srun train", ""),
        ("--exclusive", "true", "--exclusive reserves 4 CPUs"),
        ("--exclusive -x small", "true", ""),
        ("-x smal", "true", "there is no node smal"),
        ("--wckey=w -A a -q q --comment=c --get-user-env --no-requeue --parsable -p default", "true", ""),
    ],
)
def test_warnings(posted: Posted, options: str, script: str, warning: str) -> None:
    said = p2pctl("sbatch", "--export=NONE", *options.split(), "--wrap", script)
    assert said.code == DONE
    assert warning in said.err if warning else not said.err


@pytest.mark.parametrize(
    "words",
    [
        "--licenses=matlab:1", "--reservation=course", "--mpi=pmix", "--bb=a", "--bbf=a", "--uid=ann", "--gid=lab",
        "--no-kill", "--propagate=STACK", "--reboot", "--clusters=other", "--gres=lscratch:100", "--deadline=12/31/99",
        "--deadline=now+1hour", "--priority=high", "--nice=much", "--mincpus=0", "--ntasks-per-gpu=2", "--requeue=1",
        "--ntasks-per-node=1 -N1 -n2", "--nodes=2-1", "--distribution=plane=2",
    ],
)  # fmt: skip
def test_option_that_a_job_can_do_without_is_accepted_with_a_warning(posted: Posted, words: str) -> None:
    said = p2pctl("sbatch", "--export=NONE", stdin=f"#!/bin/sh\n#SBATCH {words}\nsrun true\n")
    assert (said.code, len(posted), said.err.count("\n")) == (DONE, 1, 1), said.err
    assert said.err.startswith(f"p2pctl: stdin:2: {words.partition('=')[0]}")


def test_ignored_options_of_the_command_line_and_of_variables_cause_warnings(posted: Posted) -> None:
    said = p2pctl("sbatch", "-Lmatlab", "--wrap=true", SBATCH_RESERVATION="course", SBATCH_BATCH="ib")
    for source in ("p2pctl: --licenses", "SBATCH_RESERVATION: --reservation", "SBATCH_BATCH: --batch"):
        assert f"{source} is ignored: " in said.err
    assert "--mpi is ignored: there is no PMI server" in p2pctl("srun", "--mpi=pmix", "--job=a", "--error=", "true").err
    assert len(posted) == 2


def test_srun_passes_step_options_and_piped_input_on(posted: Posted) -> None:
    assert p2pctl("srun", "-n2", "-lK", "-W", "5", "-o", "a %t", "-c2", "wc", "-l", stdin="text\n").code == DONE
    (body,) = posted
    assert body["slurm"]["script"].splitlines()[1] == (
        "exec srun --label --kill-on-bad-exit --wait=5 --output='a %t' --cpus-per-task=2 -- wc -l"
        ' < "$P2P_JOB_DIR/stdin"'
    )
    assert (body["stdin"], body["requires"], body["slurm"]["output"]) == ("text\n", {"cpus": 4}, "/dev/null")


def test_srun_rejects_an_unsupported_step_before_it_submits(posted: Posted) -> None:
    p2pctl("srun", "--multi-prog", "tasks.conf").refused(USAGE, "--multi-prog is not supported")
    assert not posted


def test_srun_rejects_input_that_is_too_large(posted: Posted) -> None:
    p2pctl("srun", "cat", stdin="x" * 300_000).refused(USAGE, "larger than the limit of 256 KiB")
    assert not posted


def test_srun_does_not_wait_for_an_idle_pipe(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    reader, writer = os.pipe()
    with os.fdopen(reader) as idle, os.fdopen(writer, "w"):
        monkeypatch.setattr(sys, "stdin", idle)
        monkeypatch.setattr(srun, "INPUT_WAIT_SECONDS", 0)
        assert srun.piped_input() is None
    assert "standard input is not forwarded" in capsys.readouterr().err
