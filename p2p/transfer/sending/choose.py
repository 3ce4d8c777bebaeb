"""Chooses which files of a folder are uploaded with a job.

- In a git checkout, including nested ones: tracked files, and untracked ones that are not ignored.
- Elsewhere: everything that ``.gitignore`` files do not exclude.
- ``.p2pignore`` files take precedence. They exclude more, or include with ``!``, even from an ignored folder.
- Version control data, Python environments, caches and a node's data folder are never chosen. ``!/.git/`` adds the
  project's `p2p.transfer.sending.repository`.
- `p2p.transfer.sending.working_dir` then removes credentials from this choice.
- A folder that is not ignored is created even if none of its files are sent, because programs expect to write into it.

Whoever packs an archive has chosen its files already. Its caches are therefore uploaded, and its ``.gitignore`` files
exclude only ``.env`` files, which are probably credentials if git must not see them.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from typing import NamedTuple

from p2p.transfer import ignore_files
from p2p.transfer.holes import data_bytes_at
from p2p.transfer.ignore_files import IgnoreFile, IgnoreLevel
from p2p.transfer.sending import credentials, git
from p2p.transfer.sending.omitted import CREDENTIAL, ENVIRONMENT, UNKNOWN, Collector, Ignored, Omitted
from p2p.transfer.tree import MAX_ENTRIES, BadTree, shown

OWN, GITS = ".p2pignore", ".gitignore"
VERSION_CONTROL = frozenset({".git", ".hg", ".svn", ".jj", ".bzr"})
NOT_FROM_ARCHIVES = VERSION_CONTROL | {".venv"}
NEVER_SENT = NOT_FROM_ARCHIVES | frozenset({
    "__pycache__", ".mypy_cache", ".ruff_cache", ".pytest_cache", ".tox", ".nox", ".ipynb_checkpoints", ".DS_Store",
    ".coordination.log.written", ".work_queue.log.written",  # a node rewrites these with every line of its logs
})  # fmt: skip
OF_ENVIRONMENT = frozenset({"pyvenv.cfg", "conda-meta"})  # a Python or conda environment has one of these
MARKS = OF_ENVIRONMENT | {"CACHEDIR.TAG"}  # or a cache (bford.info/cachedir)
OF_A_NODE = frozenset({"node.lock", "raft.db"})  # a data folder has both
# Limits for the folders in which git lists no file. A dataset that is ignored by its extension can have millions.
MAX_UNLISTED_FOLDERS, MAX_UNLISTED_ENTRIES, MAX_ASKED = 1_000, 50_000, 10_000


@dataclass
class Chosen:
    """The paths to upload with their sizes, and the messages for the user.

    `files` counts regular files, `times` has their modification times in nanoseconds, and `links` lists symlinks.
    `warnings` are the `notes` about doubtful ignore lines.
    `included` are the files that a ``!`` line of ``.p2pignore`` matches directly, and not through their folder.
    The others are `included_by_folder`. `never_sent` are the caches and the version control data.
    """

    sizes: dict[bytes, int] = field(default_factory=dict)
    files: int = 0
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    omitted: list[Omitted] = field(default_factory=list)
    never_sent: list[str] = field(default_factory=list)
    links: list[str] = field(default_factory=list)
    included: set[bytes] = field(default_factory=set)
    included_by_folder: set[bytes] = field(default_factory=set)
    times: dict[bytes, int] = field(default_factory=dict)
    has_repository: bool = False

    @property
    def size(self) -> int:
        return sum(self.sizes.values())

    def drop_folders_above(self, paths: Iterable[str]) -> None:
        """Call it after adding these paths, because `sizes` lists a folder only while it is empty."""
        for folder in folders_above(paths):
            self.sizes.pop(os.fsencode(folder), None)


class _Listing(NamedTuple):
    """Git's file list for a repository. `length` is the length of the repository's path prefix."""

    length: int
    paths: frozenset[str]
    folders: frozenset[str]

    def takes(self, path: str, name: str, *, is_folder: bool) -> bool:
        path = path[self.length :]
        return path in self.paths or (is_folder and path in self.folders)


class _Rules(NamedTuple):
    """``.gitignore`` rules for use without git. `before` is the path from the checkout to the chosen folder."""

    before: str = ""
    level: IgnoreLevel | None = None

    def takes(self, path: str, name: str, *, is_folder: bool) -> bool:
        return self.level is None or not self.level.says(self.before + path, name, is_folder=is_folder)


NOTHING = _Listing(0, frozenset(), frozenset())


class _Folder(NamedTuple):
    """A folder to scan, whose `path` is empty or ends with a slash. `own` is the verdict of ``.p2pignore``.

    A folder that `is_ignored` is searched only for paths that ``.p2pignore`` includes.
    """

    path: str
    judge: _Listing | _Rules
    own: bool | None = None
    level: IgnoreLevel | None = None
    is_ignored: bool = False

    @property
    def may_include(self) -> bool:
        return self.level is not None and self.level.may_include_from(self.path)


def choose(folder: Path, *, is_archived: bool = False) -> Chosen:
    """Raises BadTree if the folder or an ignore file is unreadable, or if there are too many files."""
    return _Choice(folder, is_archived).made()


def folders_above(paths: Iterable[str]) -> set[str]:
    folders: set[str] = set()
    for path in paths:
        above = path.rpartition("/")[0]
        while above and above not in folders:
            folders.add(above)
            above = above.rpartition("/")[0]
    return folders


class _Choice:
    def __init__(self, folder: Path, is_archived: bool) -> None:
        self._top, self._is_archived = folder, is_archived
        self._never_sent, self._marks = (NOT_FROM_ARCHIVES, OF_ENVIRONMENT) if is_archived else (NEVER_SENT, MARKS)
        self._chosen = Chosen()
        self._own: list[tuple[str, IgnoreFile]] = []
        self._kept: list[str] = []  # folders that are not ignored, each before those in it
        self._ignored = Collector()
        self._unlisted: list[tuple[_Folder, str]] = []  # with their repository, in which git checks them
        self._entries = 0  # seen so far

    def made(self) -> Chosen:
        self._walk(_Folder("", self._first_judge()))
        self._walk_unlisted()
        self._keep_empty_folders()
        self._chosen.omitted = self._ignored.summary(lambda asked: [rule or UNKNOWN for rule in self._rules_of(asked)])
        for path, file in self._own:
            self._note(
                *(
                    f"{path}: {line} includes nothing: the path does not exist, or is never uploaded"
                    for line in file.unmatched
                )
            )
        return self._chosen

    def _walk(self, *folders: _Folder) -> None:
        waiting = list(folders)
        while waiting:
            waiting += self._look_into(waiting.pop())

    def _walk_unlisted(self) -> None:
        """Git lists no folders, so one without listed files is either ignored or has nothing to send. Git is asked once
        per level of depth."""
        folders, max_entries = 0, self._entries + MAX_UNLISTED_ENTRIES
        skipped: list[str] = []
        while self._unlisted:
            unlisted, self._unlisted = sorted(self._unlisted, key=lambda pair: pair[0].path), []
            asked = [Ignored(folder.path, None, repository) for folder, repository in unlisted[:MAX_ASKED]]
            for (folder, _), rule in zip(unlisted, chain(self._rules_of(asked), repeat(None)), strict=False):
                is_within_limits = folders < MAX_UNLISTED_FOLDERS and self._entries < max_entries
                if rule is None and is_within_limits and folder.path <= asked[-1].path:
                    folders += 1
                    self._walk(folder)
                    continue
                if rule is None:
                    skipped.append(folder.path)
                else:
                    self._ignored.add(folder.path, partial(Ignored, folder.path, rule))
                if folder.may_include:
                    self._walk(folder._replace(judge=NOTHING, is_ignored=True))
        if skipped:
            more = f" and {len(skipped) - 1:,} more" if len(skipped) > 1 else ""
            self._note(f"too many folders have no files to send; not created: {shown(os.fsencode(skipped[0]))}{more}")

    def _note(self, *notes: str) -> None:
        self._chosen.notes += notes

    def _warn_of(self, path: str, file: IgnoreFile) -> None:
        warnings = [f"{path}:{warning}" for warning in file.warnings]
        self._chosen.warnings += warnings
        self._note(*warnings)

    # -- ignore rules --------------------------------------------------------------------------------------------------

    def _first_judge(self) -> _Listing | _Rules:
        checkout = None if self._is_archived else git.checkout_of(self._top)
        if checkout is None:
            return _Rules()
        found = self._ask_git("")
        if found is None:
            return self._rules_above(checkout)
        if not found.paths and checkout != self._top.resolve():
            self._note(
                "git ignores this folder, so all its files are uploaded unless an ignore file inside it excludes them"
            )
            return _Rules()
        return found

    def _ask_git(self, path: str) -> _Listing | None:
        """None if git fails."""
        try:
            paths, warnings = git.listed(self._top / path)
        except git.GitFails as error:
            where = f" in {path}" if path else ""
            self._note(f"git cannot list the files{where} ({error}); using the ignore files instead")
            return None
        self._note(*warnings[:3])
        return _Listing(len(path), frozenset(paths), frozenset(folders_above(paths)))

    def _rules_of(self, paths: list[Ignored]) -> list[str | None]:
        """The rule that ignores each path; None if git does not ignore it."""
        rules = {omitted.path: omitted.rule for omitted in paths}
        for repository in {omitted.repository for omitted in paths if omitted.rule is None}:
            asked = [omitted.path for omitted in paths if omitted.rule is None and omitted.repository == repository]
            try:
                found = git.rules(self._top / repository, [path[len(repository) :] for path in asked], self._top)
            except git.GitFails as error:
                self._note(f"empty folders may be missing, because git cannot check its ignore rules ({error})")
                found = [UNKNOWN] * len(asked)
            rules.update(zip(asked, found, strict=True))
        return [rules[omitted.path] for omitted in paths]

    def _rules_above(self, checkout: Path) -> _Rules:
        """The ignore files between the checkout and the folder."""
        level, before = None, ""
        for name in self._top.resolve().relative_to(checkout).parts:
            if (file := checkout / before / GITS).is_file():
                level = IgnoreLevel(ignore_files.read(file, str(file)), len(before), level)
            before += f"{name}/"
        return _Rules(before, level)

    # -- one folder ----------------------------------------------------------------------------------------------------

    def _look_into(self, folder: _Folder) -> list[_Folder]:
        """Chooses among a folder's files, and returns the subfolders to scan."""
        path = folder.path
        try:
            with os.scandir(self._top / path) as found:
                entries = {entry.name: entry for entry in found}
        except OSError as error:
            if not path:
                raise BadTree(f"{self._top} cannot be read: {error.strerror}") from None
            self._note(f"{shown(os.fsencode(path))} cannot be read, and is not sent: {error.strerror}")
            return []
        self._entries += len(entries)
        if path and not self._marks.isdisjoint(entries):
            if not folder.is_ignored:
                add = self._chosen.never_sent.append if OF_ENVIRONMENT.isdisjoint(entries) else self._add_environment
                add(path)
            return []
        if path and entries.keys() >= OF_A_NODE:
            self._note(f"{shown(os.fsencode(path))} is the data folder of a node, and is not sent")
            return []
        if not entries and isinstance(folder.judge, _Listing) and path[folder.judge.length : -1] in folder.judge.paths:
            self._note(f"{path} is a submodule without its files: run git submodule update --init")
        folder = self._with_files_of(folder, entries)
        if path and not folder.is_ignored:
            self._kept.append(path[:-1])
        inner = []
        for name, entry in entries.items():
            is_folder = entry.is_dir(follow_symlinks=False)
            if name in self._never_sent:
                if name == ".venv":
                    self._add_environment(f"{path}{name}/")
                elif path + name == ".git" and not self._is_archived and self._sends_repository():
                    self._chosen.has_repository = True
                elif not folder.is_ignored:
                    self._chosen.never_sent.append(path + name + "/" * is_folder)
                continue
            child_path = path + name
            own = folder.level.says(child_path, name, is_folder=is_folder) if folder.level is not None else None
            if own is False and not is_folder:
                self._chosen.included.add(os.fsencode(child_path))
            elif own is None and folder.own is False and not is_folder:
                self._chosen.included_by_folder.add(os.fsencode(child_path))
            own = folder.own if own is None else own
            takes = own is False or (own is None and folder.judge.takes(child_path, name, is_folder=is_folder))
            if self._is_archived and own is None and not takes:
                takes = is_folder or not credentials.is_dotenv(os.fsencode(name))
            if is_folder:
                inner += self._inner(folder, name, own, takes=takes)
            elif takes:
                self._take(child_path, entry)
            elif not folder.is_ignored:
                self._add_ignored(folder, name, own, is_folder=False)
        return inner

    def _inner(self, folder: _Folder, name: str, own: bool | None, *, takes: bool) -> list[_Folder]:
        """The subfolder `name`, if it should be scanned now."""
        judge, path = folder.judge, folder.path + name
        inner = _Folder(f"{path}/", judge, own, folder.level)
        if not takes and not folder.is_ignored:
            if own is None and isinstance(judge, _Listing):
                self._unlisted.append((inner, path[: judge.length]))
                return []
            self._add_ignored(folder, name, own, is_folder=True)
        if not takes and not inner.may_include:
            return []
        return [
            inner._replace(judge=judge if judge.takes(path, name, is_folder=True) else NOTHING, is_ignored=not takes)
        ]

    def _add_ignored(self, folder: _Folder, name: str, own: bool | None, *, is_folder: bool) -> None:
        judge, path = folder.judge, folder.path + name
        listed = path + "/" * is_folder

        def describe() -> Ignored:
            if own and folder.level is not None:
                return Ignored(listed, folder.level.rule(path, name, is_folder=is_folder))
            if self._is_archived:
                return Ignored(listed, CREDENTIAL)
            if isinstance(judge, _Listing):
                return Ignored(listed, None, path[: judge.length])
            return Ignored(listed, judge.level and judge.level.rule(judge.before + path, name, is_folder=is_folder))

        self._ignored.add(listed, describe, category=OWN if own else "")

    def _sends_repository(self) -> bool:
        return any(file.sends_repository() for path, file in self._own if path == OWN)

    def _add_environment(self, path: str) -> None:
        self._ignored.add(path, partial(Ignored, path, ENVIRONMENT), category=ENVIRONMENT)

    def _with_files_of(self, folder: _Folder, entries: dict[str, os.DirEntry[str]]) -> _Folder:
        """Adds the folder's own ignore files and repository to its rules."""
        path, judge, level = folder.path, folder.judge, folder.level
        if path and ".git" in entries and judge is not NOTHING and not self._is_archived:
            judge = self._ask_git(path) or _Rules()
        if GITS in entries and entries[GITS].is_file():
            file = ignore_files.read(self._top / path / GITS, path + GITS)
            if isinstance(judge, _Rules):
                if not self._is_archived:
                    self._warn_of(path + GITS, file)  # in a checkout, `git status` shows what its lines do
                judge = judge._replace(level=IgnoreLevel(file, len(judge.before + path), judge.level))
            elif judge is not NOTHING and not file.is_known_to_git:
                self._warn_of(path + GITS, file)
                level = IgnoreLevel(file, len(path), level)
        if OWN in entries and entries[OWN].is_file():
            file = ignore_files.read(self._top / path / OWN, path + OWN, is_lenient=True)
            self._warn_of(path + OWN, file)
            self._own.append((path + OWN, file))
            level = IgnoreLevel(file, len(path), level)
        return folder._replace(judge=judge, level=level)

    def _take(self, path: str, entry: os.DirEntry[str]) -> None:
        name, size = os.fsencode(path), 0
        if entry.is_file(follow_symlinks=False):
            try:
                status = entry.stat(follow_symlinks=False)
                size, self._chosen.times[name] = data_bytes_at(entry.path, status), status.st_mtime_ns
            except FileNotFoundError:
                return
            except OSError:
                pass  # the scan reports the error
            self._chosen.files += 1
        elif entry.is_symlink():
            self._chosen.links.append(path)
        self._chosen.sizes[name] = size
        if len(self._chosen.sizes) > MAX_ENTRIES:
            raise BadTree(f"{self._top} has more than {MAX_ENTRIES} files, which is the limit for one upload")

    def _keep_empty_folders(self) -> None:
        parents = {path.rpartition(b"/")[0] for path in self._chosen.sizes}
        used = folders_above(f"{os.fsdecode(parent)}/" for parent in parents)
        for path in reversed(self._kept):
            if path not in used:
                self._chosen.sizes[os.fsencode(path)] = 0
                used |= folders_above([path])
