"""Shells and commands from the laptop, in jobs on a host that accepts no connections."""

from __future__ import annotations

import os
import re
import secrets
from pathlib import Path

import pytest

from tests.lab.lab import eventually
from tests.lab.machine import Machine
from tests.lab.users import as_member
from tests.support.platforms.programs import needs
from tests.support.terminals import OnTerminal

pytestmark = pytest.mark.campaign("hosts")


def on_terminal(user: Machine, script: str) -> OnTerminal:
    return OnTerminal(user.login("-c", f"export TERM=xterm; {script}"), cwd=Path("/"), env=os.environ)


def ask(screen: OnTerminal, command: str) -> str:
    """Types a command, and returns the one word that it prints. A mark tells it from the answers that tmux redraws."""
    mark = secrets.token_hex(3)
    screen.clear()
    screen.press(f'echo "{mark}=$({command})"=\r')
    return eventually(lambda: re.search(rf"{mark}=([\w.-]+)=", screen.raw))[1]


def wait_for_prompt(screen: OnTerminal) -> None:
    eventually(lambda: "@hidden" in screen.raw)


@as_member
def test_tmux_runs_in_a_job_and_ends_with_it_through_every_node(lab, user, project, hidden):
    needs("tmux")
    job = project.run("p2pctl submit --no-cwd --node hidden -- sleep 100000").strip()
    lab.wait_for(job, "running")
    for host in ("box-1", "box-2", "box-3"):
        lab.use(lab[host])
        assert (
            project.run(f"echo piped | p2pctl jobs exec {job} -- sh -c 'hostname; cat; exit 3'", code=3)
            == "hidden\npiped\n"
        )
    with on_terminal(user, f"p2pctl jobs exec {job} -- tmux new -s work") as screen:
        wait_for_prompt(screen)
        shell = ask(screen, "echo $$")
        screen.resize(132, 43)
        eventually(lambda: ask(screen, "tput cols") == "132")
        screen.press("\x02d")
        assert screen.end() == 0
    with on_terminal(user, f"p2pctl jobs exec {job} -- tmux attach") as screen:
        wait_for_prompt(screen)
        assert ask(screen, "echo $$") == shell
        project.run(f"p2pctl cancel {job}")
        screen.end()
    eventually(lambda: hidden.attempt("pgrep tmux").returncode == 1)


@as_member
def test_shell_on_a_gpu_survives_a_restart_of_its_node_and_is_reattached(user, project, hidden):
    project.write({"notes.txt": "first\n"})
    with on_terminal(
        user, f"cd {project.run('pwd').strip()}; p2pctl jobs shell --gpus 1 --node hidden --working-dir ."
    ) as screen:
        wait_for_prompt(screen)
        job, shell = ask(screen, "echo $P2P_JOB_ID"), ask(screen, "echo $$")
        assert ask(screen, "echo $CUDA_VISIBLE_DEVICES") == hidden.gpus.uuids[0]
        screen.clear()
        hidden.run("kill -9 $(cat p2p-fleet/data/*/node.lock)")
        eventually(lambda: "reconnected" in screen.raw)
        assert ask(screen, "echo second >> notes.txt; echo $$") == shell
        screen.press("\r~.")
        assert screen.end() == 0
    with on_terminal(user, f"p2pctl jobs shell {job}") as screen:
        wait_for_prompt(screen)
        assert ask(screen, "echo $$") == shell
        screen.press("exit 0\r")
        assert screen.end() == 0
    assert project.run(f"p2pctl fetch {job} got > /dev/null; cat got/notes.txt") == "first\nsecond\n"
