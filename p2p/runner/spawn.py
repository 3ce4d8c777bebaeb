"""Prepares and starts the main process of a job, and explains failures.

The child gets its own session, an empty stdin, its log files in append mode (so that truncating them is safe) or
/dev/null, default signal dispositions, no descriptor of the runner, and exactly the given environment. A job with
values to mask or `piped_logs` gets the pipes of a `Masker` in place of its log files.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator, Sequence
from itertools import takewhile
from pathlib import Path

from p2p.runner import scripts
from p2p.runner.confinement.link import DoorLink
from p2p.runner.confinement.start import ConfinedProcess, NotConfined
from p2p.runner.linux import tags
from p2p.runner.linux.posix_spawn import LOG_FLAGS, PreparedProcess, inside
from p2p.runner.logs import stderr_size
from p2p.runner.masker import Masker
from p2p.runner.protocol import StartSpec
from p2p.system.exit_codes import NOT_FOUND, NOT_RUNNABLE, of_failed_start


class SpawnFailed(Exception):
    def __init__(self, exit_code: int, sentence: str) -> None:
        super().__init__(sentence)
        self.exit_code = exit_code


class PreparedStart:
    """Does the preparation that needs no disk. In a batch this costs a third as much, as each spawn flushes CPU
    caches."""

    __slots__ = ("_folders", "_logs", "_masker", "_process", "_spec", "_tag", "stderr_start")

    def __init__(
        self,
        spec: StartSpec,
        null_fd: int,
        masker: Masker | None = None,
        link: DoorLink | None = None,
        tag: tags.ProcessTag | None = None,
    ) -> None:
        self._tag = tag
        self.stderr_start = 0  # the size of that log before the process, once `begin` was called
        self._spec, self._masker, directory = spec, masker, spec.directory
        self._folders = () if spec.bare else (directory, *[f"{directory}/{name}" for name in spec.folders])
        self._logs = () if spec.bare else (f"{directory}/stdout", f"{directory}/stderr")
        self._process: PreparedProcess | ConfinedProcess | OSError | ValueError
        arguments = (spec.argv, spec.env, null_fd, self._logs if masker is None else (), _directory(spec))
        try:
            self._process = PreparedProcess(*arguments)  # also checks the strings of a confined process
            if link is not None:
                self._process = ConfinedProcess(link, *arguments)
        except (OSError, ValueError) as error:  # no memory; a NUL byte, or "=" in a variable's name
            self._process = error

    def begin(self) -> int:
        """Creates the attempt's folder, starts the process and returns its pid. Blocks on disk access. Any thread may
        call it, once. Raises ``SpawnFailed`` with a message that a user can act on."""
        spec = self._spec
        if not spec.directory.startswith("/"):
            raise SpawnFailed(NOT_RUNNABLE, f"the attempt directory {spec.directory!r} is not an absolute path")
        self._make_folders()
        try:
            return self._begin()
        except SpawnFailed:
            self._make_logs()  # the logs must exist even without a process, and they may have caused the failure
            raise

    def _begin(self) -> int:
        spec, process = self._spec, self._process
        if isinstance(process, Exception):
            raise SpawnFailed(NOT_RUNNABLE, f"cannot run {spec.argv[0]!r}: {_explain(process)}")
        program = _find_program(spec)
        pipes: Sequence[int] = ()
        try:
            if self._masker is not None:
                pipes = self._masker.start(self._logs)
            return self._begin_tagged(process, program, pipes)
        except NotConfined as error:
            raise SpawnFailed(NOT_RUNNABLE, str(error)) from None
        except OSError as error:
            with _entered(spec):
                raise SpawnFailed(of_failed_start(error), f"cannot run {program!r}: {_why(error, program)}") from error
        finally:
            for pipe in pipes:
                os.close(pipe)

    def _begin_tagged(self, process: PreparedProcess | ConfinedProcess, program: str, pipes: Sequence[int]) -> int:
        if self._tag is None:  # a keeper, which takes far longer than this to start its engine
            tags.give(pid := process.begin(program, pipes), tags.FOREIGN)
            return pid
        self._tag.before_start()
        if isinstance(process, ConfinedProcess):
            return process.begin(program, pipes, self._tag.after_start)
        self._tag.after_start(pid := process.begin(program, pipes))
        return pid

    def _make_folders(self) -> None:
        try:
            for folder in self._folders:
                try:
                    os.mkdir(folder, 0o700)  # noqa: PTH102  (the hot path: Path objects cost more than the call)
                except FileExistsError:
                    if folder == self._spec.directory:  # made by the node, or for an earlier start of this attempt
                        self.stderr_start = stderr_size(folder)
                except FileNotFoundError:
                    Path(folder).mkdir(mode=0o700, parents=True, exist_ok=True)
        except (OSError, ValueError) as error:
            raise _no_logs(self._spec, error) from error

    def _make_logs(self) -> None:
        try:
            for log in self._logs:
                os.close(os.open(log, LOG_FLAGS, 0o666))
        except OSError as error:
            raise _no_logs(self._spec, error) from error


def _no_logs(spec: StartSpec, error: OSError | ValueError) -> SpawnFailed:
    return SpawnFailed(NOT_RUNNABLE, f"cannot make the log files in {spec.directory!r}: {_explain(error)}")


def _directory(spec: StartSpec) -> str:
    return spec.cwd or spec.directory


@contextlib.contextmanager
def _entered(spec: StartSpec) -> Iterator[None]:
    """Enters the job's working directory, or raises ``SpawnFailed``."""
    directory = _directory(spec)
    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(inside(directory))
        except (OSError, ValueError) as error:
            sentence = f"cannot enter the directory {directory!r}: {_explain(error)}"
            if isinstance(error, FileNotFoundError):
                if directory.startswith(f"{spec.directory}/"):
                    sentence += "; the folder that was uploaded with the job has no such directory"
                else:
                    sentence += "; `p2pctl submit --working-dir DIR` uploads a folder with the job"
            raise SpawnFailed(NOT_RUNNABLE, sentence) from error
        yield


def _find_program(spec: StartSpec) -> str:
    """Searches the job's PATH, not the runner's."""
    program = spec.argv[0]
    if "/" in program:
        return program
    path = spec.env.get("PATH", os.defpath)
    places = [f"{folder or '.'}/{program}" for folder in path.split(os.pathsep)]
    # Relative entries are resolved from the job's working directory.
    found = next(filter(_is_program, takewhile(lambda place: place.startswith("/"), places)), None)
    if found is not None:
        return found
    with _entered(spec):
        found = next(filter(_is_program, places), None) or next(filter(os.path.isfile, places), None)
        if found is not None:
            return found  # if it is not executable, the kernel reports that
        way = scripts.way_to_run(program)
    here = f"; to run the file of that name in the working directory, use: {way}" if way else ""
    raise SpawnFailed(NOT_FOUND, f"cannot run {program!r}: no such program in PATH={path!r}{here}")


def _is_program(place: str) -> bool:
    return os.access(place, os.X_OK) and not os.path.isdir(place)  # noqa: PTH112


def _why(error: OSError, program: str) -> str:
    if error.errno == errno.ENOENT and (why := scripts.why_not_there(program)):
        return why
    if error.errno == errno.EACCES and not os.access(program, os.X_OK) and (way := scripts.way_to_run(program)):
        return f"{error.strerror}, it is not executable; use chmod +x, or run it as: {way}"
    return _explain(error)


def _explain(error: OSError | ValueError) -> str:
    if isinstance(error, ValueError):
        return str(error)
    if error.errno == errno.ENOEXEC:
        return "not a program (a script needs a first line like #!/bin/sh)"
    if error.errno == errno.E2BIG:
        return "the arguments and the environment are too long together"
    return error.strerror or str(error)
