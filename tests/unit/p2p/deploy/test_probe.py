"""Probing a host for a usable Python, run in the local shell."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from p2p.deploy.inventory import HostPlan
from p2p.deploy.ssh.probe import machine_of
from p2p.deploy.ssh.remote import Done
from p2p.system.errors import CliError, TargetUnreachable


class Shell:
    """A fake connection. `tools` is a directory that is prepended to PATH."""

    def __init__(self, tools: Path | None = None) -> None:
        self._env = {**os.environ, "PATH": f"{tools}:{os.environ['PATH']}"} if tools else None

    async def run(self, command: str, *, stdin: bytes, **_: Any) -> Done:
        done = subprocess.run(["sh", "-c", command], input=stdin, capture_output=True, env=self._env)
        return Done(done.returncode, done.stdout.decode(), done.stderr.decode())


class Hangs:
    async def run(self, *_: Any, seconds: float, **__: Any) -> Done:
        raise TargetUnreachable(f"h1: no response within {seconds:g} s")


def plan(python: str | Path = sys.executable) -> HostPlan:
    return HostPlan(name="h1", node_id="h1", address="127.0.0.1", advertise="127.0.0.1:8770", python=str(python))


def fake_program(path: Path, script: str) -> Path:
    """Writes a shell script that poses as a Python interpreter."""
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


async def test_suitable_python_is_selected() -> None:
    machine = await machine_of(plan(), Shell())  # type: ignore[arg-type]
    assert machine.python == sys.executable and machine.lacks_venv is None and machine.home


async def test_python_may_start_with_the_home_of_the_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    python = fake_program(tmp_path / "my python", f'exec {sys.executable} "$@"')
    assert (await machine_of(plan("~/my python"), Shell())).python == str(python)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("version", "package"), [("3.8", "uv's or conda's"), ("3.10", "apt-get install -y python3.11-venv")]
)
async def test_old_python_is_reported_with_a_hint(tmp_path: Path, version: str, package: str) -> None:
    fake_program(tmp_path / "apt-get", "exit 1")
    old = fake_program(tmp_path / "python-of-old", f"echo {version}; exit 1")
    with pytest.raises(CliError) as told:
        await machine_of(plan(old), Shell(tmp_path))  # type: ignore[arg-type]
    assert (
        f"h1: Python 3.11 or newer is needed, and {old} is missing or too old; {old} is {version}"
        in told.value.sentence
    )
    assert package in told.value.hint


async def test_python_without_venv_is_detected(tmp_path: Path) -> None:
    """This is the case on Debian and Ubuntu until python3-venv is installed."""
    bare = fake_program(tmp_path / "python", f'case "$*" in *ensurepip*) exit 1;; esac; exec {sys.executable} "$@"')
    machine = await machine_of(plan(bare), Shell())  # type: ignore[arg-type]
    assert machine.python == str(bare) and f"python3.{sys.version_info[1]}-venv" in str(machine.lacks_venv)


async def test_host_that_hangs_after_login_gets_a_distinct_error() -> None:
    with pytest.raises(TargetUnreachable, match="h1: the login succeeds, but commands hang: no response within 20 s"):
        await machine_of(plan(), Hangs())  # type: ignore[arg-type]
