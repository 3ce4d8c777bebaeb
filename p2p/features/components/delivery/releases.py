"""Decides when a source's editions are released to its followers. Blocks.

A source that loses its machine resumes from its last snapshot, and repeats the work since. New games are therefore held
until the leader has recorded a snapshot that is at least as new. A new model is released immediately. If its folder has
games that are still held, followers get it in a *mixed* edition, with the games of the last released one.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from coordination.leader.components.following import LATE_SECONDS
from p2p.features.components.delivery import roles
from p2p.features.components.delivery.editions import EditionFile
from p2p.features.components.delivery.roles import FollowedRole
from p2p.features.components.delivery.source_folder import SourceFolder, StoredEdition
from p2p.snapshots import names, timing

MOST_HELD = 16  # editions; a further one replaces the newest
LONGEST_HOLD_SECONDS = timing.LONGEST_SAVE_SECONDS  # after that, followers rely on their own checks
OFFER_SECONDS = 2.0  # for which followers can get an edition with games that the next one lacks

_Files = dict[bytes, EditionFile]


@dataclass(eq=False)
class _Known:
    """An edition, with its files by role. `others` include the `models`."""

    edition: StoredEdition
    games: _Files = field(default_factory=dict)
    others: _Files = field(default_factory=dict)
    models: _Files = field(default_factory=dict)
    new_games: set[bytes] = field(default_factory=set)
    needs_at: float = -math.inf  # a snapshot from this time has all its games
    current_at: float = -math.inf  # see `SourceFolder`


class Releases:
    """For one folder of one attempt. Followers get the edition `released`, which has all that could be delivered at
    `current_at`."""

    def __init__(self, path: str, folder: SourceFolder, clock: Callable[[], float] = time.monotonic) -> None:
        self._top, self._folder, self._clock = os.fsencode(path) + b"/", folder, clock
        self._roles: dict[bytes, FollowedRole] = {}  # by name, unless the file grows
        self._newest: _Known | None = None
        self._held: list[_Known] = []  # the oldest first
        self._safe: _Known | None = None  # the newest edition whose games may be released
        self._ahead: _Known | None = None  # a later one whose other files are released
        self._mixed: tuple[_Known | None, _Known, list[str]] | None = None  # of these two, with its roots
        self._offered_until = -math.inf
        self.released: StoredEdition | None = None
        self.current_at = -math.inf

    @property
    def needs_at(self) -> float | None:
        """A snapshot from this time would release all held games. None if there are none."""
        return self._held[-1].needs_at if self._held else None

    def is_new(self, made: StoredEdition) -> bool:
        return self._newest is None or made.roots != self._newest.edition.roots

    def roots(self) -> set[str]:
        """The trees that must stay."""
        editions = [known.edition for known in (self._safe, self._ahead, *self._held) if known is not None]
        return {root for edition in (*editions, self.released) if edition is not None for root in edition.roots}

    def lateness(self) -> str:
        is_late = bool(self._held) and self._held[0].needs_at <= self._clock() - LATE_SECONDS
        return "new files are waiting for its next snapshot" if is_late else ""

    def note(self, made: StoredEdition) -> None:
        """Takes the folder's newest edition, after each of its scans."""
        if self.is_new(made):
            self._add(made)
        assert self._newest is not None
        self._newest.edition, self._newest.current_at = made, self._folder.current_at

    def _add(self, made: StoredEdition) -> None:
        before = self._newest or _Known(made)
        known = self._newest = self._by_role(made, before)
        known.new_games = {
            name
            for name, version in known.games.items()
            if version != before.games.get(name)
            and not version.is_uploaded
            and version.saved_ns > made.notes.restored_ns
        }
        known.needs_at = made.read_at if known.new_games else before.needs_at
        self._held[MOST_HELD - 1 :] = [known]
        if known.models != before.models or (known.others == before.others and before in (self._ahead, self._safe)):
            self._ahead = known

    def _by_role(self, made: StoredEdition, before: _Known) -> _Known:
        known, self._roles = _Known(made), {name: self._role(name) for name in made.files}
        for name, version in made.files.items():
            if self._is_saved_again(name, before.games.get(name), version):
                self._roles[name] = FollowedRole.MODEL
            role = FollowedRole.GAME if roles.grows(version) else self._roles[name]
            (known.games if role is FollowedRole.GAME else known.others)[name] = version
            if role is FollowedRole.MODEL:
                known.models[name] = version
        return known

    def _role(self, name: bytes) -> FollowedRole:
        return self._roles.get(name) or roles.role_by_name(self._top + name)

    def _is_saved_again(self, name: bytes, old: EditionFile | None, new: EditionFile) -> bool:
        """Such as ``rank0.bin``, which only its number has made a game."""
        if old is None or old.pieces == new.pieces:
            return False
        return names.is_weights(name) and roles.role_by_word(self._top + name) is None

    def release(self, recorded_at: float) -> None:
        """Updates `released`. The newest recorded snapshot has all the files of this time."""
        now = self._clock()
        limit = max(recorded_at, now - LONGEST_HOLD_SECONDS)
        while self._held and self._held[0].needs_at <= limit and now >= self._offered_until:
            safe = self._safe = self._held.pop(0)
            if self._ahead is not None and self._ahead.edition.read_at <= safe.edition.read_at:
                self._ahead = None
            if self._held and not all(_is_kept(name, safe, self._held[0]) for name in safe.new_games):
                self._offered_until = now + OFFER_SECONDS
        if self._safe is not None:
            self.current_at = self._safe.current_at
        if self._ahead is not None:
            self._release_mixed(self._safe, self._ahead)
        elif self._safe is not None:
            self.released, self._mixed = self._safe.edition, None

    def _release_mixed(self, safe: _Known | None, ahead: _Known) -> None:
        """A follower keeps what it has of the games that this edition lacks. If the edition cannot be stored, the next
        call tries again."""
        if safe is not None and safe.others == ahead.others:
            self._mixed = safe, ahead, safe.edition.roots
        elif self._mixed is None or self._mixed[0] is not safe or self._mixed[1].others != ahead.others:
            earlier = {} if safe is None else safe.games | {n: v for n, v in safe.others.items() if n in ahead.games}
            files = {name: v for name, v in earlier.items() if v.is_in(self._folder.capture.store)} | ahead.others
            notes = ahead.edition.notes
            lacking = {*notes.unfinished, *(ahead.games.keys() | earlier.keys()) - files.keys()}
            still_open = files.keys() & (safe.edition.notes.open if safe is not None else ())
            roots = self._folder.store_mixed(files, notes._replace(unfinished=sorted(lacking), open=sorted(still_open)))
            if roots is None:
                return
            self._mixed = safe, ahead, roots
        self.released = ahead.edition._replace(roots=self._mixed[2])


def _is_kept(name: bytes, known: _Known, later: _Known) -> bool:
    """Whether a follower that skips an edition still gets this game of it."""
    old, new = known.games[name], later.edition.files.get(name)
    return new is not None and (new == old or (roles.grows(new) and new.identity == old.identity))
