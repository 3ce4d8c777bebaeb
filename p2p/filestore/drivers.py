"""Explains how to add the driver of a URL scheme to this installation. Imports no driver.

The command names the driver instead of our extra, because this project may not be on a package index.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import sysconfig
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

IMAGE_PREFIX = Path("/opt/p2p")  # where the Dockerfile installs the project


class StorageDriver(NamedTuple):
    """A package as `pyproject.toml` requires it. A default dependency has no `extra`."""

    package: str
    oldest_version: str
    extra: str | None
    schemes: tuple[str, ...]

    @property
    def requirement(self) -> str:
        return f"{self.package}>={self.oldest_version}"


DRIVERS = (
    StorageDriver("huggingface_hub", "0.25", None, ("hf",)),
    StorageDriver("s3fs", "2024.2", "s3", ("s3", "s3a")),
    StorageDriver("gcsfs", "2024.2", "gs", ("gs", "gcs")),
    StorageDriver("adlfs", "2024.2", "az", ("az", "abfs", "abfss")),
)


def missing_driver_message(scheme: str) -> str:
    """The error for a scheme whose driver cannot be imported, with a command to paste on this machine. Blocks."""
    driver = next((driver for driver in DRIVERS if scheme in driver.schemes), None)
    if driver is None:
        return _other_driver_message(scheme)
    # Each cloud driver needs its own version of fsspec, so the installer must consider those that are already here.
    others = [other.package for other in DRIVERS if other.extra and other != driver and find_spec(other.package)]
    message = f"{scheme}:// needs a driver. {_remedy([driver.requirement, *others])}"
    if driver.extra is None:
        return message
    return f"{message} {_how_to_choose(driver.extra)}"


def _other_driver_message(scheme: str) -> str:
    """fsspec has an extra for some of its other schemes, and names the package for the rest."""
    from importlib import metadata

    if find_spec("fsspec") is None or scheme in metadata.metadata("fsspec").get_all("Provides-Extra", []):
        return f"{scheme}:// needs a driver. {_remedy([f'fsspec[{scheme}]'])}"
    from fsspec.registry import known_implementations

    reason = known_implementations.get(scheme, {}).get("err", "see the documentation of fsspec")
    return f"{scheme}:// needs a driver ({reason}). {_remedy(['PACKAGE'])}"


def _remedy(requirements: list[str]) -> str:
    quoted = " ".join(f'"{requirement}"' for requirement in requirements)  # cmd.exe knows no single quotes
    join = subprocess.list2cmdline if os.name == "nt" else shlex.join
    who = "" if os.access(sysconfig.get_path("purelib"), os.W_OK) else f" as the owner of {sys.prefix}"
    return f"On the machine that lacks it, run{who}: `{join(_installer())} {quoted}`."


def _installer() -> list[str]:
    """Needs nothing on PATH. pip comes first because it knows the host's index, but uv's environments have no pip."""
    if find_spec("pip") is not None:
        command = [sys.executable, "-m", "pip", "install"]
    else:
        command = [sys.executable, "-m", "uv", "pip", "install", "--python", sys.executable]
    if sys.prefix == sys.base_prefix and Path(sysconfig.get_path("stdlib"), "EXTERNALLY-MANAGED").exists():
        command.append("--break-system-packages")  # the project itself was installed with it
    return command


def _how_to_choose(extra: str) -> str:
    """How further installations of this kind get the extra. `p2p.deploy.onhost` describes the folder of a release."""
    prefix = Path(sys.prefix)
    if prefix == IMAGE_PREFIX:
        return f"For containers, build the image with `--build-arg EXTRAS={extra}`."
    if not (prefix / ".complete").exists():
        return f"When you install p2pctl again, choose its extra `{extra}`."
    if prefix.resolve().name == "current":
        return f"For a pool's new machines: `p2pctl nodes pools set POOL --node-option extras={extra}`."
    if Path(sysconfig.get_path("purelib"), "p2p_reused_packages.pth").exists():
        return "Upgrades keep it."
    return f"Upgrades keep it. For all hosts, add `extras: [{extra}]` to the inventory's defaults."
