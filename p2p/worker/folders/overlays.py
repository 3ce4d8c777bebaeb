"""A job's private mounts: whether they suit the job and this host, and the command line that makes them.

An overlay shows the node's one copy of an input, and keeps the job's writes in the job's own directory. A `FolderView`
shows the job's folder at an earlier attempt's path. `overlay_launcher` mounts both in a namespace that only the job
sees.

Overlays need ``CAP_SYS_ADMIN``, or unprivileged user namespaces and Linux 5.11, and a data folder that is not itself on
overlayfs. Docker's default profile and the AppArmor rules of Ubuntu 24.04 forbid them to unprivileged processes.

A job can notice an overlay. The input's own path cannot be removed or renamed, and renames and hard links do not cross
it. Opening a file for writing copies the whole file. If the node is not root, the job is also in a user namespace:
setuid programs fail there, so ``/dev/nvidia-uvm`` must already exist, and ssh rejects configuration files because they
seem to belong to ``nobody``.

The upper layer is the input's own directory in the attempt's folder, so the node sees the job's writes at their usual
paths. It does not see the input's files there, and a deleted one appears as a character device.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from p2p.job_folder.folder_paths import FolderView
from p2p.system.job_user import JobUser
from p2p.transfer.durable import delete

LAUNCHER = Path(__file__).parents[1] / "overlay_launcher.py"
PROBE_SECONDS = 60.0
# Setuid programs fail in a user namespace, and daemons such as dockerd and sshd start processes outside the mounts.
_NEEDS_HOST = re.compile(r"(?:^|[\s;&|(/])(sudo|docker|podman|apptainer|singularity|ssh|mpirun|mpiexec)(?=\s|$)")
_SYMPTOMS = re.compile(r"\b(sudo|docker)\b|Bad owner or permissions|Device or resource busy|cross-device link")


class OverlayMount(NamedTuple):
    """The absolute paths of one overlay. `lower` and `target` are both directories, or both files."""

    lower: str  # the input in the store
    target: str  # where the job finds it
    scratch: str  # a directory for the kernel, on the file system of `target`
    beneath: str = ""  # a directory whose files are shown in addition to those of `lower`
    is_volatile: bool = False  # writes are never flushed; otherwise the job's exit flushes the whole file system


def command_line(
    mounts: Sequence[OverlayMount],
    cwd: str,
    command: Sequence[str],
    view: FolderView | None = None,
    *,
    runs_script: bool = False,
) -> list[str]:
    """The command that makes the mounts, enters `cwd`, which may be inside one, and executes `command`. With
    `runs_script`, that is ``python -I -S SCRIPT ...`` with the node's Python."""
    plan = {"mounts": mounts, "cwd": cwd} | (view._asdict() if view is not None else {})
    plan |= {"runs_script": True} if runs_script else {}
    return [sys.executable, "-I", "-S", str(LAUNCHER), json.dumps(plan), *command]


def probe(lower: Path, scratch: Path, *, is_volatile: bool = False) -> str:
    """Mounts the directory `lower` in `scratch` and writes to it. Returns why that fails, or "". Blocks.

    The unmount flushes the whole file system unless the mount `is_volatile`, so call this before writing a job's files.
    """
    (scratch / "target").mkdir(parents=True, exist_ok=True)
    mount = OverlayMount(str(lower), str(scratch / "target"), str(scratch), is_volatile=is_volatile)
    return _try(command_line([mount], "/", ()))


def can_mount(lower: Path, jobs: Path) -> bool:
    """Like `probe`, for a job whose folder in `jobs` need not exist. Blocks."""
    scratch = Path(tempfile.mkdtemp(prefix=".probe-", dir=jobs))
    try:
        return not probe(lower, scratch, is_volatile=True)
    finally:
        delete(scratch)


def probe_view(view: FolderView, user: JobUser | None) -> str:
    """Mounts a folder at its earlier paths, as the job's user. Returns why that fails, or "". Blocks."""
    ids = (
        {} if user is None else {"user": user.uid, "group": user.gid, "extra_groups": user.groups, "env": _libraries()}
    )
    return _try(command_line((), "/", (), view), **ids)


def _libraries() -> dict[str, str]:
    """The only variable of the node that its Python may need. The job's user can read those of its own processes."""
    return {name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ}


def _try(command: Sequence[str], **options: Any) -> str:
    try:
        done = subprocess.run(command, capture_output=True, check=False, timeout=PROBE_SECONDS, **options)
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"the test mount failed with {type(error).__name__}"
    if done.returncode == 0:
        return ""
    return done.stderr.decode(errors="replace").strip().rpartition("\n")[2] or f"exit code {done.returncode}"


def incompatible_program(command: Sequence[str]) -> str | None:
    """A program in the command that is known not to work with private mounts."""
    found = _NEEDS_HOST.search(" ".join(command))
    return found[1] if found else None


def may_have_caused(error: str) -> bool:
    """Whether a job's last lines look like a side effect of private mounts."""
    return _SYMPTOMS.search(error) is not None
