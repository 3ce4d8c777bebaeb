"""The folder that travels with jobs: which one is meant, where in it a job starts, and what a person is told and asked
before it is sent.

`p2p.files.working_dir` decides which of its files are sent.
"""

from __future__ import annotations

import heapq
import os
import sys
from collections.abc import Iterator
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import typer

from p2p.cli import transfers as travel
from p2p.cli.client import Client, Usage
from p2p.cli.output import terminal
from p2p.files.choose import Chosen, folders_above
from p2p.files.tree import BadTree, Tree
from p2p.files.working_dir import WorkingDir

ASK_BYTES = 1 << 30  # more is sent only when a person has said so
LARGEST, MOST_NOTES = 3, 5  # that are named


def find(given: str, base: Path | None = None) -> Path:
    """The folder that somebody has written, from `base` or the current one. Raises Usage, without a flag's name."""
    if not given:
        raise Usage("is empty", "for the folder you are in: .")
    try:
        folder = (base or Path()) / Path(given).expanduser()
    except RuntimeError:
        raise Usage(f"nobody knows the home that {given} means") from None
    if not folder.is_dir():
        what = "is a file, and a folder is sent" if folder.exists() else "is not there"
        raise Usage(f"{given} {what}")
    if folder.resolve() == Path("/"):
        raise Usage("/ is the whole machine", "name the folder that the job needs")
    return folder


def place_in(folder: Path, cwd: str | None, *, no_cwd: bool, has_command: bool) -> str | None:
    """Where in the folder a job starts: at `cwd`; without it where the person is, if that is below the folder. None is
    its top. Raises Usage."""
    if no_cwd and cwd is not None:
        raise Usage("--no-cwd: goes with no --cwd")
    if no_cwd or (cwd is None and not has_command):
        return None
    if cwd is not None and not cwd.startswith(("/", "~")):
        place = os.path.normpath(cwd)
        if place.partition("/")[0] != "..":
            return place if place != "." else None
        raise Usage(f"--cwd: {cwd} leads out of the folder that is sent")
    try:
        start = Path(cwd).expanduser() if cwd is not None else Path.cwd()
        place = str(start.resolve().relative_to(folder.resolve()))
    except (ValueError, RuntimeError):
        if cwd is None:
            return None
        raise Usage(f"--cwd: {cwd} is not in the folder that is sent", "give a path inside it") from None
    return place if place != "." else None


class WorkingFolder:
    """A folder that is about to travel. Raises Usage, without a flag's name, as its methods do."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        try:
            with terminal.busy("looking through the folder"):
                self._directory = WorkingDir(folder)
        except BadTree as error:
            raise Usage(str(error)) from None
        self._chosen = self._directory.chosen

    @cached_property
    def _folders(self) -> set[str]:
        return folders_above(map(os.fsdecode, self._chosen.sizes))

    def has(self, place: str) -> bool:
        """Whether a job can start there, as far as that is known before its placeholders are filled."""
        return "{" in place or (self._travels(place) and (self._folder / place).is_dir())

    def _travels(self, place: str) -> bool:
        """Whether anything at this path travels, or a link on the way to it."""
        steps = place.split("/")
        above = ("/".join(steps[:n]) for n in range(1, len(steps) + 1))
        return place in self._folders or any(os.fsencode(path) in self._chosen.sizes for path in above)

    def send(self, client: Client, *, yes: bool) -> dict[str, Any]:
        """Says what will be sent, and sends what the cluster does not have yet. Returns the fields of a job that runs
        in it."""
        chosen = self._chosen
        _tell(chosen.notes)
        terminal.err(terminal.plain(f"p2pctl: {self._folder.resolve()}: {_described(chosen)}"))
        _tell(self._directory.notices(travel.size_of))
        if chosen.size > ASK_BYTES and not yes:
            _ask(chosen.size)
        read = partial(travel.read, client, self._folder, self._directory.paths)
        kept: dict[str, Any] = {}
        try:
            scanned = read()
            _tell([f"{one}, and stays here" for one in scanned.skipped])
            _tell(list(self._links_to_what_stays(scanned.tree)))
            tree, sent = travel.send_newest(client, scanned, read, on_kept=kept.update)
            fields = self._directory.job_fields(tree.root, kept)
        except BadTree as error:
            raise Usage(str(error)) from None
        except Usage as error:
            raise Usage(error.sentence, error.hint or "what is named in a file .p2pignore stays here") from None
        if sent < tree.size:
            terminal.err(f"p2pctl: {travel.size_of(sent)} sent; the cluster had the rest")
        return fields

    def _links_to_what_stays(self, tree: Tree) -> Iterator[str]:
        """They lead nowhere on the node of the job, which is hard to see from there."""
        for entry in tree.entries:
            if entry.is_link:
                path, target = os.fsdecode(entry.path), os.fsdecode(entry.content)
                place = os.path.normpath(f"{path}/../{target}")
                if place != "." and not self._travels(place) and (self._folder / place).exists():
                    yield f"{path} is a link to {target}, which stays here"


def _described(chosen: Chosen) -> str:
    """``312 files, 48 MB; the largest: data/train.csv 30 MB, …``"""
    count = chosen.files
    text = f"{count} {'file' if count == 1 else 'files'}, {travel.size_of(chosen.size)}"
    largest = heapq.nlargest(LARGEST, ((size, path) for path, size in chosen.sizes.items() if size))
    named = ", ".join(f"{os.fsdecode(path)} {travel.size_of(size)}" for size, path in largest)
    return f"{text}; the largest: {named}" if count > 1 and named else text


def _tell(notes: list[str]) -> None:
    for note in notes[:MOST_NOTES]:
        terminal.err(terminal.plain(f"p2pctl: {note}"))
    if len(notes) > MOST_NOTES:
        terminal.err(f"p2pctl: and {len(notes) - MOST_NOTES} more of that kind")


def _ask(size: int) -> None:
    if not (terminal.is_terminal(sys.stdin) and terminal.is_terminal(sys.stderr)):
        raise Usage(
            f"has {travel.size_of(size)}, and more than 1 GiB is sent only with --yes",
            "what is named in a file .p2pignore stays here",
        )
    typer.confirm(f"Send {travel.size_of(size)}?", abort=True, err=True)
