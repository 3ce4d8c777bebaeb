"""`fleet` names open hosts, and installs their AppArmor profile. tests/lab/test_apparmor.py has a real AppArmor."""

from __future__ import annotations

import os
import subprocess

import pytest

from p2p.deploy import open_hosts
from p2p.deploy.onhost import apparmor

NEEDS_PASSWORD = "echo 'sudo: a password is required' >&2; exit 1"


class Ubuntu:
    """Stand-ins for sudo and AppArmor, which all fake hosts share."""

    def __init__(self, folder):
        self._folder = folder
        self.program("sudo", '[ "$1" != -n ] || shift; exec "$@"')
        self.program("apparmor_parser", '[ "$1" = -RK ] || cat > /dev/null')

    def program(self, name, script):
        (self._folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (self._folder / name).chmod(0o755)

    def profiles(self):
        return [file.read_text() for file in apparmor.PROFILES.iterdir()]


@pytest.fixture
def ubuntu(bare, tmp_path, monkeypatch):
    for name in ("programs", "profiles"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("PATH", str(tmp_path / "programs"), prepend=os.pathsep)
    monkeypatch.setattr(apparmor, "PROFILES", tmp_path / "profiles")
    monkeypatch.setattr(apparmor, "_allows_namespaces", lambda: False)
    monkeypatch.setattr(apparmor, "_attaches", lambda host: apparmor._file(host).exists())
    bare.machines["h2"].confinement = {"open": True}
    return Ubuntu(tmp_path / "programs")


def paste(output):
    (command,) = [line for line in output.splitlines() if line.strip().startswith("sudo ")]
    subprocess.run(["sh", "-c", command], check=True)


def test_up_names_the_open_host_and_only_prints_the_command(bare, ubuntu):
    bare.machines["h2"].confinement = {"open": True, "ways_out": []}
    output = bare("up")
    assert "warning: h2 is open" in output and "p2pctl fleet up --apparmor" in output
    assert not ubuntu.profiles()
    paste(output)
    (profile,) = ubuntu.profiles()
    assert '/h2/fleet/run" flags=(unconfined) { userns, }' in profile


def test_host_with_a_profile_is_open_until_its_node_reports_otherwise(bare, ubuntu):
    bare("up")
    bare.work("h2", "training")
    pids = bare.pids()
    output = bare("up", "--apparmor", code=1)
    assert "h2: installed an AppArmor profile" in output and "warning: h2 is open" in output
    assert "p2pctl nodes drain h2 --wait && p2pctl fleet restart --limit h2" in output
    assert bare.pids() == pids and bare.machines["h2"].jobs == ["training"]
    assert "warning: h2 is open" in bare("restart")
    bare.machines["h2"].confinement = {"open": False}
    assert "nothing to do" in bare("up", "--apparmor")


def test_profile_is_installed_before_the_first_start_and_removed_with_its_host(bare, ubuntu):
    bare.machines["h2"].confinement = {"open": False}
    bare("up", "--apparmor")
    assert bare.did.index(("h2", "install_profile")) < bare.did.index(("h2", "start"))
    assert "AppArmor" not in bare("remove", "h3")
    assert len(ubuntu.profiles()) == 2
    ubuntu.program("sudo", f'[ "$1" = -n ] || exec "$@"; {NEEDS_PASSWORD}')
    paste(bare("remove", "h2"))
    assert len(ubuntu.profiles()) == 1


@pytest.mark.parametrize(
    ("program", "script", "cause"),
    [
        ("sudo", NEEDS_PASSWORD, "sudo: a password is required"),
        ("apparmor_parser", "echo 'Could not open abi/4.0' >&2; exit 1", "Could not open abi/4.0"),
    ],
)
def test_failed_installation_is_reported_and_leaves_no_file(bare, ubuntu, program, script, cause):
    ubuntu.program(program, script)
    output = bare("up", "--apparmor", code=1)
    assert f"h2: the AppArmor profile was not installed: {cause}" in output and "sudo sh -c" in output
    assert not ubuntu.profiles() and all(bare.pids().values())


def test_host_that_allows_user_namespaces_gets_no_profile(bare, ubuntu, monkeypatch):
    monkeypatch.setattr(apparmor, "_allows_namespaces", lambda: True)
    bare.machines["h2"].confinement = {"open": False}
    bare("up", "--apparmor")
    assert not ubuntu.profiles()


def test_node_that_does_not_report_is_not_taken_for_closed(bare, monkeypatch):
    monkeypatch.setattr(open_hosts, "REPORT_SECONDS", 0.0)
    assert "it is not known whether a job can leave its confinement on h1" in bare("up")
