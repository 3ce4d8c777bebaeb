"""Installing a Python on a host, which is a local shell here. The real uv downloads a stand-in from a folder."""

from __future__ import annotations

import json
import platform
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from p2p.deploy import host_pool, inventory
from p2p.deploy.host_pool import HostPool
from p2p.deploy.ssh.remote import Done
from p2p.deploy.uv_python import VERSION
from p2p.system.errors import CommandFailed, TargetUnreachable


class OldHost:
    """A connection to a host that has Python 3.8, and neither uv nor curl."""

    def __init__(self, home: Path) -> None:
        self.home, tools = home, home / "bin"
        tools.mkdir()
        for name in ("sh", "id", "uname", "grep", "mkdir", "rm", "head", "cut"):
            (tools / name).symlink_to(shutil.which(name))
        self.program("python3", "echo 3.8; exit 1")
        self._env = {"HOME": str(home), "PATH": str(tools), "UV_PYTHON_DOWNLOADS_JSON_URL": str(home / "list.json")}
        major, minor = sys.version_info[:2]
        download = {"name": "cpython", "arch": {"family": platform.machine()}, "os": "linux", "libc": "gnu"}
        download |= {"major": major, "minor": minor, "patch": 0, "url": (home / "python.tar.gz").as_uri()}
        (home / "list.json").write_text(json.dumps({"one": download}))

    def program(self, name: str, script: str) -> Path:
        (path := self.home / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
        return path

    def publish_python(self) -> None:
        (data := self.home / "data.py").write_text(
            "# system configuration generated and used by the sysconfig module\nbuild_time_vars = {}\n"
        )
        with tarfile.open(self.home / "python.tar.gz", "w:gz") as archive:
            archive.add(self.program("new", f'exec {sys.executable} "$@"'), f"python/bin/python{VERSION}")
            archive.add(self.home / "bin/new", "python/bin/python3")
            archive.add(data, f"python/lib/python{VERSION}/_sysconfigdata__linux_{platform.machine()}-linux-gnu.py")

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        pass

    async def run(self, command, *, stdin, **_):
        done = subprocess.run(command.split(), input=stdin, capture_output=True, env=self._env, cwd=self.home)
        return Done(done.returncode, done.stdout.decode(), done.stderr.decode())

    async def put(self, path, content, **_):
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).symlink_to(content)


@pytest.fixture
def old(tmp_path, monkeypatch):
    host = OldHost(tmp_path)

    def connect(plan, *_, **__):
        if plan.name == "off":
            raise TargetUnreachable("off: cannot be reached")
        return host

    monkeypatch.setattr(host_pool, "Remote", connect)
    return host


async def provide(hosts="{h1: {}}"):
    """Returns the pool and the notes."""
    listed, notes = inventory.parse(Path("hosts.yaml"), f"hosts: {hosts}"), []
    async with HostPool(listed.hosts, listed, lambda *_: None, parallel=1) as pool:
        await pool.provide_python(notes)
    return pool, notes


@pytest.mark.parametrize("reason", ["is 3.8", "cannot create virtual environments"])
async def test_python_is_installed_once(old, reason):
    old.publish_python()
    if "virtual" in reason:
        old.program("python3", 'case "$*" in *ensurepip*) exit 1;; esac; echo 3.12')
    pool, notes = await provide()
    assert notes == [f"h1: installed Python {VERSION} with uv in p2p-fleet/python, because its Python {reason}"]
    assert pool.hosts["h1"].machine.python.startswith(f"{old.home}/p2p-fleet/python/")
    assert (await provide())[1] == []


async def test_failed_download_is_explained(old):
    with pytest.raises(
        CommandFailed, match=f"h1: its Python is 3.8, and installing Python {VERSION} with uv failed"
    ) as error:
        await provide()
    assert "needs internet access" in error.value.hint


async def test_host_of_another_system_gets_uv_from_its_installer(old, monkeypatch):
    import uv

    old.publish_python()
    monkeypatch.setattr(platform, "system", lambda: "Darwin")
    with pytest.raises(CommandFailed, match="it has none of uv, curl and wget"):
        await provide()
    installer = f'{shutil.which("ln")} -s {uv.find_uv_bin()} "$UV_UNMANAGED_INSTALL/uv"'
    old.program("curl", f"while [ $1 != -o ]; do shift; done; echo '{installer}' > $2")
    assert "h1" in (await provide())[0].hosts


@pytest.mark.parametrize(
    ("hosts", "absent"),
    [("{h1: {}, off: {}}", "off"), ("{h1: {python: python3}}", "h1"), ("{h1: {reuse_packages: true}}", "h1")],
)
async def test_no_python_is_installed_against_the_inventory_or_while_a_host_is_absent(old, hosts, absent):
    assert list((await provide(hosts))[0].absent) == [absent]
    assert not (old.home / "p2p-fleet").exists()
