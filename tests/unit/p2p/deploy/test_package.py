"""Packaging: a release is named by its content and excludes the user's private files."""

from __future__ import annotations

import io
import os
import zipfile
from pathlib import Path

import pytest

from p2p.deploy import package, wheels
from p2p.system.errors import CommandFailed, Usage


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A small checkout."""
    files = {
        "pyproject.toml": '[project]\nname = "p2p-orchestrator"\nversion = "9.8.7"\n'
        '[tool.hatch.build.targets.wheel]\nonly-include = ["p2p"]\nexclude = []\n',
        "p2p/__init__.py": "",
        "config/__init__.py": "",
        "config/jobs.yaml": "kinds: {}\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def test_a_release_is_named_by_its_content(tree: Path) -> None:
    first = package.of_tree(tree)
    assert first.version == "9.8.7" and first.release.startswith("9.8.7-")
    assert package.of_tree(tree).release == first.release
    (tree / "p2p/__pycache__").mkdir()
    (tree / "p2p/__pycache__/x.pyc").write_bytes(b"x")
    assert package.of_tree(tree).release == first.release
    (tree / "p2p/__init__.py").write_text("x = 1\n")
    assert package.of_tree(tree).release != first.release


def test_private_config_files_are_not_packaged(tree: Path) -> None:
    (tree / "pyproject.toml").write_bytes((wheels.ROOT / "pyproject.toml").read_bytes())
    before = package.of_tree(tree).release
    (tree / "config/tls").mkdir()
    for name in ("hosts.yaml", "cluster.yaml", "token", "resources.yaml", "tls/ca.key", "tls/ca.pem"):
        (tree / "config" / name).write_text("mine\n")
    assert package.of_tree(tree).release == before
    assert "config/jobs.yaml" in set(wheels.sources(tree)) and "config/token" not in set(wheels.sources(tree))


def test_shipped_files_are_those_that_the_checkout_lists(tree: Path) -> None:
    table = '[tool.hatch.build.targets.wheel]\nonly-include = ["config"]\nexclude = ["*.yaml"]\n'
    (tree / "pyproject.toml").write_text(table)
    assert list(wheels.sources(tree)) == ["pyproject.toml", "config/__init__.py"]


def test_licence_is_shipped(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tree / "pyproject.toml").write_bytes((wheels.ROOT / "pyproject.toml").read_bytes())
    (tree / "LICENSE").write_text("terms\n")
    assert "LICENSE" in wheels.sources(tree)
    monkeypatch.setattr(wheels, "ROOT", tree)
    names = zipfile.ZipFile(io.BytesIO(wheels.running().content)).namelist()
    assert any(name.endswith(".dist-info/licenses/LICENSE") for name in names)


def test_wheel_release_name_depends_on_content_not_timestamps(tmp_path: Path) -> None:
    told = []
    for year, text in ((2020, "x"), (2021, "x"), (2021, "y")):
        file = tmp_path / "p2p_orchestrator-1.2.3-py3-none-any.whl"
        with zipfile.ZipFile(file, "w") as wheel:
            wheel.writestr(zipfile.ZipInfo("p2p/__init__.py", (year, 1, 1, 0, 0, 0)), text)
        told.append(package.of_wheel(file))
    assert {release.version for release in told} == {"1.2.3"} and told[0].wheel() == file
    assert told[0].release == told[1].release != told[2].release


@pytest.mark.parametrize(
    ("named", "says"),
    [
        ("p2p-orchestrator", "not an exact requirement"),
        ("p2p-orchestrator>=1", "not an exact requirement"),
        ("p2p-orchestrator==..", "not an exact requirement"),  # it would be used as a directory name on every host
        ("./nowhere.whl", "does not exist"),
        ("/etc/hostname", "neither a wheel nor a checkout"),
    ],
)
def test_invalid_package_is_rejected(named: str, says: str) -> None:
    with pytest.raises(Usage, match=says):
        package.find(named)


def test_an_exact_requirement_is_left_to_the_hosts() -> None:
    told = package.find("p2p-orchestrator==1.2.3")
    assert (told.release, told.requirement, told.file) == ("1.2.3", "p2p-orchestrator==1.2.3", None)


def test_empty_wheelhouse_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(Usage, match="no wheels"):
        package.wheelhouse(tmp_path)


@pytest.mark.parametrize("named", ["p2p-orchestrator", "./nowhere.whl"])
def test_errors_do_not_suggest_an_index_name(named: str) -> None:
    with pytest.raises(Usage) as caught:
        package.find(named)
    assert package.NAME not in caught.value.hint


@pytest.fixture
def site_packages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An installation as pip leaves it, with compiled files, a script and the installer's own metadata."""
    site, info = tmp_path / "site-packages", "p2p_orchestrator-1.2.3.dist-info"
    files = {
        "p2porchestrator/app.py": "x = 1\n",
        "p2porchestrator/__pycache__/app.cpython-311.pyc": "compiled",
        "../bin/p2pctl": "#!/bin/python\n",
        f"{info}/METADATA": "Name: p2p-orchestrator\nVersion: 1.2.3\n",
        f"{info}/WHEEL": "Tag: py3-none-any\n",
        f"{info}/INSTALLER": "pip\n",
        f"{info}/direct_url.json": "{}",
    }
    files[f"{info}/RECORD"] = "".join(f"{name},,\n" for name in (*files, f"{info}/RECORD"))
    for name, text in files.items():
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).write_text(text)
    monkeypatch.setattr(wheels, "ROOT", site / "p2porchestrator")
    return site


@pytest.mark.usefixtures("site_packages")
def test_rebuilt_wheel_omits_what_the_installer_added() -> None:
    with zipfile.ZipFile(package.find(None).wheel()) as wheel:
        assert sorted(Path(name).name for name in wheel.namelist()) == ["METADATA", "RECORD", "WHEEL", "app.py"]


@pytest.mark.parametrize("missing", ["p2porchestrator/app.py", "p2p_orchestrator-1.2.3.dist-info/RECORD"])
def test_incomplete_installation_is_not_shipped(site_packages: Path, missing: str) -> None:
    (site_packages / missing).unlink()
    with pytest.raises(CommandFailed, match=Path(missing).name):
        package.find(None)


def test_leftover_of_an_earlier_installation_is_ignored(site_packages: Path) -> None:
    (leftover := site_packages / "p2p_orchestrator-9.dist-info").mkdir()
    os.utime(leftover, (0, 0))
    assert wheels.running().file_name == "p2p_orchestrator-1.2.3-py3-none-any.whl"
