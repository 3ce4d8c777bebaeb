"""The effect of an entry never changes: a release's journal gives the tables that this release made of it."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import apsw
import pytest

from coordination.queue.state_machine import QueueState
from tests.support.queues import open_queue
from tests.support.stored_releases import COMMITS, unpack
from tests.unit.coordination.drive import dump


@pytest.mark.parametrize("commit", COMMITS)
def test_replayed_journal_gives_the_same_rows_as_the_stored_queue(commit: str, tmp_path: Path) -> None:
    unpack(commit, tmp_path)
    data = tmp_path / "data/n1"
    with closing(QueueState(str(data / "state.db"))) as stored, closing(open_queue()) as replayed:
        with closing(apsw.Connection(str(data / "raft.db"))) as journal:
            query = "SELECT idx, term, iif(kind = 0, body, x'') FROM log WHERE idx <= ? ORDER BY idx"
            replayed.apply_batch(journal.execute(query, (stored.applied_index,)).fetchall())
        assert dump(stored)["jobs"]
        assert dump(replayed) == dump(stored)
