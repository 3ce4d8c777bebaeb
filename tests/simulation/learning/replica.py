"""A voter that applies the leader's entries in other batches and restarts often. Its tables must be the same."""

from __future__ import annotations

from coordination.queue.state_machine import QueueState
from tests.simulation.learning.world import World
from tests.simulation.world import Violation
from tests.support.queues import open_queue
from tests.unit.coordination.drive import connection

END_OF_BATCH = 0.05  # probability after each entry
RESTART = COMPARISON = 0.05  # probabilities after each batch


class Replica:
    def __init__(self, world: World, path: str) -> None:
        self._world, self._path = world, path
        self._state = open_queue(path)
        self._batch: list[tuple[int, int, bytes]] = []

    def follow(self, entry: tuple[int, int, bytes], leader: QueueState) -> None:
        rng = self._world.rng
        self._batch.append(entry)
        if rng.random() >= END_OF_BATCH:
            return
        self._apply_batch()
        if rng.random() < RESTART:
            self._world.note("replica restarted")
            self._state.close()
            self._state = open_queue(self._path)
        if rng.random() < COMPARISON:
            self.compare(leader)

    def _apply_batch(self) -> None:
        self._state.apply_batch(self._batch)
        self._batch = []

    def compare(self, leader: QueueState) -> None:
        self._apply_batch()
        expected = _tables(leader)
        for table, rows in _tables(self._state).items():
            if rows != expected[table]:
                different = sorted(rows ^ expected[table], key=repr)
                raise Violation("replica", f"its table {table} differs from the leader's in {different[:2]}")

    def close(self) -> None:
        self._state.close()


def _tables(state: QueueState) -> dict[str, set[tuple]]:
    run = connection(state).execute
    names = run("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
    return {name: set(run(f"SELECT * FROM {name}")) for (name,) in names}
