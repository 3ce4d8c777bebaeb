"""Runs a command in a project, either directly or through ``p2pctl run``."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

from tests.support import forked
from tests.support.cli import environment
from tests.support.nodes import NodeProcess
from tests.support.repository import ROOT

SECONDS = 900.0  # only a hung command takes this long
OFFLINE = {"MLFLOW_DISABLE_TELEMETRY": "true", "HF_HUB_OFFLINE": "1"}  # for the shell and the node
FINAL_STATES = ("completed", "failed", "cancelled")


class Host(IntEnum):
    """Where the node runs."""

    REMOTE = 0
    SEES_PROJECT = 1
    FIXED_MODES = 2  # it is remote, and its volume ignores chmod


class Outcome(NamedTuple):
    code: int
    out: str
    err: str


def in_shell(command: Sequence[str], folder: Path, **variables: str) -> Outcome:
    env = environment(**OFFLINE, **variables)
    done = subprocess.run(command, cwd=folder, env=env, input="", capture_output=True, text=True, timeout=SECONDS)
    return Outcome(128 - done.returncode if done.returncode < 0 else done.returncode, done.stdout, done.stderr)


def p2pctl(node: NodeProcess, folder: Path, *words: str, **variables: str) -> Outcome:
    env = environment(node, PYTHONPATH=str(ROOT), **variables)
    done = forked.run(words, env=env, cwd=folder, stdin=None, seconds=SECONDS)
    assert f'File "{ROOT}/p2p/' not in done.stderr, done.stderr
    return Outcome(done.returncode, done.stdout, done.stderr)


def git_init(top: Path) -> None:
    """Commits all files. The commit's id depends only on them."""
    who = {"NAME": "User", "EMAIL": "user@example.com", "DATE": "2020-01-01T00:00:00Z"}
    env = environment(**{f"GIT_{role}_{key}": who[key] for role in ("AUTHOR", "COMMITTER") for key in who})
    for line in ("init --initial-branch=main --template=", "add .", "commit --no-gpg-sign --message=first"):
        subprocess.run(["git", *line.split()], cwd=top, env=env, check=True, capture_output=True)
