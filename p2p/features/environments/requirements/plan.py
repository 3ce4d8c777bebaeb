"""Combines the settings that apply to a requirements file, and decides which tools can install it. Blocks.

Later settings take precedence: the node's for pip, the node's default index for uv, the job's configuration file, the
job's ``PIP_*`` variables, the project's default index for uv, the file's own options, and the job's index for uv.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

from p2p.system.packages import pip_config, requirement_files, uv_config
from p2p.system.packages.pip_config import SOURCES, Settings, is_on
from p2p.system.packages.requirement_files import INCLUDES, UNKNOWN, RequirementLine

# These choose the destination, which is always the job's environment, or have no effect on the packages.
_IGNORED = re.compile(
    r"user|no-user|target|prefix|root|python|src|isolated|require-v.*|break-system-packages|root-user-action|dry-run|"
    r"(no-)?cache(-dir)?|(no-)?compile|no-clean|no-input|no-color|no-warn-.*|progress-bar|quiet|verbose|log.*|report|"
    r"disable-pip-version-check|no-python-version-warning|exists-action|upgrade.*|ignore-installed|force-reinstall|"
    r"resume-retries|version|help|format"
)
BINARY = ("no-binary", "only-binary")
SWITCHES = {"no-index": "--no-index", "pre": "--prerelease=allow", "no-deps": "--no-deps"}  # with uv's options
SWITCHES |= {"require-hashes": "--require-hashes"}
_CONNECTION = ("trusted-host", "cert", "client-cert", "proxy", "timeout", "retries", "keyring-provider")
_FOR_UV = {*SOURCES, *SWITCHES, *BINARY, *_CONNECTION}
_LISTS = ("extra-index-url", "find-links", "trusted-host")


class CannotInstall(Exception):
    """Each argument is a message for the job's author."""


@dataclass
class RequirementsPlan:
    file: str
    folder: str  # where the tools run, in the job's folder
    lines: list[RequirementLine]
    settings: Settings
    uv_index: uv_config.UvConfig | None  # where uv finds the ``index-url`` of `settings` itself, with its login
    node_sources: list[str]  # those in `settings` that the node has named
    needs_uv: str  # the settings that only uv has, or ""

    def listed(self, option: str) -> list[str]:
        return self.settings.get(option, "").split()

    @property
    def sources(self) -> list[str]:
        indexes = (self.listed("index-url") or ["PyPI"]) + self.listed("extra-index-url")
        return ([] if is_on(self.settings.get("no-index")) else indexes) + self.listed("find-links")

    @property
    def needs_pip(self) -> str:
        """The first thing that uv would ignore or reject, or ""."""
        return next(self._for_pip(), "")

    def _for_pip(self) -> Iterator[str]:
        yield from (f"pip's setting {name}" for name in self.settings if name not in _FOR_UV)
        if {*BINARY} <= {*self.settings, *(line.option for line in self.lines)}:
            yield "no-binary together with only-binary"  # in pip, their order counts
        for line in self.lines:
            has_options = not line.option and re.search(r"\s-(?!-hash\b)", line.text)
            is_remote = "://" in line.value and not line.path
            is_checkout = is_remote and not line.option and line.text.startswith("-")
            if line.option == UNKNOWN or has_options or is_checkout or (is_remote and line.option == "requirement"):
                yield str(line)


def load(path: str) -> str:
    try:
        return requirement_files.decoded(Path(path).read_bytes())
    except OSError:
        return ""


def make(file: str, folder: str, config: str, own: Collection[str], env: Mapping[str, str]) -> RequirementsPlan:
    """Call at the top of the job's folder. `own` names the variables that the job has set. Raises CannotInstall."""
    of_job = {name: value for name, value in env.items() if name in own}
    of_node = {name: value for name, value in env.items() if name not in own}
    lines = requirement_files.read(file, load, env)
    packages = [line.path for line in lines if line.path and not line.option]
    node_uv = [uv_config.of_variables(of_node), *uv_config.of_machine(env)]
    own_uv = [uv_config.of_variables(of_job), *uv_config.of_project(folder, packages, load, env)]

    settings = ({} if config == os.devnull else pip_config.of_machine(of_node)) | pip_config.of_variables(of_node)
    if index := _index_of(node_uv):
        settings |= index | {"no-index": ""}
    if env.get("UV_INDEX") or env.get("UV_EXTRA_INDEX_URL"):
        settings["extra-index-url"] = ""
    mirror, node_sources = settings.get("index-url"), settings.get("extra-index-url", "").split()
    node_sources += [_as_url(link, folder) for link in settings.get("find-links", "").split()]
    settings |= _of_file(config, env) | pip_config.of_variables(of_job)
    settings |= _index_of(own_uv[1:])
    lines = _constraints(settings.pop("constraint", ""), folder, env) + lines
    _add_options(settings, lines, folder, mirror)
    settings |= _index_of(own_uv[:1])

    settings = {name: value for name, value in settings.items() if value and not _IGNORED.fullmatch(name)}
    configs = [*own_uv, *node_uv]
    beyond = [
        f"{name} in {uv_file.place}" if uv_file.place else name for uv_file in configs for name in uv_file.beyond_pip
    ]
    uv_index = next((uv_file for uv_file in configs if uv_file.default_index == settings.get("index-url")), None)
    return RequirementsPlan(file, folder, lines, settings, uv_index, node_sources, ", ".join(dict.fromkeys(beyond)))


def _index_of(configs: Sequence[uv_config.UvConfig]) -> Settings:
    return next(({"index-url": config.default_index} for config in configs if config.default_index), {})


def _of_file(config: str, env: Mapping[str, str]) -> Settings:
    """A file that names an index replaces the node's other sources, which might have public packages."""
    if not config:
        return {}
    try:
        path = Path(re.sub(r"^~(?=/)", lambda _: env.get("HOME", "~"), config))
        settings = pip_config.parse(requirement_files.decoded(path.read_bytes()))
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        raise CannotInstall(
            f"pip's configuration file {config} cannot be read: {cause}. Upload a valid one, and give its path in the "
            f"job's folder as {pip_config.FILE_VARIABLE}"
        ) from None
    return dict.fromkeys((*SOURCES, "no-index") if "index-url" in settings else (), "") | settings


def _constraints(files: str, folder: str, env: Mapping[str, str]) -> list[RequirementLine]:
    lines = []
    for file in files.split():
        path = file if "://" in file else str(Path(folder, file))
        lines.append(
            RequirementLine("pip's setting constraint", 1, f"-c {file}", "constraint", path, is_constraint=False)
        )
        lines += requirement_files.read(path, load, env, is_constraint=True)
    return lines


def _add_options(settings: Settings, lines: Sequence[RequirementLine], folder: str, mirror: str | None) -> None:
    """The options in a file apply to all requirements."""
    settings["find-links"] = " ".join(_as_url(link, folder) for link in settings.get("find-links", "").split())
    for line in lines:
        option, value = line.option, line.value
        if option == "index-url":
            # Pipenv and others name PyPI in every file, and a node with a mirror may be unable to reach it.
            if not (pip_config.is_pypi(value) and mirror and settings.get(option) == mirror):
                settings |= {option: value, "extra-index-url": ""}
        elif option in _LISTS:
            beside = str(Path(line.file).parent)
            if option == "find-links":
                value = _as_url(value, beside if os.path.lexists(Path(beside, value)) else folder)
            settings[option] = f"{settings.get(option, '')} {value}"
        elif option not in ("", UNKNOWN, *INCLUDES, *BINARY):
            settings[option] = value


def _as_url(source: str, folder: str) -> str:
    return source if "://" in source else Path(folder, os.path.expanduser(source)).absolute().as_uri()  # noqa: PTH111


def local_path(source: str) -> str | None:
    return None if re.match(r"(?!file)\w+://", source) else unquote(source.removeprefix("file://"))
