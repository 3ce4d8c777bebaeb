"""Software for the lab's machines, which have no internet: downloaded once, and mounted read-only on each machine."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import uv

from tests.support.nodes import ROOT

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "p2p-lab"
WHEELS = CACHE / "wheels"
SYSTEM_PYTHON = "/usr/bin/python3"
CONDA_PREFIX, APPTAINER_PREFIX = "/opt/conda", "/opt/apptainer"
PYTORCH = ("torch==2.13.0", "numpy")


def download(*requirements: str) -> None:
    """Make these packages and their dependencies installable on every machine, including running ones.

    A wheel appears only when it is complete, because another lab may be installing from the same folder.
    """
    key = hashlib.sha256(" ".join([python_version(), *requirements]).encode()).hexdigest()[:16]
    done = WHEELS / f".downloaded-{key}"
    with _locked(key), tempfile.TemporaryDirectory(dir=CACHE) as folder:
        if not done.exists():
            for wheel in WHEELS.glob("*.whl"):  # so that pip does not download them again
                Path(folder, wheel.name).hardlink_to(wheel)
            pip = [sys.executable, "-m", "pip", "--python", SYSTEM_PYTHON, "--disable-pip-version-check"]
            _run(*pip, "wheel", "--wheel-dir", folder, *requirements)
            for wheel in Path(folder).glob("*.whl"):
                with contextlib.suppress(FileExistsError):
                    (WHEELS / wheel.name).hardlink_to(wheel)
            done.touch()


def download_dependencies() -> None:
    """Download the packages that this project needs to be built, to run, and to run its examples."""
    pyproject = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project, build = pyproject["project"], pyproject["build-system"]["requires"]
    download(
        "pip",
        "setuptools",
        "wheel",
        "editables",
        *build,
        *project["dependencies"],
        *project["optional-dependencies"]["examples"],
    )


def build_wheel(folder: Path, source: Path = ROOT) -> Path:
    """Build a wheel of a checkout into `folder`, with the build backends that `download_dependencies` provides."""
    offline = ("--no-config", "--no-index", "--find-links", str(WHEELS), "--python", sys.executable)
    _run(uv.find_uv_bin(), "build", "--wheel", *offline, "--out-dir", str(folder), cwd=source)
    return next(folder.glob("*.whl"))


def conda() -> Path:
    """Return conda-forge's Python, to be mounted at `CONDA_PREFIX`. It has the system's minor version, so the same
    wheels and pickles work on every machine."""
    folder = CACHE / f"conda-{python_version()}"
    with _locked(folder.name):
        if not (folder / ".complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            _run(
                *("micromamba", "create", "--yes", "--prefix", str(folder), "--relocate-prefix", CONDA_PREFIX),
                *("--override-channels", "--channel", "conda-forge", f"python={python_version()}", "pip"),
            )
            (folder / ".complete").touch()
    return folder


def seaweedfs() -> Path:
    """Return the `weed` program from conda-forge."""
    return _from_conda("seaweedfs", "seaweedfs=4.18") / "bin/weed"


def apptainer() -> Path:
    """Return conda-forge's Apptainer, to be mounted at `APPTAINER_PREFIX`."""
    return _from_conda("apptainer", "--relocate-prefix", APPTAINER_PREFIX, "apptainer=1.4")


def kubernetes() -> Path:
    """Return a folder with the programs of Kubernetes' control plane, kubectl and etcd, from conda-forge."""
    return _from_conda("kubernetes", "kubernetes-server=1.34", "kubernetes-client=1.34", "etcd") / "bin"


def container_tools() -> Path:
    """Return a folder with Debian's Docker, registry and BusyBox. They are only unpacked, so no service is started."""
    folder = CACHE / "container-tools"
    with _locked(folder.name), tempfile.TemporaryDirectory(dir=CACHE) as downloads:
        if not (folder / ".complete").exists():
            names = ("busybox-static", "docker-registry", "docker.io", "containerd", "tini")
            _run("apt-get", "download", *names, cwd=Path(downloads))
            for package in Path(downloads).glob("*.deb"):
                _run("dpkg", "--extract", str(package), str(folder))
            (folder / ".complete").touch()
    return folder


def _from_conda(name: str, *arguments: str) -> Path:
    folder = CACHE / name
    with _locked(folder.name):
        if not (folder / ".complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            channel = ("--override-channels", "--channel", "conda-forge")
            _run("micromamba", "create", "--yes", "--prefix", str(folder), *channel, *arguments)
            (folder / ".complete").touch()
    return folder


def s3_driver() -> Path:
    """Return a folder with s3fs for this interpreter's PYTHONPATH. The project does not depend on it."""
    folder = CACHE / f"s3fs-{sys.implementation.cache_tag}"
    with _locked(folder.name):
        if not (folder / ".complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            _run(sys.executable, "-m", "pip", "install", "--target", str(folder), "s3fs")
            (folder / ".complete").touch()
    return folder


@cache
def python_version() -> str:
    return _run(SYSTEM_PYTHON, "-c", "import sys; print('%d.%d' % sys.version_info[:2])").strip()


@contextlib.contextmanager
def _locked(name: str) -> Iterator[None]:
    WHEELS.mkdir(parents=True, exist_ok=True)
    WHEELS.chmod(0o755)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _run(*command: str, cwd: Path = ROOT) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, umask=0o022)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)} failed:\n{done.stdout[-2_000:]}{done.stderr[-2_000:]}")
    return done.stdout
