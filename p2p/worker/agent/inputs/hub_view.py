"""The Hugging Face folder of an attempt that has ``hf://`` inputs. Blocks; call it with the job's rights.

It is made of symbolic links to the inputs and to the job's usual cache, so the inputs are not copied again, and never
enter a cache that other jobs read. The library accepts a file in ``snapshots`` without a blob, online and offline.
"""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from p2p.filestore.remote_fetch import Revision
from p2p.runner.containers.hub_home import HUB, LOGIN, Cache, link_entries
from p2p.transfer.durable import delete
from p2p.transfer.tree import Tree

Placed = tuple[Revision, Tree, Path]  # an input, and where the job has it


def build(view: Path, base: Cache, inputs: Iterable[Placed]) -> None:
    delete(view)
    with suppress(OSError):  # the cache may be read-only
        (base.hub / ".locks").mkdir(parents=True, exist_ok=True)
    link_entries(base.hub, view / HUB)
    link_entries(base.home, view)
    link_entries(base.home, view, LOGIN)
    for (folder, name, commit, inside), tree, place in inputs:
        top = view / HUB / folder
        for file in (os.fsdecode(entry.path) for entry in tree.entries if entry.is_file):
            _link(top / "snapshots" / commit / inside / file, place / file, view)
        if (absent := top / ".no_exist").is_symlink():  # a stale note there would hide a file of the input
            absent.unlink()
        if name != commit:  # a link too, so that `keep` leaves it alone
            (ref := view / f".ref-{secrets.token_hex(8)}").write_text(commit, encoding="ascii")
            _link(top / "refs" / name, ref, view)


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


def keep(view: Path, base: Cache) -> None:
    """Moves what a finished job has downloaded to `base`. Replaces nothing there, and takes no login."""
    # The library calls a repository without snapshots corrupt.
    tops = [(top, base.hub) for top in view.glob(f"{HUB}/*--*") if any(_written(top / "snapshots", top))]
    for top, parent in (*tops, *((top, base.home) for top in view.glob("*") if top.name != HUB)):
        for source in _written(top, top):
            if not os.path.lexists(target := parent / source.relative_to(top.parent)):
                target.parent.mkdir(parents=True, exist_ok=True)
                draft = target.with_name(f"{secrets.token_hex(8)}.incomplete")  # it may be copied to another disk
                try:
                    Path(shutil.move(source, draft)).rename(target)
                finally:
                    draft.unlink(missing_ok=True)


def _written(folder: Path, top: Path) -> Iterator[Path]:
    """The files in `folder`, and the links that stay inside `top`. Sorted, so blobs come before the links to them."""
    for path in sorted(folder.iterdir()) if folder.is_dir() and folder == folder.resolve() else ():
        if path.is_symlink():
            yield from [path] * Path(os.path.normpath(folder / path.readlink())).is_relative_to(top)
        elif path.is_dir():
            yield from _written(path, top)
        elif path.is_file() and path.suffix not in (".incomplete", ".lock"):
            yield path
