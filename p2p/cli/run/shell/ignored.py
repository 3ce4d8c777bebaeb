"""Finds the ignored files that a project's code names, and for which the user has made no choice. Blocks, for a
bounded time.

A program builds its paths from parts, so a mention may match anywhere in a path: ``"raw"`` names ``data/raw/a.csv``.
The contents of an ignored folder count only if the mention includes that folder, or starts with ``**``.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

from coordination.jobs.values.output_paths import contains
from coordination.wording import size_of
from p2p.cli.run.shell.question import Item
from p2p.merge.local_project import LocalProject
from p2p.transfer.sending import credentials, not_sent
from p2p.transfer.sending.choose import Chosen, folders_above
from p2p.transfer.sending.omitted import MAX_LISTED, Omitted, as_line, covers
from p2p.transfer.sending.own_rules import OwnRules

MAX_ENTRIES = 2_000  # of one ignored folder, apart from the files of earlier runs
MAX_PATTERNS = 5_000  # mentions that start with a wildcard
_ANYWHERE = "**/"
_EDGES = re.compile(r"^(?:(?:\.\.?|\*)?/)+|(?:/(?:\*+|\.))+$")
_FOLDERS = re.compile(r"/(?:\*+/)+")


class _Contents(NamedTuple):
    """The user's own unsent `files` of one pattern, and its `empty` folders. It `has_results` of earlier runs."""

    files: list[str]
    empty: list[str]
    has_results: bool
    is_complete: bool


class IgnoredPaths:
    """`results` are the files of earlier runs. The job does not need what is in the `skipped` paths."""

    def __init__(self, top: Path, chosen: Chosen, results: Collection[str], skipped: Collection[str]) -> None:
        self._top, self._chosen, self._results, self._skipped = top, chosen, results, skipped
        self._rules = OwnRules(top)
        self._contents: dict[str, _Contents] = {}
        self._omitted = [omitted for omitted in not_sent.unintended(chosen) if not self._is_skipped(omitted.pattern)]

    def named_by(self, paths: Collection[str]) -> list[Item]:
        names = _Names(paths if self._omitted else ())
        return [item for omitted in self._omitted if self._is_named(omitted, names) for item in self._items(omitted)]

    def add_folders(self, paths: Collection[str], outputs: Iterable[str]) -> None:
        """Adds the ignored folders into which a program expects to write: the empty ones, those among its `outputs`,
        and those in which it names only files that do not exist."""
        chosen = self._chosen
        folders = [omitted for omitted in self._omitted if omitted.pattern.endswith("/")]
        parents = folders_above(_EDGES.sub("", path) for path in paths if "/" in path) if folders else set()
        added = list(filter(self._is_ignored_folder, outputs))
        for omitted in folders:
            folder = omitted.pattern[:-1]
            contents = self._contents_of(omitted)
            added += contents.empty
            if contents.files and folder in parents:
                added += [folder, *(path for path in folders_above(contents.files) & parents if contains(folder, path))]
            elif contents.empty and contents.is_complete and not (contents.files or contents.has_results):
                chosen.omitted.remove(omitted)
        _add_empty_folders(chosen, added)

    def _is_ignored_folder(self, path: str) -> bool:
        is_ignored = any(covers(omitted.pattern, path) for omitted in not_sent.unintended(self._chosen))
        return is_ignored and path not in self._results and LocalProject(self._top).is_folder(path)

    def _is_named(self, omitted: Omitted, names: _Names) -> bool:
        is_sampled = omitted.total > len(omitted.paths)
        words = names.starting_in(omitted.paths)
        if not (words or is_sampled) or not (contents := self._contents_of(omitted)).files:
            return False
        folder = omitted.pattern if omitted.pattern.endswith("/") else ""
        files = contents.files
        if not any(word.endswith(".log") for word in words):  # few programs read the logs in a folder that they name
            files = [path for path in files if not path.endswith(".log")]
        is_anchored = any(not word.startswith(_ANYWHERE) for word in words)
        if files and not contents.is_complete and (is_anchored or names.has_ending(omitted.pattern)):
            return True  # the mention may be of a file that was not listed
        for word in words:
            last_start = len(folder.rstrip("/")) - 1 if folder and not word.startswith(_ANYWHERE) else None
            matches = filter(None, map(_regex(word).search, files))
            if any(last_start is None or match.start() <= last_start for match in matches):
                return True
        return False

    def _items(self, omitted: Omitted) -> Iterator[Item]:
        """A line that matches a credential directly would upload it."""
        pattern, contents = omitted.pattern, self._contents_of(omitted)
        sizes = self._sizes(contents.files)
        secret = set(map(os.fsdecode, credentials.find(self._top, sizes, None)))
        files = [path for path in contents.files if path not in secret]
        if secret and not pattern.endswith("/"):
            for path in files:
                yield Item(_described(path, [path], sizes[os.fsencode(path)]), [_line(path)], [_line(path)[1:]], [path])
        elif files:
            is_part = contents.has_results and contents.is_complete and len(files) <= MAX_LISTED
            name = ", ".join(files) if is_part else pattern
            text = _described(name, files, sum(sizes.values()), contents.is_complete)
            leave = [_line(path)[1:] for path in files] if is_part else self._lines_to_leave(pattern, contents)
            yield Item(text, [_line(pattern)], leave, files[:MAX_LISTED])

    def _lines_to_leave(self, pattern: str, contents: _Contents) -> list[str]:
        """A wildcard may also match tracked files, which must still be uploaded."""
        sent = self._chosen.sizes.items() if "*" in pattern else ()
        sizes = {path: size for path, size in sent if covers(pattern, os.fsdecode(path))}
        if contents.is_complete and len(contents.files) <= len(sizes):
            return [_line(path)[1:] for path in contents.files]
        kept = sorted(sizes.keys() - credentials.find(self._top, sizes, None))
        return [_line(pattern)[1:], *(_line(os.fsdecode(path)) for path in kept)]

    def _sizes(self, paths: Iterable[str]) -> dict[bytes, int]:
        sizes = dict.fromkeys(map(os.fsencode, paths), 0)
        for path in sizes:
            with suppress(OSError):
                sizes[path] = os.lstat(os.fsencode(self._top) + b"/" + path).st_size
        return sizes

    def _contents_of(self, omitted: Omitted) -> _Contents:
        if omitted.pattern not in self._contents:
            self._contents[omitted.pattern] = self._list(omitted)
        return self._contents[omitted.pattern]

    def _list(self, omitted: Omitted) -> _Contents:
        files, empty, has_results, left = list[str](), list[str](), False, MAX_ENTRIES
        waiting = deque(omitted.paths)
        while waiting and left > 0:
            path = waiting.popleft()
            if path in self._results:
                has_results = True
            elif os.fsencode(path) in self._chosen.sizes or self._is_skipped(path):
                continue
            elif not path.endswith("/"):
                files.append(path)
                left -= 1
            elif (names := self._names_in(path)) is not None:
                waiting += (path + name for name in names)
                empty += [path[:-1]] * (not names and path[:-1] not in self._results)
                left -= not names
        return _Contents(sorted(files), empty, has_results, not waiting and omitted.total == len(omitted.paths))

    def _names_in(self, folder: str) -> list[str] | None:
        """Those of folders end with a slash. None for an environment, a cache or an unreadable folder."""
        with suppress(OSError), os.scandir(self._top / folder) as entries:
            limit = range(MAX_ENTRIES + len(self._results) + 1)
            names = [
                entry.name + "/" * entry.is_dir(follow_symlinks=False) for _, entry in zip(limit, entries, strict=False)
            ]
            return names if not_sent.NOT_DATA.isdisjoint(name.rstrip("/") for name in names) else None
        return None

    def _is_skipped(self, path: str) -> bool:
        is_folder, path = path.endswith("/"), path.removesuffix("/")
        if not_sent.is_of_a_tool(path.rpartition("/")[2]) or any(contains(skipped, path) for skipped in self._skipped):
            return True
        return self._rules.leave_out(path, is_folder=is_folder)


def _add_empty_folders(chosen: Chosen, folders: Collection[str]) -> None:
    """The upload lists a folder only while nothing in it is listed."""
    if folders:
        filled = folders_above([*map(os.fsdecode, chosen.sizes), *folders])
        chosen.sizes.update((os.fsencode(folder), 0) for folder in folders if folder not in filled)
        chosen.drop_folders_above(folders)


class _Names:
    """The mentioned paths, by their first component."""

    def __init__(self, paths: Iterable[str]) -> None:
        self._by_head: defaultdict[str, list[str]] = defaultdict(list)
        self._words = {_EDGES.sub("", path) if "/" in path else path for path in paths} - {"", ".", "..", "*", "**"}
        for word in self._words:
            self._by_head[word.partition("/")[0]].append(word)
        heads = sorted(head for head in self._by_head if "*" in head and len(head.strip("*")) != 1)[:MAX_PATTERNS]
        self._wild = {head: max(head.split("*"), key=len) for head in heads}

    def starting_in(self, paths: Iterable[str]) -> list[str]:
        """Those whose first component matches one of these paths."""
        parts = {part for path in paths for part in path.split("/")}
        text = "/".join(parts)
        heads = [head for head, piece in self._wild.items() if piece in text and _regex(head).search(text)]
        return [word for head in (*(parts & self._by_head.keys()), *heads) for word in self._by_head[head]]

    def has_ending(self, pattern: str) -> bool:
        ending = pattern.rpartition("*")[2]
        return "*." in pattern and any(word.endswith(ending) for word in self._words)


@cache
def _regex(word: str) -> re.Pattern[str]:
    """A path with a slash may lack its extension, which the program then adds."""
    pieces = _FOLDERS.split(word.removeprefix(_ANYWHERE))
    body = "/(?:.*/)?".join("[^/]*".join(map(re.escape, re.split(r"\*+", piece))) for piece in pieces)
    return re.compile(f"(?<![^/]){body}(?![^/{'.' * ('/' in word and '.' not in word)}])")


def _line(pattern: str) -> str:
    return "".join(character if character.isprintable() else "?" for character in as_line(pattern))


def _described(name: str, files: Iterable[str], size: int, is_complete: bool = True) -> str:
    caution = ", may hold credentials" * any(credentials.is_dotenv(os.fsencode(path)) for path in files)
    shown = name if name.isprintable() else ascii(name)
    return f"{shown} (ignored, {'over ' * (not is_complete)}{size_of(size)}{caution})"
