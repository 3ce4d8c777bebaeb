"""Digests of the settings that choose a job's packages, by which a client compares its own with those of the nodes.

Neither side sends a setting itself, because the address of an index may contain a token. Blocks.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

from p2p.system.packages import pip_config, uv_config

DECISIVE = ("constraint", "pre", "no-binary", "only-binary", "prefer-binary", "no-deps", "no-build-isolation")


def of_source(source: str) -> str:
    """For an index or a folder of wheels. Machines may log in to the same index as different users."""
    return _digest("source", re.sub(r"(?<=://)[^/]*@", "", source).rstrip("/"))


def of_option(name: str, value: str) -> str:
    return _digest(name, "true" if pip_config.is_on(value) else " ".join(value.split()))


def of_python(version: str) -> str:
    """`version` is a minor version, such as ``3.11``."""
    return _digest("python", version)


def of_machine(env: Mapping[str, str]) -> set[str]:
    """The settings of pip and uv for a job that has the variables `env`."""
    pip = pip_config.of_machine(env) | pip_config.of_variables(env)
    uv = [uv_config.of_variables(env), *uv_config.of_machine(env)]
    sources = [source for name in pip_config.SOURCES for source in pip.get(name, "").split()]
    found = {of_source(source) for source in (*sources, *(source for config in uv for source in config.sources))}
    return found | {of_option(name, pip[name]) for name in DECISIVE if pip.get(name)}


def _digest(name: str, value: str) -> str:
    return hashlib.sha256(f"{name}={value}".encode(errors="backslashreplace")).hexdigest()[:32]
