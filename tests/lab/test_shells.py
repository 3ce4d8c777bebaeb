"""Shells and commands from the laptop, in jobs on a host that accepts no connections, while nodes fail."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.machine import Machine
from tests.lab.test_ssh import HIDDEN
from tests.lab.test_team import User
from tests.support.programs import needs
from tests.support.terminals import OnTerminal

pytestmark = pytest.mark.campaign("workloads")


@pytest.fixture(scope="module")
def shared_lab() -> Iterator[Lab]:
    needs("tmux")
    with Lab() as lab:
        lab.add_host(HIDDEN, advertise="none")
        lab.install()
        lab.up()
        lab["hidden"].block_inbound()
        yield lab


def on_terminal(lab: Lab, script: str) -> OnTerminal:
    return OnTerminal(lab.laptop.login("-c", f"export TERM=xterm; {script}"), cwd=Path("/"), env=os.environ)


def ask(screen: OnTerminal, command: str) -> str:
    """Types a command, and returns the one word that it prints."""
    screen.clear()
    screen.press(f'echo "=$({command})"=\r')
    return eventually(lambda: re.search(r"=([\w.-]+)=", screen.raw))[1]


def wait_for_prompt(screen: OnTerminal) -> None:
    eventually(lambda: "@hidden" in screen.raw)


def connected_host(lab: Lab) -> Machine:
    """The host to which the laptop has a connection open."""
    peers = eventually(lambda: lab.laptop.run("ss --no-header --tcp --numeric state established dport = :8770"))
    return next(host for host in lab.hosts.values() if f"{host.address}:8770" in peers)


def test_tmux_runs_in_a_job_and_ends_with_it_through_every_node(lab, project):
    job = project.run("p2pctl submit --no-cwd --node hidden -- sleep 100000").strip()
    lab.wait_for(job, "running")
    for host in ("box-1", "box-2", "box-3"):
        lab.use(lab[host])
        assert (
            project.run(f"echo piped | p2pctl exec {job} -- sh -c 'hostname; cat; exit 3'", code=3) == "hidden\npiped\n"
        )
    with on_terminal(lab, f"p2pctl exec {job} -- tmux new -s work") as screen:
        wait_for_prompt(screen)
        shell = ask(screen, "echo $$")
        screen.resize(132, 43)
        eventually(lambda: ask(screen, "tput cols") == "132")
        screen.press("\x02d")
        assert screen.end() == 0
    with on_terminal(lab, f"p2pctl exec {job} -- tmux attach") as screen:
        wait_for_prompt(screen)
        assert ask(screen, "echo $$") == shell
        project.run(f"p2pctl cancel {job}")
        screen.end()
    eventually(lambda: lab["hidden"].attempt("pgrep tmux").returncode == 1)


def test_only_the_owner_and_admins_enter_and_each_entry_is_audited(lab):
    ann, bob, val = User(lab, "ann", "member"), User(lab, "bob", "member"), User(lab, "val", "viewer")
    job = ann.run("p2pctl submit --no-cwd --node hidden -- sleep 100000").strip()
    lab.wait_for(job, "running")
    assert "ann" in bob.run(f"p2pctl exec {job} -- true 2>&1", code=1)
    assert "needs the role member" in val.run(f"p2pctl shell {job} 2>&1", code=1)
    ann.run(f"p2pctl exec {job} -- true")
    lab.laptop.run(f"p2pctl exec {job} -- true")
    entries = [line for line in lab.laptop.run("p2pctl audit").splitlines() if f"ENTER /jobs/{job}" in line]
    assert sorted(" ann " in line for line in entries) == [False, True]
    ann.run(f"p2pctl cancel {job}")


def test_shell_survives_the_leader_its_gateway_and_a_restart_of_its_node(lab, project):
    project.write({"notes.txt": "first\n"})
    with on_terminal(lab, f"cd {project.run('pwd').strip()}; p2pctl shell --node hidden --working-dir .") as screen:
        wait_for_prompt(screen)
        job, shell = ask(screen, "echo $P2P_JOB_ID"), ask(screen, "echo $$")
        for find in (lambda: lab[lab.json("status")["leader"]], lambda: connected_host(lab)):
            (victim := find()).cut_power()
            eventually(lambda: lab.laptop.attempt(f"p2pctl exec {job} -- true").returncode == 0)
            eventually(lambda victim=victim: connected_host(lab) is not victim)
            assert ask(screen, "echo $$") == shell
            victim.power_on()
            lab.up("--skip hidden")
        screen.clear()
        screen.press("kill -9 $(cat ~/p2p-fleet/data/*/node.lock)\r")
        eventually(lambda: "reconnected" in screen.raw)
        assert ask(screen, "echo second >> notes.txt; echo $$") == shell
        screen.press("\r~.")
        assert screen.end() == 0
    with on_terminal(lab, f"p2pctl shell {job}") as screen:
        wait_for_prompt(screen)
        assert ask(screen, "echo $$") == shell
        screen.press("exit 0\r")
        assert screen.end() == 0
    assert project.run(f"p2pctl fetch {job} got > /dev/null; cat got/notes.txt") == "first\nsecond\n"
