"""Software for the lab's machines, which have no internet: downloaded once, and mounted read-only on each machine.

`tests.pins` has the versions of the Python packages.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import uv

from tests import pins
from tests.support import garbage
from tests.support.repository import ROOT

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "p2p-lab"
WHEELS = CACHE / f"wheels-{pins.digest()}"  # a machine installs the newest wheel that it sees, so other pins stay out
ENVIRONMENTS = CACHE / "environments"
SYSTEM_PYTHON = "/usr/bin/python3"
CONDA_PREFIX, APPTAINER_PREFIX, ENVIRONMENTS_PREFIX = "/opt/conda", "/opt/apptainer", "/opt/environments"
_FRAMEWORK_IMPORTS = """
import torch._dynamo, torch.distributed.checkpoint, torch.distributed.fsdp, torch.distributed.run, lightning.pytorch.cli
from transformers import GPT2LMHeadModel, Trainer
"""
KATAGO_VERSION = "1.16.4"
_TRAINER_IMPORTS = """
import os, tempfile
with tempfile.TemporaryDirectory() as folder:
    os.environ.update(HOME=folder, YOLO_CONFIG_DIR=folder, YOLO_OFFLINE="true", KERAS_BACKEND="jax")
    import keras, optuna.storages._rdb.storage, orbax.checkpoint, polars, rl_zoo3.train, torchvision, trl.cli
    from transformers import GPT2LMHeadModel
    from trl import SFTTrainer
    from ultralytics import YOLO
"""


def download(*requirements: str, wheels: Path = WHEELS, is_pinned: bool = True) -> None:
    """Make these packages and their dependencies installable on every machine, including running ones.

    A wheel appears only when it is complete, because another lab may be installing from the same folder. The
    machines see only the default folder of `wheels`. Only a person at the lab's prompt downloads without pins.
    """
    constraints = ("--constraint", str(pins.constraints_for(*requirements))) if is_pinned else ()
    key = _key(*requirements) if is_pinned else _key("unpinned", *requirements)
    done = wheels / f".downloaded-{key}"
    with _locked(key), tempfile.TemporaryDirectory(dir=CACHE) as folder:
        if not done.exists():
            for wheel in WHEELS.glob("*.whl"):  # so that pip does not download them again
                Path(folder, wheel.name).hardlink_to(wheel)
            pip = [sys.executable, "-m", "pip", "--python", SYSTEM_PYTHON, "--disable-pip-version-check"]
            _run(*pip, "wheel", "--wheel-dir", folder, *constraints, *requirements)
            for wheel in Path(folder).glob("*.whl"):
                with contextlib.suppress(FileExistsError):
                    (wheels / wheel.name).hardlink_to(wheel)
            done.touch()


def download_dependencies() -> None:
    """Download the packages that this project needs to be built, to run, and to run its examples."""
    download(*pins.PROJECT)


def environment(*requirements: str, imports: str = "", wheels: Path = WHEELS) -> str:
    """Return the path, on every machine, of a read-only virtual environment with these packages.

    Its bytecode is compiled in advance. For large packages, the program `imports` limits that to the modules in use.
    """
    folder = ENVIRONMENTS / _key(imports, *requirements)
    with _locked(f"environment-{folder.name}"):
        if not (folder / ".complete").exists():
            download(*requirements, wheels=wheels)
            shutil.rmtree(folder, ignore_errors=True)
            tool, python = (uv.find_uv_bin(), "--no-config", "--no-cache"), str(folder / "bin/python")
            _run(*tool, "venv", "--relocatable", "--python", SYSTEM_PYTHON, str(folder))
            install = ("pip", "install", "--python", python, "--no-index", "--find-links", str(wheels))
            constraints = ("--constraint", str(pins.constraints_for(*requirements)))
            _run(*tool, *install, *constraints, *(() if imports else ("--compile-bytecode",)), *requirements)
            (site_packages(str(folder)) / garbage.PTH_NAME).write_text(garbage.PTH_LINE)
            _run(python, "-I", "-c", imports)
            _run("chmod", "-R", "a+rX", str(folder))
            (folder / ".complete").touch()
    return f"{ENVIRONMENTS_PREFIX}/{folder.name}"


def site_packages(environment: str) -> Path:
    """Return the folder on this machine that has the packages of an `environment`."""
    return ENVIRONMENTS / Path(environment).name / f"lib/python{python_version()}/site-packages"


def frameworks() -> str:
    """Return an `environment` with PyTorch, Lightning and Hugging Face Transformers."""
    return environment(*pins.FRAMEWORKS, imports=_FRAMEWORK_IMPORTS)


def trainers() -> str:
    """Return an `environment` with the trainers of docs/guides/trainers.md that `frameworks` lacks.

    Its wheels are not kept, so that a test which installs any version of PyTorch does not get this large one.
    """
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as wheels:
        return environment(*pins.TRAINERS, imports=_TRAINER_IMPORTS, wheels=Path(wheels))


def shard_writers() -> str:
    """Return an `environment` with pyarrow and webdataset."""
    return environment(*pins.SHARD_WRITERS, imports="import pyarrow.parquet, webdataset")


def node_dependencies() -> str:
    """Return an `environment` with pip and the dependencies of this project."""
    download_dependencies()
    return environment(*pins.NODE)


@cache
def current_wheel() -> tuple[str, bytes]:
    """Return the name and the content of a wheel of this checkout."""
    with tempfile.TemporaryDirectory() as folder:
        wheel = build_wheel(Path(folder))
        return wheel.name, wheel.read_bytes()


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
                *("--override-channels", "--channel", "conda-forge", f"python={python_version()}", "pip=26.2.1"),
            )
            (folder / ".complete").touch()
    return folder


def seaweedfs() -> Path:
    """Return the `weed` program from conda-forge."""
    return _from_conda("seaweedfs", "seaweedfs=4.18") / "bin/weed"


def apptainer() -> Path:
    """Return conda-forge's Apptainer, to be mounted at `APPTAINER_PREFIX`."""
    return _from_conda("apptainer", "--relocate-prefix", APPTAINER_PREFIX, "apptainer=1.4.5")


def katago() -> str:
    """Return a PATH, for every machine, with conda-forge's KataGo for CPUs and a Python that can run its scripts."""
    engine = _from_conda("katago", f"katago={KATAGO_VERSION}=cpu*", parent=ENVIRONMENTS)
    python = environment(*pins.KATAGO_SCRIPTS, imports="import scipy.special, scipy.stats, sgfmill.sgf, torch._dynamo")
    return f"{ENVIRONMENTS_PREFIX}/{engine.name}/bin:{python}/bin:/usr/bin:/bin"


def kubernetes() -> Path:
    """Return a folder with the programs of Kubernetes' control plane, kubectl and etcd, from conda-forge."""
    return _from_conda("kubernetes", "kubernetes-server=1.34", "kubernetes-client=1.34", "etcd=3.4.16") / "bin"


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


def _from_conda(name: str, *arguments: str, parent: Path = CACHE) -> Path:
    folder = parent / name
    with _locked(folder.name):
        if not (folder / ".complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            channel = ("--override-channels", "--channel", "conda-forge")
            _run("micromamba", "create", "--yes", "--prefix", str(folder), *channel, *arguments)
            (folder / ".complete").touch()
    return folder


def s3_driver() -> Path:
    """Return a folder with s3fs for this interpreter's PYTHONPATH. The project does not depend on it."""
    folder = CACHE / f"s3fs-{sys.implementation.cache_tag}-{pins.digest()}"
    with _locked(folder.name):
        if not (folder / ".complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            constraints = ("--constraint", str(pins.constraints_for("s3fs")))
            _run(sys.executable, "-m", "pip", "install", "--target", str(folder), *constraints, "s3fs")
            (folder / ".complete").touch()
    return folder


@cache
def python_version() -> str:
    return _run(SYSTEM_PYTHON, "-c", "import sys; print('%d.%d' % sys.version_info[:2])").strip()


def _key(*words: str) -> str:
    return hashlib.sha256(" ".join([python_version(), pins.digest(), *words]).encode()).hexdigest()[:16]


@contextlib.contextmanager
def _locked(name: str) -> Iterator[None]:
    for folder in (WHEELS, ENVIRONMENTS):
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o755)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _run(*command: str, cwd: Path = ROOT) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, umask=0o022)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)} failed:\n{done.stdout[-2_000:]}{done.stderr[-2_000:]}")
    return done.stdout
