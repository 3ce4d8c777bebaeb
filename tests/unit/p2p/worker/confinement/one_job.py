"""Runs a command as the job of a node that belongs to an ordinary Unix user, in a network with only a loopback.

The job gets its policy from `ConfinementSite`, and a real runner starts it. `output_of` needs root.
"""

from __future__ import annotations

import asyncio
import json
import os
import pwd
import shlex
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.support.repository import ROOT
from tests.unit.p2p.worker.confinement.conftest import Worker
from tests.unit.p2p.worker.confinement.test_launches import run_job

USER = "nobody"


class Kernel(NamedTuple):
    abi: int  # of Landlock, at most; 0 for a job that is not confined
    has_mounts: bool = True


def output_of(command: Sequence[str], kernel: Kernel, *, files: Sequence[Path] = (), seconds: float) -> str:
    """The job starts in a folder with copies of the `files`. No process outlives this call."""
    user = pwd.getpwnam(USER)
    with tempfile.TemporaryDirectory(prefix="p2p-test-", dir="/var/tmp") as top:
        os.chown(top, user.pw_uid, user.pw_gid)
        order = json.dumps([top, kernel, command, [*map(str, files)]])
        as_user = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
        steps = [
            "ip link set lo up",
            *_open_software(top),
            shlex.join([*as_user, sys.executable, "-m", __name__, order]),
        ]
        done = subprocess.run(
            ["unshare", "--net", "--mount-proc", "--pid", "--kill-child", "bash", "-ec", "; ".join([*steps, "exit"])],
            cwd=ROOT,
            env={"PATH": "/usr/bin:/bin:/usr/sbin:/sbin", "HOME": f"{top}/home", "LANG": "C.UTF-8"},
            capture_output=True,
            text=True,
            timeout=seconds,
        )
    assert done.returncode == 0, done.stderr
    return done.stdout


def _open_software(top: str) -> Iterator[str]:
    """Commands that let the user reach a checkout or a Python in a folder such as /root, in this mount namespace."""
    needed = dict.fromkeys(Path(folder).resolve() for folder in (ROOT, sys.prefix, sys.base_prefix))
    closed = {path: [parent for parent in path.parents if not parent.stat().st_mode & stat.S_IXOTH] for path in needed}
    held = {path: f"{top}/held-{number}" for number, path in enumerate(needed) if closed[path]}
    for path, place in held.items():
        yield shlex.join(["mount", "--mkdir", "--rbind", str(path), place])
    for folder in {closed[path][-1] for path in held}:
        yield shlex.join(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", str(folder)])
    for path, place in held.items():
        yield shlex.join(["mount", "--mkdir", "--move", place, str(path)])


def _run(top: Path, kernel: Kernel, command: Sequence[str], files: Sequence[str]) -> str:
    Path.home().mkdir()
    worker = Worker(top, abi=kernel.abi)
    if kernel.abi:
        assert worker.site.host.has_mounts or not kernel.has_mounts, "this machine gives its users no namespaces"
        worker.site.host = worker.site.host._replace(has_mounts=kernel.has_mounts)
        worker.site.refresh()
    job = worker.job(confined=bool(kernel.abi), command=command, cwd=f"{worker.allocations.folder}/job.1/work")
    job.work.mkdir(parents=True)
    for file in files:
        shutil.copy(file, job.work)
    try:
        return asyncio.run(run_job(worker, job))
    except AssertionError as error:
        error.add_note((job.folder / "stderr").read_text(errors="replace")[-3_000:])
        raise
    finally:
        shutil.rmtree(worker.site.of_user("ann").temporary, ignore_errors=True)


if __name__ == "__main__":
    _top, _kernel, *_rest = json.loads(sys.argv[1])
    sys.stdout.write(_run(Path(_top), Kernel(*_kernel), *_rest))
