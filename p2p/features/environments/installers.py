"""Configures uv, conda and pixi for builds, and manages the caches that only builds use. Blocks.

The store keeps hard links to the files of these caches, so an environment takes its disk space once. Jobs have a uv
cache of their own, because a job could write to the files that it links from there. A confined build can write
whatever it likes to its caches, so they are in its user's home, and the store has no links to them.

Installers reuse a wheel that they have built whatever the GPU is, so each `gpu_target` has caches of its own.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import BinaryIO

from p2p.filestore.storing.job_storage import BUILD_CACHES, BUILD_CACHES_LOCK
from p2p.job_folder.small_files import read_end, write_new
from p2p.system import locks
from p2p.system.packages import pip_config
from p2p.system.packages.pip_config import FILE_VARIABLE
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.launch import user_processes
from p2p.worker.machine import job_environment
from p2p.worker.machine.job_environment import UV_CACHE

_FROM_PIP = {  # pip's option -> uv's variables, of which the first is set, and the separator of its values
    "index-url": (("UV_INDEX_URL", "UV_DEFAULT_INDEX"), " "),
    "extra-index-url": (("UV_EXTRA_INDEX_URL", "UV_INDEX"), " "),
    "find-links": (("UV_FIND_LINKS",), ","),
    "trusted-host": (("UV_INSECURE_HOST",), " "),
    "cert": (("SSL_CERT_FILE",), " "),
}
_READ_BY_INSTALLERS = re.compile(
    r"(UV|PIP|POETRY|PYTHON|SSL|GIT|HATCH|SETUPTOOLS|XDG|LD)_?.*|PATH|HOME|NETRC|.*_PROXY", re.IGNORECASE
)
_NOT_FOR_INSTALLERS = ("PYTHONUNBUFFERED", "PYTHONHASHSEED")


def reads_variable(name: str, definition: str) -> bool:
    """Whether a variable can affect uv, even if it builds no package. `definition` is the text of the files."""
    is_known = _READ_BY_INSTALLERS.fullmatch(name) is not None and name not in _NOT_FOR_INSTALLERS
    return is_known or f"${{{name}}}" in definition


def from_pip(env: Mapping[str, str]) -> dict[str, str]:
    """The variables that make uv use the indexes that pip is configured with, unless uv has its own. They are
    for the tools around a lock file; `requirements` follows all of pip's settings."""
    named = {FILE_VARIABLE: str(Path(env.get("PWD", "/"), env[FILE_VARIABLE]))} if env.get(FILE_VARIABLE) else {}
    settings = pip_config.of_machine({**env, **named}) | pip_config.of_variables(env)
    found = {}
    for option, (names, separator) in _FROM_PIP.items():
        values = settings.get(option, "").split()
        if option == "find-links":  # pip ignores a missing directory
            values = [value for value in values if "://" in value or Path(value).exists()]
        if values and not any(map(env.get, names)):
            found[names[0]] = separator.join(values)
    return found


class BuildCaches:
    """`of_jobs` is the name of the uv cache that jobs have unless someone has chosen another. `target` is the
    `gpu_target` of the builds."""

    def __init__(self, builds: Path, of_jobs: str = UV_CACHE, target: str = "") -> None:
        self._folder = builds / BUILD_CACHES
        self._lock = builds / BUILD_CACHES_LOCK
        self._of_jobs = of_jobs
        self._target = target
        self.bytecode = self._folder / "bytecode"

    def of(self, job: LocalJob, target: str) -> BuildCaches:
        """Use those of a confined job only on its behalf, and do not `hold` them."""
        if job.confinement is not None:
            return BuildCaches(Path(job.confinement.home, ".cache/p2p"), "uv", target)
        of_jobs = self._of_jobs if job.user is None else user_processes.uv_cache(job.user, Path()).name
        return BuildCaches(self._folder.parent, of_jobs, target)

    def _cache(self, tool: str) -> Path:
        return self._folder / (f"{tool}-{self._target}" if self._target else tool)

    def has_chosen_uv_cache(self, env: Mapping[str, str]) -> bool:
        return Path(env.get("UV_CACHE_DIR", self._of_jobs)).name != self._of_jobs

    def variables(self, env: Mapping[str, str]) -> dict[str, str]:
        """Selects these caches. Empty if the node or the job has chosen a cache."""
        chosen = ("CONDA_PKGS_DIRS", "PIXI_CACHE_DIR", "RATTLER_CACHE_DIR")
        if self.has_chosen_uv_cache(env) or any(map(env.get, chosen)):
            return {}
        return {
            "UV_CACHE_DIR": str(self._cache("uv")),
            "PIXI_CACHE_DIR": str(self._cache("pixi")),
            "POETRY_CACHE_DIR": str(self._cache("poetry")),
            "CONDA_PKGS_DIRS": str(self._folder / "conda"),  # conda builds nothing
        }

    def in_caches_of_jobs(self, env: Mapping[str, str], *, is_uv: bool) -> dict[str, str]:
        """Selects a folder for the target in each cache that the job itself would use.

        A cache that someone has chosen stays as it is, because it may be the only source of packages. pip's cannot be.
        """
        if not self._target:
            return {}
        home = env.get("XDG_CACHE_HOME") or f"{env.get('HOME') or job_environment.home()}/.cache"
        caches: dict[str, str] = {}
        if not self.has_chosen_uv_cache(env):
            caches["UV_CACHE_DIR"] = env.get("UV_CACHE_DIR", f"{home}/uv")
        # Without an active environment, Poetry creates one in its cache, where the job must find it.
        if "POETRY_CACHE_DIR" not in env and (is_uv or "VIRTUAL_ENV" in env):
            caches["POETRY_CACHE_DIR"] = f"{home}/pypoetry"
        settings = pip_config.of_machine(env) | pip_config.of_variables(env)
        if not is_uv and "no-cache-dir" not in settings:  # `requirements` runs pip without a cache
            caches["PIP_CACHE_DIR"] = settings.get("cache-dir") or f"{home}/pip"
        return {variable: f"{folder}/{self._target}" for variable, folder in caches.items()}

    def hold(self) -> BinaryIO:
        """Protects the caches from deletion until the returned file is closed."""
        lock = locks.share(self._lock)
        self.bytecode.mkdir(parents=True, exist_ok=True)
        return lock

    def _built_wheels(self) -> list[Path]:
        """The wheels that were built from source. Beside each, uv has a link to its files, and Poetry its source."""
        artifacts = self._cache("poetry") / "artifacts"
        archives = (archive for end in ("tar.*", "zip") for archive in artifacts.glob(f"*/*/*/*/*.{end}"))
        found = [wheel for archive in archives for wheel in archive.parent.glob("*.whl")]
        for top in self._cache("uv").glob("sdists-v*"):
            for at, folders, names in os.walk(top):
                folders[:] = [name for name in folders if name != "src"]
                found += [Path(at, name) for name in names if name.endswith(".whl")]
        return found

    def forget_wheels_unless(self, variables: str) -> None:
        """Deletes the wheels that uv has built with other `variables` (a digest), since uv would reuse them."""
        mark = self._cache("uv") / "p2p-variables"
        if read_end(mark, len(variables) + 1) != variables:
            for wheel in self._built_wheels():
                wheel.with_suffix("").unlink(missing_ok=True)
                wheel.unlink(missing_ok=True)
            mark.parent.mkdir(parents=True, exist_ok=True)
            write_new(mark, variables.encode())

    def has_built_any(self, environments: Iterable[Path]) -> bool:
        """Whether uv or Poetry has built one of the installed packages. Editable pure Python does not count."""
        built = {
            "-".join(wheel.name.lower().split("-")[:2])
            for wheel in self._built_wheels()
            if "editable" not in wheel.parts or not wheel.name.endswith("-none-any.whl")
        }
        return any(info.name.lower().removesuffix(".dist-info") in built for info in _installed(environments))


def has_used_pip(environments: Iterable[Path]) -> bool:
    """pip leaves no record of the packages that it has built."""
    return any(read_end(info / "INSTALLER", 100).strip() == "pip" for info in _installed(environments))


def _installed(environments: Iterable[Path]) -> list[Path]:
    return [info for top in environments for info in top.glob("lib/*/site-packages/*.dist-info")]
