"""A Python job's stack is read without harming it and within limits. A failure is explained in one line."""

from __future__ import annotations

import asyncio
import functools
import os
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from p2p.runner.client import AttemptReport
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.inspection import final_stacks, python_stack
from p2p.worker.inspection.final_stacks import FinalStacks
from p2p.worker.lifecycle.results import result_of
from tests.support.patience import HUNG


def pretend(monkeypatch: pytest.MonkeyPatch, folder: Path, script: str) -> None:
    """Replace py-spy with this shell script."""
    program = folder / "py-spy"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    monkeypatch.setattr(python_stack, "_program", lambda: str(program))


def test_py_spy_of_a_reused_environment_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(python_stack.sysconfig, "get_path", lambda _: str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))
    assert python_stack._program() is not None


async def test_stack_shows_the_waiting_line_and_the_process_continues() -> None:
    code = "def train():\n  print('here', flush=True); input()\ntrain(); print('done')"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        assert await asyncio.to_thread(child.stdout.readline) == b"here\n"
        told = await python_stack.stacks([child.pid])
        if "may not read" in told:
            pytest.skip(told)
        assert "train (<string>:2)" in told
        assert child.communicate(b"\n")[0] == b"done\n"


async def test_python_that_py_spy_cannot_read_is_not_reported_as_another_program(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pretend(monkeypatch, tmp_path, "echo 'Error: Failed to find python version from target process'; exit 1")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other:
        assert await python_stack.stacks([other.pid]) == python_stack.NO_PYTHON
        text = await python_stack.stacks([other.pid, os.getpid()])
    assert text.startswith(f"Process {os.getpid()} runs Python, but py-spy does not recognize")
    assert "--upgrade py-spy" in text


async def test_permission_error_gives_a_one_line_remedy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pretend(monkeypatch, tmp_path, "echo 'Permission Denied: Try running again with elevated permissions'; exit 1")
    monkeypatch.setattr(python_stack, "SCOPE", tmp_path / "scope")
    assert "--cap-add SYS_PTRACE" in await python_stack.stacks([1])
    (tmp_path / "scope").write_text("1\n")
    told = await python_stack.stacks([1])
    assert "sysctl kernel.yama.ptrace_scope=0" in told
    assert "\n" not in told


async def test_hung_py_spy_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(python_stack, "SECONDS", 0.05)
    pretend(monkeypatch, tmp_path, "exec sleep 1000")
    assert await python_stack.stacks([7]) == "Process 7: it could not be read within 0.05 s\n"


async def test_endless_output_is_truncated_without_hanging(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`asyncio` stops reading a pipe that is not drained, and then does not see it close."""
    starts = functools.partial(asyncio.create_subprocess_exec, limit=16)
    monkeypatch.setattr(asyncio, "create_subprocess_exec", starts)
    monkeypatch.setattr(python_stack, "SECONDS", HUNG)
    pretend(monkeypatch, tmp_path, "exec yes")
    async with asyncio.timeout(HUNG):
        assert len(await python_stack.stacks([7, 8])) == python_stack.MOST_BYTES


def test_symlink_in_place_of_the_stack_file_is_not_followed(tmp_path: Path) -> None:
    precious = tmp_path / "precious"
    precious.write_text("weights")
    (tmp_path / python_stack.FILE).symlink_to(precious)
    assert python_stack.kept(tmp_path) == ""
    whole = python_stack.keep(tmp_path, "a test", "train (train.py:7)")
    assert python_stack.kept(tmp_path) == whole
    assert precious.read_text() == "weights"


async def test_stack_is_saved_before_the_time_limit_and_named_in_the_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = time.time()

    def job(name: str, limit: float | None) -> LocalJob:
        folder = tmp_path / name
        folder.mkdir()
        description = {"timeout_seconds": limit}
        return LocalJob(
            id=name, attempt=1, spec=ClaimedSpec(description), directory=str(folder), started_ms=round(now * 1e3)
        )

    jobs = {local_job.key: local_job for local_job in (job("soon", 3.0), job("later", 1_000.0), job("free", None))}
    allocations: Any = SimpleNamespace(jobs=jobs, node="n1", folder_outcomes=Mock(), smallest_gpu_mb=lambda job: 0)

    async def pids(key: final_stacks.Key) -> list[int]:
        return [1]

    pretend(monkeypatch, tmp_path, "echo 'train (train.py:7)'")
    looks = FinalStacks(allocations, pids)
    looks.plan(10.0)
    await asyncio.gather(*looks._planned.values())
    errors = {}
    for local_job in jobs.values():
        report = AttemptReport(job=local_job.id, attempt=1, state="exited", reason="timeout", error="timeout after 3 s")
        errors[local_job.id] = result_of(allocations, report, local_job).error
    assert errors["soon"] == "timeout after 3 s; for its stack trace: p2pctl logs ID --stack"
    assert errors["later"] == errors["free"] == "timeout after 3 s"
