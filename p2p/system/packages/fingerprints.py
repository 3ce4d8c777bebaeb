"""Digests of the settings that choose a job's packages, by which a client compares its own with those of the nodes.

Neither side sends a setting itself, because the address of an index may contain a token. Blocks, and runs no program.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from p2p.system.packages import pip_config, uv_config

DECISIVE = ("constraint", "pre", "no-binary", "only-binary", "prefer-binary", "no-deps", "no-build-isolation")
_MINOR = re.compile(r"(?:^|python[-@]?)3\.(\d+)")


def of_source(source: str) -> str:
    """For an index or a folder of wheels. Machines may log in to the same index as different users."""
    return _digest("source", re.sub(r"(?<=://)[^/]*@", "", source).rstrip("/"))


def of_option(name: str, value: str) -> str:
    return _digest(name, "true" if pip_config.is_on(value) else " ".join(value.split()))


def of_python(version: str) -> str:
    """`version` is a minor version, such as ``3.11``."""
    return _digest("python", version)


def of_machine(env: Mapping[str, str]) -> set[str]:
    """The settings of a job that has the variables `env`."""
    pip = pip_config.of_machine(env) | pip_config.of_variables(env)
    uv = [uv_config.of_variables(env), *uv_config.of_machine(env)]
    sources = [source for name in pip_config.SOURCES for source in pip.get(name, "").split()]
    found = {of_source(source) for source in (*sources, *(source for config in uv for source in config.sources))}
    found |= {of_option(name, pip[name]) for name in DECISIVE if pip.get(name)}
    return found | {of_python(version)} if (version := default_python(env)) else found


def default_python(env: Mapping[str, str]) -> str | None:
    """The version that ``uv venv`` takes for a project that requests none. None if the names of files do not tell."""
    home = env.get("HOME", "/")
    requested = env.get("UV_PYTHON", "")
    with suppress(OSError, ValueError):
        pinned = Path(env.get("XDG_CONFIG_HOME") or f"{home}/.config", "uv/.python-version")
        requested = requested or pinned.read_text(encoding="utf-8").strip()
    if requested:
        return _newest([requested])
    managed = env.get("UV_PYTHON_INSTALL_DIR") or f"{env.get('XDG_DATA_HOME') or f'{home}/.local/share'}/uv/python"
    if newest := _newest([folder.name for folder in Path(managed).glob("cpython-3.*")]):
        return newest
    for folder in filter(None, env.get("PATH", "").split(os.pathsep)):
        programs = [path for name in ("python3", "python") if os.access(path := f"{folder}/{name}", os.X_OK)]
        if programs and not os.path.lexists(f"{folder}/../pyvenv.cfg"):  # uv skips virtual environments
            return _newest([Path(programs[0]).resolve().name])
    return None


def _newest(names: list[str]) -> str | None:
    minors = [int(found[1]) for name in names if (found := _MINOR.search(name))]
    return f"3.{max(minors)}" if minors else None


def _digest(name: str, value: str) -> str:
    return hashlib.sha256(f"{name}={value}".encode(errors="backslashreplace")).hexdigest()[:32]
