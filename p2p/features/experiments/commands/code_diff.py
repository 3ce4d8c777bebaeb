"""The differences between two uploaded folders. Only changed text files are downloaded."""

from __future__ import annotations

import difflib
import os
import stat
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple
from urllib.parse import quote

from coordination.http.link import Address, Link
from coordination.wording import size_of
from p2p.transfer.download import fetch_tree
from p2p.transfer.sending.scm_version import GENERATED
from p2p.transfer.tree import Entry

MAX_FILE_BYTES = 256 << 10  # a larger file is only named, because difflib takes quadratic time
MAX_COMPARED = 200  # files whose lines are compared; further files are only named


class FileChange(NamedTuple):
    """`change` is added, removed or changed. `note` describes a change that `lines`, a unified diff, does not show."""

    path: str
    change: str
    note: str
    lines: list[str]


def compare(address: Address, old_root: str, new_root: str) -> Iterator[FileChange]:
    """Raises Unavailable, LinkBroken and LinkRefused."""
    old, new = (
        {entry.path: entry for entry in fetch_tree(root, [address]).entries if not stat.S_ISDIR(entry.mode)}
        for root in (old_root, new_root)
    )
    compared = 0
    with closing(Link(address)) as link:
        for path in sorted(path for path in old.keys() | new.keys() if old.get(path) != new.get(path)):
            before, after, name = old.get(path), new.get(path), os.fsdecode(path)
            change = "added" if before is None else "removed" if after is None else "changed"
            is_generated = path.rpartition(b"/")[2] in GENERATED
            note, lines = "version information" if is_generated else _without_content(before, after), list[str]()
            if not note and (compared := compared + 1) > MAX_COMPARED:
                note = f"only the first {MAX_COMPARED} files are compared"
            elif not note:
                texts = _text(link, old_root, before), _text(link, new_root, after)
                if texts[0] is None or texts[1] is None:
                    note = f"binary, {_sizes(before, after)}"
                else:
                    lines = unified(texts[0], texts[1], f"a/{name}", f"b/{name}")
                    note = _mode(before, after)
            yield FileChange(name, change, note, lines)


def unified(old: str, new: str, old_name: str, new_name: str) -> list[str]:
    """A unified diff, without line ends."""
    found = difflib.unified_diff(_lines(old), _lines(new), old_name, new_name)
    marked = (line if line.endswith("\n") else f"{line}\n\\ No newline at end of file\n" for line in found)
    return "".join(marked).split("\n")[:-1]


def _lines(text: str) -> list[str]:
    *whole, rest = text.split("\n")  # `splitlines` would also split at a form feed
    return [f"{line}\n" for line in whole] + ([rest] if rest else [])


def _without_content(before: Entry | None, after: Entry | None) -> str:
    """A description of the change, if the content is not to be compared."""
    both = [entry for entry in (before, after) if entry is not None]
    if any(entry.is_link for entry in both):
        return " -> ".join(f"link to {os.fsdecode(entry.content)}" if entry.is_link else "file" for entry in both)
    if before is None or after is None:
        return _sizes(before, after)
    if before.content == after.content:
        return _mode(before, after)
    return (
        f"too large to compare, {_sizes(before, after)}" if any(entry.size > MAX_FILE_BYTES for entry in both) else ""
    )


def _mode(before: Entry | None, after: Entry | None) -> str:
    if before is None or after is None or before.mode == after.mode:
        return ""
    return f"mode {stat.S_IMODE(before.mode):o} -> {stat.S_IMODE(after.mode):o}"


def _sizes(*entries: Entry | None) -> str:
    return " -> ".join(size_of(entry.size) for entry in entries if entry is not None)


def _text(link: Link, root: str, entry: Entry | None) -> str | None:
    """The file's content, or None if it is binary."""
    if entry is None or not entry.size:
        return ""
    with link.get(f"/trees/{root}/files/{quote(entry.path)}") as response:
        raw = response.read()
    return None if b"\0" in raw else raw.decode(errors="backslashreplace")
