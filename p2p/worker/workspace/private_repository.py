"""Gives a job's copy of a project its own git repository, in the state of the user's. Blocks.

No git command in the copy changes the user's branches, index or stash. The repository reads the user's objects and
settings where they are, so the size of the history costs nothing, and no password in a remote's URL is copied.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

from p2p.transfer.durable import delete

_SHARED = ("refs", "packed-refs", "reftable", "shallow", "info")  # by all work trees of a repository
_OF_WORK_TREE = ("HEAD", "index", "sharedindex.*")
_FORMAT = re.compile(rb"(?im)^[ \t]*(?:objectformat|refstorage)[ \t]*=.*\n")


def create(project: Path, work: Path) -> None:
    """Does nothing unless only `project` has a repository. Raises OSError."""
    source = project / ".git"
    target = work / ".git"
    if not source.exists() or os.path.lexists(target):
        return
    own = _named_in(source) if source.is_file() else source
    shared = _named_in(own / "commondir") if (own / "commondir").is_file() else own
    try:
        (target / "objects/info").mkdir(parents=True)
        (target / "objects/info/alternates").write_bytes(os.fsencode(shared / "objects") + b"\n")
        (target / "config").write_bytes(_including(shared / "config"))
        _copy(shared, _SHARED, target)
        _copy(own, _OF_WORK_TREE, target)
    except OSError:
        delete(target)
        raise


def _named_in(file: Path) -> Path:
    return file.parent / os.fsdecode(file.read_bytes().removeprefix(b"gitdir: ").rstrip(b"\r\n"))


def _including(config: Path) -> bytes:
    """Git takes neither the repository's format nor ``core.worktree`` from an included file."""
    quoted = os.fsencode(config).replace(b"\\", b"\\\\").replace(b'"', b'\\"')
    extensions = b"".join(_FORMAT.findall(config.read_bytes()))
    core = b"[core]\nbare = false\nrepositoryformatversion = %d\n" % bool(extensions)
    return b'[include]\npath = "%b"\n%b[extensions]\n%b' % (quoted, core, extensions)


def _copy(source: Path, patterns: tuple[str, ...], target: Path) -> None:
    for pattern in patterns:
        for path in source.glob(pattern):
            if path.is_dir():
                (target / path.name).mkdir()
                _copy(path, ("*",), target / path.name)
            elif path.suffix != ".lock":
                shutil.copyfile(path, target / path.name)
