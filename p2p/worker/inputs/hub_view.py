"""The Hugging Face cache of an attempt that has ``hf://`` inputs. Blocks; call it with the job's rights.

It is made of symbolic links to the inputs and to the job's usual cache, so the inputs are not copied again, and never
enter a cache that other jobs read. The library accepts a file in ``snapshots`` without a blob, online and offline.
The job's own downloads move to its usual cache afterwards.

No other job gets HF_HUB_CACHE, because it would override a cache that the program chooses. A container therefore
reaches its user's cache through a link in the usual place.
"""

from __future__ import annotations

import os
import secrets
from contextlib import suppress
from pathlib import Path

from p2p.filestore.remote_fetch import Revision
from p2p.job_folder import job_moves
from p2p.runner.containers.hub_home import link_entries
from p2p.transfer.durable import delete
from p2p.transfer.tree import Tree

Placed = tuple[Revision, Tree, Path]  # an input, and where the job has it


def build(view: Path, base: Path, inputs: list[Placed]) -> None:
    delete(view.parent)  # which has the view's refs
    with suppress(OSError):  # the cache may be read-only
        (base / ".locks").mkdir(parents=True, exist_ok=True)
    link_entries(base, view)
    for (folder, name, commit, inside), tree, place in inputs:
        for file in (os.fsdecode(entry.path) for entry in tree.entries if entry.is_file):
            _link(view / folder / "snapshots" / commit / inside / file, place / file, view)
        if (absent := view / folder / ".no_exist").is_symlink():  # a stale note there would hide a file of the input
            absent.unlink()
        if name != commit:  # a link, so that `keep` leaves it alone, and private, because the library rewrites it
            ref = view.parent / secrets.token_hex(8)
            ref.write_text(_without_loss(view / folder, name, commit) if inside else commit, encoding="ascii")
            _link(view / folder / "refs" / name, ref, view)


def _without_loss(top: Path, name: str, commit: str) -> str:
    """The commit for a ref if an input has only some files. It stays the cached one if that has others."""
    with suppress(OSError, ValueError):
        old, new = (
            top / "snapshots" / revision for revision in ((top / "refs" / name).read_text(encoding="ascii"), commit)
        )
        if old.parent == new.parent and any(not (new / path.relative_to(old)).exists() for path in old.rglob("*")):
            return old.name
    return commit


def _link(path: Path, target: Path, view: Path) -> None:
    """A link above `path` first becomes a directory of links, so that nothing is written through it."""
    for folder in (view / above for above in reversed(path.relative_to(view).parents)):
        if folder.is_symlink():
            source = folder.readlink()
            folder.unlink()
            link_entries(source, folder)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.symlink_to(os.path.relpath(target, path.parent))


def keep(view: Path, base: Path) -> None:
    """Moves what a finished job has downloaded to `base`. Replaces nothing there."""
    for top in (top for top in view.glob("*--*") if top == top.resolve()):
        own = sorted(path for path in top.rglob("*") if _is_own(path, top))  # blobs come before the links to them
        has_snapshot = any(path.is_relative_to(top / "snapshots") for path in own)  # or the library calls it corrupt
        for source in own if has_snapshot else ():
            if not os.path.lexists(target := base / source.relative_to(view)):
                target.parent.mkdir(parents=True, exist_ok=True)
                draft = target.with_name(f"{secrets.token_hex(8)}.incomplete")  # it may be copied to another disk
                try:
                    job_moves.move(source, draft)
                    draft.rename(target)
                finally:
                    draft.unlink(missing_ok=True)


def _is_own(path: Path, top: Path) -> bool:
    if path.is_symlink():
        return Path(os.path.normpath(path.parent / path.readlink())).is_relative_to(top)
    return path.is_file() and path.suffix not in (".incomplete", ".lock")
