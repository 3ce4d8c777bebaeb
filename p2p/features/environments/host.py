"""What an environment needs of a host: its platform, and a Python that can run a virtual environment. Blocks."""

from __future__ import annotations

import json
import os
import platform
import re
import subprocess
import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from p2p.worker import side_process
from p2p.worker.attempt.local_job import LaunchSettings, LocalJob
from p2p.worker.launch import confined_launches

QUERY_SECONDS = 60.0
_DESCRIBE = (
    "import json, os, sys, sysconfig; "
    "print(json.dumps([os.path.realpath(sys.executable), sysconfig.get_config_var('SOABI'), sys.version_info[:3]]))"
)


class Python(NamedTuple):
    path: str
    abi: str  # such as cpython-311-x86_64-linux-gnu
    version: str


@cache
def system() -> str:
    """Hosts for which this is equal install the same wheels."""
    return " ".join([platform.system(), platform.machine(), *platform.libc_ver()])


@cache
def cuda_driver() -> str:
    """The major version of the NVIDIA driver, by which conda chooses builds."""
    found = re.search(r"\s(\d+)\.\d+", _read("/proc/driver/nvidia/version"))
    return found[1] if found else ""


@cache
def toolchain() -> str:
    """What a package that is compiled from source may depend on: the distribution, the processor and CUDA."""
    release = re.findall(r"^(?:ID|VERSION_ID)=.*", _read("/etc/os-release"), re.MULTILINE)
    flags = re.search(r"^(?:flags|Features)\s*:(.*)", _read("/proc/cpuinfo"), re.MULTILINE)
    vectors = [flag for flag in (flags[1].split() if flags else ()) if flag.startswith(("avx", "amx", "sse", "sve"))]
    return " ".join([*release, *sorted(vectors), cuda_driver()])


def _read(path: str) -> str:
    try:
        return Path(path).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


def choose(wanted: Python, available: Iterable[Python], *, exact: bool) -> Python | None:
    """The best interpreter for an environment that was built with `wanted`. Does not block."""
    fitting = [
        python for python in available if python.abi == wanted.abi and (python.version == wanted.version or not exact)
    ]
    return max(fitting, key=lambda python: (python.version == wanted.version, python.path == wanted.path), default=None)


class Pythons:
    """The interpreters that uv finds, and those that builds on this node have used, which are listed in `file`."""

    def __init__(self, file: Path) -> None:
        self._file, self._lock = file, threading.Lock()
        self._found: dict[str, list[str]] = {}  # by PATH
        self._described: dict[tuple[str, int, int], Python | None] = {}
        self._of_members: dict[str, Pythons] = {}

    def of(self, job: LocalJob) -> Pythons:
        """A member's build can name any program as its Python, which no other user's job may then run."""
        if job.confinement is None:
            return self
        name = Path(job.confinement.home).name
        return self._of_members.setdefault(name, Pythons(self._file.with_name(f"{self._file.name}-{name}")))

    def find(self, wanted: Python, exact: bool, *, env: Mapping[str, str], job: LocalJob) -> Python | None:
        """As `choose`. Most hosts have the same interpreter at the same path, and uv's search can take seconds."""
        if self._describe(wanted.path, env, job) == wanted:
            return wanted
        return choose(wanted, self._available(env, job), exact=exact)

    def _available(self, env: Mapping[str, str], job: LocalJob) -> list[Python]:
        with self._lock:
            if env["PATH"] not in self._found:
                listed = _query(["uv", "python", "list", "--only-installed", "--output-format=json"], env, job)
                self._found[env["PATH"]] = [python["path"] for python in listed or ()]
            paths = {*self._found[env["PATH"]], *_read(str(self._file)).splitlines()}
            return sorted(set(filter(None, (self._describe(path, env, job) for path in paths))))

    def add(self, path: str, env: Mapping[str, str], job: LocalJob) -> Python | None:
        """Describes the interpreter behind `path`, and remembers it."""
        with self._lock:
            python = self._describe(os.path.realpath(path), env, job)
            if python is not None and python.path not in (known := _read(str(self._file)).splitlines()):
                self._file.write_text("\n".join([*known, python.path]), encoding="utf-8")
            return python

    def _describe(self, path: str, env: Mapping[str, str], job: LocalJob) -> Python | None:
        try:
            status = Path(path).stat()
        except OSError:
            return None
        if (key := (path, status.st_ino, status.st_mtime_ns)) not in self._described:
            described = _query([path, "-I", "-S", "-c", _DESCRIBE], env, job)
            self._described[key] = (
                Python(described[0], described[1], ".".join(map(str, described[2]))) if described else None
            )
        return self._described[key]


def _query(command: list[str], env: Mapping[str, str], job: LocalJob) -> Any:
    """The JSON that a command prints, or None if it fails."""
    user = job.user
    ids: dict[str, Any] = {"user": user.uid, "group": user.gid, "extra_groups": user.groups} if user else {}
    with suppress(OSError, ValueError, subprocess.SubprocessError):
        if job.spec.confined:  # without the job's folder, which the node is still preparing
            in_home = replace(job, directory=job.home or "", launch=LaunchSettings())
            command, env = confined_launches.beside(in_home, command, env, "/")
            return json.loads(side_process.output(command, env, seconds=QUERY_SECONDS))
        done = subprocess.run(command, env=env, cwd="/", capture_output=True, check=True, timeout=QUERY_SECONDS, **ids)
        return json.loads(done.stdout)
    return None
