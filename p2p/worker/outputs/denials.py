"""Names the path that a failed job was denied, and the setting that would open it.

The kernel reports a denial only to the program, so the path is taken from the end of the job's output.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from p2p.job_folder.small_files import read_end
from p2p.system.reach import Reach, is_within, outside
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement.paths import KERNEL, SYSTEM
from p2p.worker.confinement.site import TMP, VAR_TMP

TAIL_BYTES, TAIL_LINES, MOST_PATHS, MOST_CHARACTERS = 16_384, 40, 50, 400
MOST_SECONDS = 2.0
_DENIED = re.compile(r"permission ?denied|EACCES|os error 13|errno:? 13|not readable|read-only file", re.IGNORECASE)
_MISSING = re.compile(r"no such file|not found|does not exist|nonexistent", re.IGNORECASE)
_PATHS = re.compile(r"""['"`‘]([^'"`’\0]+)['"`’](?!\w)|(?<![\w/:])([\w.~-]*/[^\s'"`:,;()\0]+)""")  # noqa: RUF001
_CROSSES = re.compile(r"cross-device link|EXDEV")
_LONG_SOCKET = re.compile(r"AF_UNIX path (too long|length)|too long for Unix domain socket")
_SETUID = re.compile(r'"no new privileges" flag|sudo: .*(owned by uid|setuid)')


def explain(job: LocalJob, error: str) -> str:
    """A message for the error of a confined attempt, or "". Blocks for at most `MOST_SECONDS`."""
    found: list[str] = []

    def look() -> None:
        texts = [error, *(read_end(job.folder / name, TAIL_BYTES) for name in ("stderr", "stdout"))]
        lines = [line for text in texts for line in reversed(text.splitlines()[-TAIL_LINES:])]
        with suppress(OSError, ValueError):
            found.append(next(_explanations(job, lines), ""))

    # A path may lead to a network file system that hangs, which must not hold up the results of other jobs.
    thread = threading.Thread(target=look, name="denials", daemon=True)
    thread.start()
    thread.join(MOST_SECONDS)
    return "".join(found)


def _explanations(job: LocalJob, lines: Sequence[str]) -> Iterator[str]:
    assert job.reach is not None and job.confinement is not None
    if any(map(_SETUID.search, lines)):
        yield "a confined job cannot use sudo or other setuid programs"
    if job.spec.image:
        return
    site = job.confinement.site
    if site.links_tmpdir and any(map(_CROSSES.search, lines)):
        places = "its folder, its home, /tmp and shared folders" if site.host.replaces_root else "its folder and /tmp"
        remedy = "use shutil.move, or create the file beside its destination ($TMPDIR counts as the job's folder)"
        yield f"on this node, a confined job cannot rename or link files between {places}; {remedy}"
    if site.links_tmpdir and any(map(_LONG_SOCKET.search, lines)):
        yield "$TMPDIR is a link to a longer path; create the socket there without resolving it, or in /dev/shm"
    reach, private = job.reach, site.private(())
    upload = f"to run it in a copy of your folder instead, {job.spec.spelling.use('pass', '--working-dir', '.')}"
    writable, cwd = (*reach.write, job.confinement.temporary), os.path.realpath(job.cwd)
    said = [(line, bool(_DENIED.search(line))) for line in lines if _DENIED.search(line) or _MISSING.search(line)]
    if said and not is_within(cwd, (*reach.read, *writable)):
        yield f"its directory {outside(str(job.cwd), cwd)}; {upload}"
    named = [("".join(found), is_denied) for line, is_denied in said for found in _PATHS.findall(line)]
    read_only = []  # these come last, because a message often starts with the path of its program
    for text, is_denied in named[:MOST_PATHS]:
        path = os.path.normpath(job.cwd / text[:MOST_CHARACTERS])
        real = os.path.realpath(path)
        exists = os.path.exists(real)  # noqa: PTH110 - Path raises EACCES
        if is_within(real, private):
            if not is_denied and exists:  # the job has its own such folder
                yield outside(path, real)
        elif exists and not is_denied and site.host.hides and _is_closed_link(reach, path, real):
            yield f"{path!r} passes through a folder that is closed to confined jobs; use {real!r}"
        elif is_within(real, writable) or not (is_denied or (site.host.hides and _is_hidden(reach, real))):
            continue
        elif is_within(real, KERNEL):
            yield f"{real!r} is closed to confined jobs"
        elif reach.allows(real):
            read_only.append((path, real))
        elif not exists and is_within(real, (TMP, VAR_TMP)):
            yield f"{path!r} cannot be written by a confined job on this node; use $TMPDIR"
        else:
            yield outside(path, real, writing=not exists)
    if any(is_denied for _, is_denied in said) and not is_within(cwd, writable):
        yield f"its directory {outside(str(job.cwd), cwd, writing=True)}; {upload}"
    for path, real in reversed(read_only):
        if site.is_shared(real):
            yield outside(path, real, writing=True)
        else:  # a job that could change it could become the node
            advice = f"to install packages, {job.spec.spelling.use('pass', '--environment', 'FILE')}"
            yield f"{path!r} is installed software, which a confined job cannot change; {advice}"


def _is_hidden(reach: Reach, real: str) -> bool:
    """Whether the job finds nothing at this path because its mounts hide the host's folder."""
    folder = Path(real).parent
    is_closed = not reach.allows(real) and not is_within(real, ("/proc", "/sys"))
    is_there = os.path.exists(real if folder == folder.parent else folder)  # noqa: PTH110 - Path raises EACCES
    return is_closed and is_there


def _is_closed_link(reach: Reach, path: str, real: str) -> bool:
    """Messages often start with the path of a program, which may pass through ``/bin``."""
    return reach.allows(real) and not reach.allows(path) and not is_within(path, SYSTEM)
