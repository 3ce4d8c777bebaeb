"""The `git` field of a job: the commit and branch of the checkout that it was submitted from. Remotes are not read,
because their URLs may contain credentials. Blocks."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Any

from p2p.transfer.sending import git

STATUS_SECONDS = 2.0  # `git status` reads the metadata of every tracked file, which is slow on some file systems
MAX_BRANCH_CHARS = 255
_STATUS = (
    "--no-optional-locks", "status", "--porcelain=v2", "-z", "--branch", "--no-ahead-behind", "--no-renames",
    "--untracked-files=no", "--ignore-submodules=untracked",
)  # fmt: skip


def state_of(folder: Path) -> dict[str, Any] | None:
    """``{"commit", "branch", "dirty"}`` without the values that do not exist or are unknown. As for ``git describe``,
    only changes to tracked files make a checkout dirty. None outside a checkout, or if git fails."""
    if git.checkout_of(folder) is None:
        return None
    try:
        lines = git.output(folder, _STATUS, seconds=STATUS_SECONDS).split("\0")[:-1]
    except git.GitTooSlow:
        with suppress(git.GitFails):
            names = git.output(folder, ["rev-parse", "HEAD", "--abbrev-ref", "HEAD"], seconds=STATUS_SECONDS)
            return _named(*names.split("\n")[:2])
        return None
    except git.GitFails:
        return None
    headers = dict(line[2:].partition(" ")[::2] for line in lines if line.startswith("# "))
    dirty = any(not line.startswith("# ") for line in lines)
    return {**_named(headers["branch.oid"], headers["branch.head"]), "dirty": dirty}


def _named(commit: str, branch: str) -> dict[str, Any]:
    found = {} if commit == "(initial)" else {"commit": commit}
    if branch not in ("(detached)", "HEAD"):
        found["branch"] = os.fsencode(branch).decode(errors="replace")[:MAX_BRANCH_CHARS]
    return found


def add_to(jobs: list[dict[str, Any]]) -> None:
    """Sets `git` in the jobs that start in a folder which this machine has too. Runs git once for each checkout. An
    uploaded folder gets the field from `p2p.transfer.sending.working_dir`."""
    checkouts: dict[str, Path | None] = {}
    states: dict[Path, dict[str, Any] | None] = {}
    for job in jobs:
        cwd = job.get("cwd")
        if not cwd or "git" in job or job.get("working_dir"):
            continue
        if cwd not in checkouts:
            is_here = os.path.isabs(cwd) and os.path.isdir(cwd)  # noqa: PTH112, PTH117 - these accept any text
            checkouts[cwd] = git.checkout_of(Path(cwd)) if is_here else None
        if (checkout := checkouts[cwd]) is not None:
            if checkout not in states:
                states[checkout] = state_of(Path(cwd))
            if states[checkout]:
                job["git"] = states[checkout]
