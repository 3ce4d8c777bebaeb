"""Finds the settings of uv that decide which packages it installs. Blocks.

https://docs.astral.sh/uv/concepts/configuration-files/
"""

from __future__ import annotations

import posixpath
import re
import tomllib
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from coordination.jobs.values.project_tools import folders_up
from p2p.system.packages.pip_config import is_on

INDEX_VARIABLES = ("UV_DEFAULT_INDEX", "UV_INDEX_URL")
_DECISIVE = re.compile(
    r"(default-|extra-|no-)?index|find-links|(no-)?sources|no-(build|binary|deps)|only-binary|resolution|prerelease|"
    r"exclude|override|(build-)?constraint|dependency-metadata|extra-build|config-setting|torch-backend|offline"
)


class UvConfig(NamedTuple):
    """The decisive settings in one place."""

    place: str  # a file's path, or "" for variables
    settings: dict[str, Any]

    @property
    def default_index(self) -> str:
        urls = [url for url, is_default in self._indexes() if is_default]
        return urls[0] if urls else ""

    @property
    def sources(self) -> list[str]:
        return [url for url, _ in self._indexes()] + _words(self.settings.get("find-links"))

    @property
    def beyond_pip(self) -> list[str]:
        """The names of the settings, except for the default index, which can be given to pip."""
        plain = ["default-index", "index-url"] + ["index"] * all(is_default for _, is_default in self._indexes())
        names = [name for name in self.settings if name not in plain]
        return names if self.place else [f"UV_{name.upper().replace('-', '_')}" for name in names]

    def _indexes(self) -> list[tuple[str, bool]]:
        listed = self.settings.get("index")
        tables = [table for table in listed if isinstance(table, dict)] if isinstance(listed, list) else []
        found = [(str(table.get("url", "")), bool(table.get("default"))) for table in tables]
        for name in ("default-index", "index-url", "extra-index-url", "index"):
            urls = _words(self.settings.get(name))
            found += [(re.sub(r"^[\w.-]+=", "", url), name in ("default-index", "index-url")) for url in urls]
        return found


def _words(value: object) -> list[str]:
    if isinstance(value, list):
        return [word for word in value if isinstance(word, str)]
    return value.split() if isinstance(value, str) else []


def of_variables(env: Mapping[str, str]) -> UvConfig:
    names = {name[3:].lower().replace("_", "-"): value for name, value in env.items() if name.startswith("UV_")}
    return UvConfig("", {name: value for name, value in names.items() if value and _DECISIVE.match(name)})


def of_machine(env: Mapping[str, str]) -> list[UvConfig]:
    """The user's file and the system's, in order of precedence."""
    home = env.get("XDG_CONFIG_HOME") or env.get("APPDATA") or f"{env.get('HOME', '')}/.config"
    usual = [] if is_on(env.get("UV_NO_CONFIG")) else [f"{home}/uv/uv.toml", "/etc/xdg/uv/uv.toml", "/etc/uv/uv.toml"]
    found = []
    for file in [env["UV_CONFIG_FILE"]] if env.get("UV_CONFIG_FILE") else usual:
        with suppress(OSError):
            found.append(_parse(file, Path(file).read_text(encoding="utf-8-sig", errors="replace")))
    return found


def of_project(
    folder: str, packages: Iterable[str], load: Callable[[str], str], env: Mapping[str, str]
) -> list[UvConfig]:
    """What applies to ``uv pip install`` in `folder`, which installs the projects at the paths `packages`."""
    is_read = not is_on(env.get("UV_NO_CONFIG")) and not env.get("UV_CONFIG_FILE")
    paths = [posixpath.join(up, name) for up in folders_up(folder) for name in ("uv.toml", "pyproject.toml") if is_read]
    found = [_parse(path, load(path)) for path in paths]
    found = [config for config in found if config.settings.keys() - {"sources"}][:1]
    for package in packages:
        path = posixpath.normpath(posixpath.join(folder, package, "pyproject.toml"))
        if sources := _parse(path, load(path)).settings.get("sources"):
            found.append(UvConfig(path, {"sources": sources}))
    return found


def _parse(path: str, text: str) -> UvConfig:
    with suppress(ValueError, AttributeError, TypeError):  # uv reports a malformed file
        table = tomllib.loads(text)
        table = table.get("tool", {}).get("uv", {}) if path.endswith("pyproject.toml") else table
        settings = table | table.get("pip", {})
        return UvConfig(path, {name: value for name, value in settings.items() if value and _DECISIVE.match(name)})
    return UvConfig(path, {})
