"""``--working-dir``: resolves the folder and the start directory, and confirms large uploads."""

from __future__ import annotations

import difflib
import os
import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import typer

from coordination.jobs.values.image_paths import own_cwd
from coordination.wording import size_of
from p2p.cli import transfers
from p2p.cli.client import CliClient
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.cli.submit import local_files
from p2p.jobfile import source_files
from p2p.system.errors import Usage
from p2p.system.portable import with_slashes
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending import earlier_outputs
from p2p.transfer.sending.not_sent import UnsentFiles
from p2p.transfer.sending.working_dir import WorkingDir
from p2p.transfer.tree import BadTree

MOST_COMPARED = 10_000  # paths, to suggest one


def in_image(folder: Path, cwd: str | None, image_mode: str | None) -> str | None:
    """`cwd`, if it names a directory of the job's container, and not one in the uploaded `folder`."""
    is_absolute = cwd is not None and own_cwd(cwd, image_mode) is None
    return cwd if is_absolute and not Path(cwd or "").resolve().is_relative_to(folder.resolve()) else None


def place_in(folder: Path, cwd: str | None, *, no_cwd: bool, has_command: bool) -> str | None:
    """Where in the folder a job starts: at `cwd`, or else in the current directory if that is inside the folder. None
    means its top. Raises Usage."""
    if no_cwd and cwd is not None:
        raise Usage("--no-cwd: cannot be combined with --cwd")
    if no_cwd or (cwd is None and not has_command):
        return None
    if cwd is not None and not (Path(cwd).anchor or cwd.startswith("~")):
        place = with_slashes(os.path.normpath(cwd))
        if place.partition("/")[0] != "..":
            return place if place != "." else None
        raise Usage(f"--cwd: {cwd} leads out of the folder that is sent")
    try:
        start = Path(cwd).expanduser() if cwd is not None else Path.cwd()
        place = start.resolve().relative_to(folder.resolve()).as_posix()
    except (ValueError, RuntimeError):
        if cwd is None:
            return None
        raise Usage(f"--cwd: {cwd} is not in the folder that is sent", "give a path inside it") from None
    return place if place != "." else None


class WorkingFolder(WorkingDir):
    """A working directory whose errors are raised as Usage, without a flag's name. `summarize` gets the lines about
    the size of its upload, and `warn` the warnings."""

    def __init__(
        self, folder: Path, *, summarize: Callable[[str], None] = say, warn: Callable[[str], None] = say
    ) -> None:
        self._summarize, self._warn = summarize, warn
        try:
            with terminal.busy("looking through the folder"):
                super().__init__(folder)
        except BadTree as error:
            raise Usage(str(error)) from None

    @property
    def not_sent(self) -> UnsentFiles:
        return self._not_sent

    def check_environment(self, name: str) -> None:
        """Raises Usage if the file of ``--environment`` does not exist."""
        if not (self.top / name).is_file():
            near = difflib.get_close_matches(name, map(os.fsdecode, self.paths[:MOST_COMPARED]), 1)
            hint = f"did you mean {near[0]}?" if near else "give its path relative to --working-dir"
            raise Usage(f"--environment: there is no file {name} in {self.top}", hint)

    def send(
        self, client: CliClient, jobs: Iterable[Mapping[str, Any]] = (), *, yes: bool, with_times: bool = True
    ) -> dict[str, Any]:
        """Uploads the directory for these jobs, and returns the fields of a job that runs in it."""
        jobs = list(jobs)
        for file in source_files.with_credentials(self.top):
            self.withhold(file)
        if with_times and self.project is None:
            self.project = ProjectManifest({}, only_times=True)
        if warning := earlier_outputs.in_upload(self.chosen, jobs):
            self._warn(warning)
        for line in local_files.environment_warnings(self, jobs):
            self._warn(f"warning: {line}")
        if installing := [job for job in jobs if job.get("environment") or "uv" in (job.get("command") or ())]:
            from p2p.cli.submit import package_notices

            for line in package_notices.of_jobs(client, self, installing):
                self._warn(f"warning: {line}")
        try:
            with transfers.sending(client, summarize=self._summarize, warn=self._warn) as sender:
                return sender.send_working_dir(self, (lambda size: None) if yes else _confirm)
        except Usage as error:
            raise Usage(error.sentence, error.hint or "to leave files out, list them in .p2pignore") from None


def _confirm(size: int) -> None:
    if not (terminal.is_terminal(sys.stdin) and terminal.is_terminal(sys.stderr)):
        raise Usage(f"has {size_of(size)}, and more than 1 GiB is sent only with --yes")
    typer.confirm(f"Send {size_of(size)}?", abort=True, err=True)
