"""Says before the upload where a job's packages may differ from those that pip or uv installs on this machine."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from coordination.jobs.values.environment_files import EnvironmentFormat
from coordination.jobs.values.project_tools import folders_up, tool_of
from p2p.cli.client import CliClient
from p2p.cli.submit.local_files import LocalFiles
from p2p.system.errors import CliError
from p2p.system.packages import fingerprints, local_lines, pip_config, requirement_files, uv_config
from p2p.system.packages.pip_config import FILE_VARIABLE, SOURCES
from p2p.system.packages.requirement_files import RequirementLine
from p2p.transfer.sending.working_dir import WorkingDir

MOST_NAMED = 3  # lines of a file
_INDEX_VARIABLE = re.compile(r"(PIP|UV)_((DEFAULT_|EXTRA_)?INDEX(_URL)?|FIND_LINKS)")
_VENVS = (".venv", "venv", "env")


class PackageNotices:
    """For one job, whose submitter has the variables `env`. `of_nodes` returns the `fingerprints` that all nodes
    have, and is called only if there is something to compare. Blocks."""

    def __init__(
        self,
        working: WorkingDir,
        job: Mapping[str, Any],
        env: Mapping[str, str],
        of_nodes: Callable[[], Container[str]] = frozenset,
    ) -> None:
        self._working, self._job, self._env = working, job, env
        self._of_nodes = frozenset if job.get("image") else of_nodes  # an image has its own Python and files
        self._local, self._sent = LocalFiles(working.top), LocalFiles(working.top, working.chosen.sizes)
        self._own: Mapping[str, str] = job.get("env") or {}
        self._secrets, self._cwd = list(job.get("secrets") or ()), _normal(job.get("cwd") or "")

    def __iter__(self) -> Iterator[str]:
        file = _normal(self._job.get("environment") or "")
        try:
            kind = tool_of(self._sent, file) if file else None
        except ValueError:
            return  # the cluster rejects it
        if kind in (EnvironmentFormat.REQUIREMENTS, EnvironmentFormat.SETUPTOOLS):
            yield from self._of_requirements(file)
        elif kind is EnvironmentFormat.PROJECT or "uv" in (self._job.get("command") or ())[:1]:
            yield from self._of_uv_project(file)

    def _of_requirements(self, file: str) -> Iterator[str]:
        lines = requirement_files.read(file, self._sent.text, self._own)
        folder = requirement_files.install_folder(file, lines, self._cwd, self._sent.has)
        named = self._own.get(FILE_VARIABLE)
        config = named or pip_config.in_project(file, self._sent.text) or ""
        config = next(filter(self._sent.has, (_normal(config), _normal(self._cwd, config))), config)
        if named and not local_lines.is_absolute(named) and not self._sent.has(config):
            yield f"{FILE_VARIABLE} names {named}, which is not uploaded, so the job will fail"
        elif config and not named:
            yield f"pip's settings in {config} apply to {file}, although pip does not read that file by default"
        packages = [line.path for line in lines if line.path and not line.option]
        configs = uv_config.of_project(folder, packages, self._sent.text, self._own)
        for uv_file in configs:
            yield f"uv's settings in {uv_file.place} ({', '.join(uv_file.settings)}) apply to {file}, unlike with pip"

        used = [line.value for line in lines if line.option in SOURCES] + [self._sent.text(config)]
        used += [source for uv_file in configs for source in uv_file.sources]
        has_index = any(used) or any(map(_INDEX_VARIABLE.fullmatch, (*self._own, *self._secrets)))
        yield from _first(
            file, [f"{line}: {text}" for line in lines if (text := self._caveat(line, folder, has_index))]
        )
        if not any(line.option in ("index-url", "no-index") for line in lines):
            settings = self._pip_settings(file) if not named else {}
            yield from self._of_pip_settings(settings, used)
            yield from self._of_uv_settings(folder, used)
        yield from self._of_python(file)

    def _caveat(self, line: RequirementLine, folder: str, has_index: bool) -> str | None:
        path = line.path
        if path is None or ";" in line.value:
            return local_lines.about(line, [*self._own, *self._secrets], has_index=has_index)
        if local_lines.is_absolute(path):
            return local_lines.about_missing(path)
        path = _normal("" if line.option else folder, path)
        is_linked = any(f"{path}/".startswith(f"{link}/") for link in self._working.links)
        return (
            None
            if is_linked or requirement_files.is_installable(path, self._sent.has)
            else local_lines.about_missing(path)
        )

    def _of_uv_project(self, file: str) -> Iterator[str]:
        folder = posixpath.dirname(file) if file else self._cwd
        texts = {
            name: "".join(self._sent.text(posixpath.join(up, name)) for up in folders_up(folder))
            for name in ("pyproject.toml", "uv.toml", "uv.lock")
        }
        # uv writes a new lock file if that has an index which nothing else names.
        used = [texts["pyproject.toml"], texts["uv.toml"], *(self._job.get("command") or ())]
        yield from self._of_uv_settings(folder, used)
        if file and not texts["uv.lock"]:  # its author may use `pip install -e .`
            settings = self._pip_settings(file, self._local.text)
            if unused := self._unused([url for name in SOURCES for url in settings.get(name, "").split()], used):
                yield _not_used(f"uv installs {file}, and does not read pip's settings", unused, "UV_INDEX")

    def _pip_settings(self, file: str, load: Callable[[str], str] | None = None) -> pip_config.Settings:
        """This machine's, with those of the virtual environment and of a project's file that is not uploaded."""
        settings = pip_config.of_machine(self._env)
        in_project = pip_config.in_project(file, load or self._unsent_text)
        places = [f"{venv}/{name}" for venv in self._venvs(file) for name in pip_config.NAMES]
        for place in filter(None, (*places, in_project)):
            try:
                settings |= pip_config.parse(self._local.text(place))
            except ValueError:
                continue
        return settings | pip_config.of_variables(self._env)

    def _of_pip_settings(self, settings: pip_config.Settings, used: Sequence[str]) -> Iterator[str]:
        unused = {name: self._unused(settings.get(name, "").split(), used) for name in SOURCES}
        if first := next((name for name in SOURCES if unused[name]), None):
            sources = [source for name in SOURCES for source in unused[name]]
            yield _not_used("the job does not get this machine's settings for pip", sources, _variable(first))
        others = [name for name in fingerprints.DECISIVE if settings.get(name) and _variable(name) not in self._own]
        if others := [name for name in others if fingerprints.of_option(name, settings[name]) not in self._of_nodes()]:
            yield (
                f"the job does not get this machine's settings for pip ({', '.join(others)}); to use one, pass it as "
                f"--env {_variable(others[0])}=VALUE"
            )

    def _of_uv_settings(self, folder: str, used: Sequence[str]) -> Iterator[str]:
        unsent = uv_config.of_project(folder, (), self._unsent_text, self._env)
        configs = [uv_config.of_variables(self._env), *unsent, *uv_config.of_machine(self._env)]
        if unused := self._unused([source for config in configs for source in config.sources], used):
            name = "UV_DEFAULT_INDEX" if any(config.default_index == unused[0] for config in configs) else "UV_INDEX"
            yield _not_used("the job does not get this machine's settings for uv", unused, name)

    def _unused(self, sources: Sequence[str], used: Sequence[str]) -> list[str]:
        """Those that neither the job nor every node names. The job may do so in a secret, whose value is unknown."""
        if any(map(_INDEX_VARIABLE.fullmatch, self._secrets)):
            return []
        text = "\n".join([*used, *self._own.values()])
        private = [source for source in sources if source and not pip_config.is_pypi(source)]
        unnamed = [source for source in private if re.sub(r"^\w+://(.*@)?", "", source).rstrip("/") not in text]
        return [source for source in unnamed if fingerprints.of_source(source) not in self._of_nodes()]

    def _of_python(self, file: str) -> Iterator[str]:
        folders = list(folders_up(posixpath.dirname(file)))
        if "UV_PYTHON" in self._own or any(self._sent.has(_normal(up, ".python-version")) for up in folders):
            return
        ignored = (self._local.text(_normal(up, ".python-version")) for up in folders)
        texts = [*ignored, *(self._local.text(f"{venv}/pyvenv.cfg") for venv in self._venvs(file))]
        if self._env.get("CONDA_DEFAULT_ENV", "base") != "base":
            records = Path(self._env.get("CONDA_PREFIX", "/")).glob("conda-meta/python-3*.json")
            texts += [record.name.removeprefix("python-") for record in records]
        found = re.search(r"^(?:version(?:_info)? *= *)?(3\.\d+)", "\n".join(texts), re.MULTILINE)
        if found and fingerprints.of_python(found[1]) not in self._of_nodes():
            yield (
                f"you use Python {found[1]}, and the job gets the node's default; for the same one, upload a "
                f".python-version or add --env UV_PYTHON={found[1]}"
            )

    def _venvs(self, file: str) -> list[str]:
        """Where the user's virtual environment may be."""
        near = [_normal(up, name) for up in folders_up(posixpath.dirname(file)) for name in _VENVS]
        return [*near, *filter(None, [self._env.get("VIRTUAL_ENV")])]

    def _unsent_text(self, path: str) -> str:
        return "" if self._sent.has(path) else self._local.text(path)


def of_jobs(client: CliClient, working: WorkingDir, jobs: Sequence[Mapping[str, Any]]) -> list[str]:
    """Of the jobs with the same file and folder, one is examined."""
    distinct = {(job.get("environment"), job.get("cwd"), *(job.get("command") or ())[:1]): job for job in jobs}

    @cache
    def of_nodes() -> Container[str]:
        with suppress(CliError):  # only notices depend on it
            return set(client.get("/package-settings")["shared"])
        return ()

    notices = (PackageNotices(working, job, os.environ, of_nodes) for job in distinct.values())
    return list(dict.fromkeys(line for of_job in notices for line in of_job))


def _normal(*parts: str) -> str:
    return "" if (path := posixpath.normpath(posixpath.join(*parts))) == "." else path


def _variable(option: str) -> str:
    return f"PIP_{option.upper().replace('-', '_')}"


def _first(file: str, lines: list[str]) -> list[str]:
    more = len(lines) - MOST_NAMED
    return [*lines[:MOST_NAMED], f"{file} has {more} more such lines"] if more > 1 else lines


def _not_used(cause: str, sources: Sequence[str], variable: str) -> str:
    has_login = any(re.search(r"://.*@", source) for source in sources)
    return (
        f"{cause}, which name {pip_config.shown(sources)}. On a node without them, it may get public packages "
        f"in place of private ones. Add {f'--secret {variable}=NAME' if has_login else f'--env {variable}=URL'}"
    )
