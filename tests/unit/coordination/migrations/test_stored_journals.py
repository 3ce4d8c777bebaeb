"""The effect of an entry never changes: a release's journal gives the tables that this release made of it."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import apsw
import pytest

from coordination.migrations.notes_in_specs import without_notes
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.queue.versions import keeping
from coordination.reads.streaks import StreakReads
from tests.support.queues import open_queue
from tests.support.stored_releases import BEFORE_0_7, COMMITS, unpack
from tests.unit.coordination.drive import connection, dump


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


@pytest.mark.parametrize("commit", COMMITS)
def test_stored_queue_keeps_its_versions_when_it_changes_to_the_present_rules(commit: str, tmp_path: Path) -> None:
    unpack(commit, tmp_path)
    with closing(QueueState(str(tmp_path / "data/n1/state.db"))) as stored:
        before = dump(stored)
        switch = c.SetKeepRules(stored.now_ms, keeping.NO_RULES.text)
        stored.apply_batch([(stored.applied_index + 1, stored.applied_term, c.encode(switch))])
        after = dump(stored)
        at = [column[1] for column in connection(stored).execute("PRAGMA table_info(jobs)")].index("spec")
    assert after["jobs"] == [(*row[:at], without_notes(row[at]), *row[at + 1 :]) for row in before["jobs"]]
    assert (after["files"], after["lineage"]) == (before["files"], before["lineage"])
    assert [row[:2] for row in after["version_facts"]] == [row[:2] for row in before["lineage"]]


@pytest.mark.parametrize("commit", BEFORE_0_7)
def test_stored_queue_keeps_its_streaks_when_it_changes_to_one_count(commit: str, tmp_path: Path) -> None:
    unpack(commit, tmp_path)
    with closing(QueueState(str(tmp_path / "data/n1/state.db"))) as stored:
        streaks = StreakReads(connection(stored).execute)
        before, items = streaks.all(), tuple(c.Watched(*key, digest) for key, digest in streaks.digests().items())
        assert not streaks.has_one_count()
        watch = c.Watch(stored.now_ms, items, has_one_count=True)
        stored.apply_batch([(stored.applied_index + 1, stored.applied_term, c.encode(watch))])
        assert (streaks.has_one_count(), streaks.all()) == (True, before)
