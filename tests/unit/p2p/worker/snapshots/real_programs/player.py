"""The source of the games that a `learner` follows. It never loses a game, and stays ahead of the learner."""

from __future__ import annotations

import stat

from coordination.leader.components.following import Serial, StateOrigin
from p2p.features.components.delivery.editions import Edition, EditionFile, FilePiece, Notes
from p2p.transfer.content import digest_of
from p2p.transfer.tree import tree_of
from tests.unit.p2p.worker.snapshots.real_programs.learner import game_data, game_name

BATCH = 20


class Player:
    def __init__(self, store):
        self._store = store
        self._games = {}

    def deliver_all(self, folder):
        """As before the start of an attempt, which gets the newest edition."""
        if not self._games:
            self._play()
        serial = Serial(1, StateOrigin.EDITION, len(self._games))
        edition = Edition("player", "player", serial, dict(self._games), Notes())
        assert not folder.job.act(folder.deliver, [edition], self._store, lambda size: None)

    def keep_ahead(self, folder):
        """Plays more games if few are left."""
        if not folder.local.path(game_name(len(self._games) - BATCH + 2).encode()).exists():
            self._play()
            self.deliver_all(folder)

    def _play(self):
        numbers = range(len(self._games) + 1, len(self._games) + 1 + (BATCH if self._games else 2 * BATCH))
        entries, contents = [], {}
        for number in numbers:
            name, data = game_name(number).encode(), game_data(number)
            piece = FilePiece(len(data), digest_of(data))
            self._games[name] = EditionFile((piece,), stat.S_IFREG | 0o644, saved_ns=number)
            entries.append(piece.entry(name))
            contents[piece.object] = data
        self._store.add_whole([(tree_of(entries), contents)])
