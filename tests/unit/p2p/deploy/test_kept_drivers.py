"""Extras and storage drivers in the releases of a host, with the real pip and a wheelhouse of empty packages."""

from __future__ import annotations

import json
import subprocess
import sys
import zipfile
from pathlib import Path

import pip
import pytest

from p2p.deploy.onhost import installation
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import OrderError

campaign = pytest.mark.campaign("versions")
EXTRA = "Provides-Extra: s3\nRequires-Dist: s3fs>=2024.2; extra == 's3'\n"


class Site:
    """A host without a package index."""

    def __init__(self, folder):
        spec = {"dir": folder, "data_dir": folder, "node_id": "", "address": "", "port": 0, "service": "", "unit": ""}
        self.host = LocalHost(spec, 0o022)
        self.wheelhouse = folder / "wheels"
        self.wheelhouse.mkdir()

    def offer(self, name, version, module=None, metadata=""):
        info = f"{name}-{version}.dist-info"
        path = self.wheelhouse / f"{name}-{version}-py3-none-any.whl"
        with zipfile.ZipFile(path, "w") as wheel:
            wheel.writestr(module or f"{name}.py", "")
            wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{metadata}")
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{info}/RECORD", "")
        return str(path)

    def upgrade(self, release, *extras, requirement=None, reuse=False):
        wheel = self.offer("p2p_orchestrator", release, "p2p/main.py", EXTRA)
        result = installation.install(self.host, release, requirement or wheel, [*extras], reuse, str(self.wheelhouse))
        installation.switch(self.host, release)
        return result["changed"]

    def python(self, *arguments):
        return subprocess.run([self.host.current / "bin/python", *arguments], check=False).returncode

    def install_by_hand(self, *names):
        assert self.python("-m", "pip", "install", *(self.offer(name, "2026.1") for name in names)) == 0

    def has(self, module):
        return self.python("-Pc", f"import {module}") == 0


@pytest.fixture
def site(tmp_path, monkeypatch):
    """The environments borrow this one's pip, because installing it takes seconds. The first release has the record
    that 93d43de6 wrote."""
    (tmp_path / "borrowed").mkdir()
    (tmp_path / "borrowed/pip").symlink_to(Path(pip.__file__).parent)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "borrowed"))
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    run = installation._run
    monkeypatch.setattr(
        installation, "_run", lambda words: run([*words, "--without-pip"] if "venv" in words else words)
    )
    monkeypatch.setattr(installation, "_flush", lambda folder: None)
    site = Site(tmp_path)
    site.upgrade("1")
    (site.host.current / ".complete").write_text(json.dumps({"requirement": "p2p.whl", "at": 1.0}))
    return site


def test_upgrade_keeps_a_driver_that_was_installed_by_hand_and_names_other_packages(site, capsys):
    site.install_by_hand("s3fs", "paramiko")
    site.upgrade("2")
    assert site.has("s3fs")
    assert f'are not in {site.host.releases}/2: paramiko"' in capsys.readouterr().out


def test_installed_release_gains_a_new_extra_once(site):
    site.offer("s3fs", "2026.1")
    assert site.upgrade("1", "s3")
    assert site.has("s3fs")
    assert not site.upgrade("1", "s3")


@campaign
def test_upgrade_that_would_lose_a_driver_stops_until_the_driver_is_removed(site):
    site.install_by_hand("gcsfs")
    next(site.wheelhouse.glob("gcsfs*")).unlink()
    site.offer("gcsfs", "0.8.0")  # pip settles for such a version: fsspec/filesystem_spec#1603
    with pytest.raises(OrderError) as caught:
        site.upgrade("2")
    assert "would lose gcsfs" in caught.value.sentence
    assert list(installation.complete_releases(site.host)) == ["1"]
    subprocess.run(caught.value.hint.split("`")[-2], shell=True, check=True)
    assert site.upgrade("2")


@campaign
def test_failure_to_add_an_extra_leaves_the_release_usable(site):
    with pytest.raises(OrderError):
        site.upgrade("1", "s3")
    assert site.has("p2p.main")
    assert list(installation.complete_releases(site.host)) == ["1"]


@campaign
def test_exact_requirement_gets_its_extras_and_a_mistyped_one_is_named(site, capsys):
    site.offer("s3fs", "2026.1")
    site.upgrade("2", "s3", "gcs", requirement="p2p-orchestrator==2")
    assert site.has("s3fs")
    assert "this release has no extra 'gcs'" in capsys.readouterr().out


@campaign
def test_reused_python_that_lacks_drivers_is_named(site, capsys, monkeypatch):
    site.install_by_hand("gcsfs")
    monkeypatch.setattr(sys, "executable", str(site.host.releases / "1/bin/python"))
    site.upgrade("2", "s3", "gs", reuse=True)
    assert site.has("gcsfs")
    assert "lacks huggingface_hub, s3fs, so" in capsys.readouterr().out
