"""Puts the result of a build into a job's directory, and adapts it to that path and to this host's Python. Blocks."""

from __future__ import annotations

import os
import re
import threading
import time
from pathlib import Path

from p2p.features.environments.host import Python
from p2p.features.environments.result import Result
from p2p.filestore.store import Store
from p2p.transfer.durable import delete
from p2p.transfer.tree import Entry
from p2p.worker.agent.inputs.input_paths import make_parents, remove_conflicts

_INTERPRETER = re.compile(rb".*/bin/python[0-9.]*")
_HOME = re.compile(rb"^home = .*", re.MULTILINE)


def private_files(store: Store, result: Result, work: Path, python: Python | None, stop: threading.Event) -> None:
    """Writes everything but `result.shared`. `python` replaces the interpreter of the virtual environments.

    All files get one time that is later than that of the sources, so that make considers them up to date."""
    manifest, now = result.manifest, time.time()
    for path in manifest.deleted:
        delete(_place(work, path))
    remove_conflicts(result.private, work)
    relocated = set(manifest.relocated)
    for entry in (*result.private.entries, *result.relocated):
        if stop.is_set():
            return
        target = _place(work, entry.path)
        if entry.is_file:
            delete(target)
            store.copy_object(entry, target)
            if entry.path in relocated:
                _relocate(target, entry, manifest.built_in, os.fsencode(work), python)
            os.utime(target, (now, now))
        elif entry.is_link:
            target.symlink_to(os.fsdecode(entry.content))
        else:
            target.mkdir(entry.mode & 0o777, exist_ok=True)
    for path, to in manifest.links.items():
        delete(link := _place(work, path))
        link.symlink_to(python.path if python is not None and _INTERPRETER.fullmatch(path) else os.fsdecode(to))


def _place(work: Path, path: bytes) -> Path:
    return make_parents(work, os.fsdecode(path))


def _relocate(file: Path, entry: Entry, old: bytes, new: bytes, python: Python | None) -> None:
    """In a binary file the new path is padded with slashes, so that no offset changes."""
    content = file.read_bytes()
    if b"\0" in content:
        parent, _, name = new.rpartition(b"/")
        new = parent + name.rjust(len(old) - len(parent), b"/")
        assert len(new) == len(old), "a result is accepted only if its path is long enough"
    content = content.replace(old, new)
    if python is not None and file.name == "pyvenv.cfg":
        home = b"home = " + os.fsencode(Path(python.path).parent)
        content = _HOME.sub(lambda _: home, content)
    file.chmod(0o600)
    file.write_bytes(content)
    file.chmod(entry.mode & 0o777)
