"""A queue file of an earlier build is migrated in place and then matches one created by this build."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import apsw
import pytest

from config.settings import ROOT
from coordination.errors import Refused
from coordination.jobs.experiments.metric_summary import Extent, packed
from coordination.queue import commands as c
from coordination.queue.database import migrations
from coordination.queue.state_machine import SCHEMA_VERSION, QueueState
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from coordination.reads.experiments.metrics import summaries_between
from coordination.reads.reader import QueueReader
from tests.support.platforms.builds import RELEASES, unpack
from tests.unit.coordination.drive import T0, Queue, connection, dump, new_job

DATA = ROOT / "tests/data"
JOB = (
    "INSERT INTO jobs (seq, id, kind, grp, state, priority, shape, max_attempts, backoff_ms, timeout_ms, moves,"
    " created_ms, spec) VALUES (1, 'a', 'command', 'default', 'pending', 50, 1, 3, 0, 0, 1, ?, ?)"
)
# Runs with the modules of a release, and applies the entry on standard input to a new queue file.
WRITE = """
import sys
try:
    from coordination.queue.state_machine import QueueState
except ImportError:  # the first release
    from coordination.queue_state import QueueState
state = QueueState(sys.argv[1])
state.apply_batch([(1, 1, sys.stdin.buffer.read())])
state.close()
"""


def old_file(folder: Path, version: int = 1) -> Path:
    """A queue as the first build left it, with one pending job."""
    path = folder / "state.db"
    db = apsw.Connection(str(path))
    db.execute((DATA / f"queue_schema_{version}.sql").read_text())
    db.execute("INSERT INTO meta VALUES ('schema', ?), ('applied', 0), ('term', 0), ('now', ?), ('seq', 1)", (1, T0))
    db.execute("INSERT INTO shapes VALUES (1, '{\"cpus\":1.0}', 1)")
    db.execute(JOB, (T0, b'{"command":["true"]}'))
    db.execute("INSERT INTO history VALUES (1, 1, ?, 'pending', 0, NULL, NULL)", (T0,))
    db.execute("INSERT INTO counts VALUES ('pending', 'command', 'default', 1)")
    db.execute("INSERT INTO shape_counts VALUES (1, 1)")
    db.close()
    return path


def layout(db: apsw.Connection) -> dict[str, list[Any]]:
    """Return the columns of each table, with their types and defaults, and the indexes."""
    tables = [str(name) for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
    found = {name: db.execute(f"SELECT * FROM pragma_table_info('{name}')").fetchall() for name in tables}
    found["indexes"] = sorted(db.execute("SELECT name FROM sqlite_master WHERE type = 'index'").fetchall())
    return found


def test_every_schema_version_has_a_migration() -> None:
    assert set(migrations()) == set(range(2, SCHEMA_VERSION + 1))


def test_migrated_file_is_laid_out_like_a_new_one(tmp_path: Path) -> None:
    migrated, new = QueueState(str(old_file(tmp_path))), QueueState(":memory:")
    assert layout(connection(migrated)) == layout(connection(new))


def test_jobs_in_a_migrated_file_can_run(tmp_path: Path) -> None:
    queue = Queue(str(old_file(tmp_path)))
    assert queue.state.pending_total == queue.state.unfinished_total == 1
    (claimed,) = queue.claim("a")
    assert (claimed.requires, claimed.checkpoint) == ('{"cpus":1.0}', None)
    queue.finish("a", ok=False, checkpoint=b'{"step":1}')
    (again,) = queue.claim("a")
    assert (again.requires, again.checkpoint) == ('{"avoid":["w1"],"cpus":1.0}', b'{"step":1}')
    queue.finish("a", attempt=2)
    record = QueueReader(str(tmp_path / "state.db")).job("a")
    assert record is not None
    assert (record["state"], record["requires"], record["no_retry_exit_codes"]) == ("completed", {"cpus": 1.0}, [])


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.system
def test_file_of_a_release_stores_what_later_releases_added(tmp_path: Path, release: str) -> None:
    path, entry = str(tmp_path / "state.db"), c.encode(c.Submit(T0, (new_job("old", array="1-2"),), "", ""))
    env = {**os.environ, "PYTHONPATH": str(unpack(release, tmp_path / "build"))}
    subprocess.run([sys.executable, "-P", "-c", WRITE, path], input=entry, env=env, check=True)
    queue, reader = Queue(path), QueueReader(path)
    queue.entries.append((1, 1, entry))
    assert layout(connection(queue.state)) == layout(connection(QueueState(":memory:")))

    queue.claim("old.1", "old.2")
    for id, value, stops in (("old.1", 1.0, False), ("old.2", 2.0, True)):
        assert bool(queue.apply(c.ReachRungs(T0, (c.Rung(2, value),), id, 1, "val", False, 3))) == stops
    queue.finish("old.1", metrics=packed({"val": Extent(1.0, 1.0, 1.0, 2, 2)}))
    number = reader.job("old.1")["number"]
    summaries = summaries_between(connection(queue.state).execute, number, number)
    assert [summary["val"]["min"] for summary in summaries.values()] == [1.0]

    watched = new_job("new", unique_key="cache:job", spec=b'{"command":["true"],"notify":["end"]}')
    queue.submit(watched, new_job("many", array="1-2", unique_key="cache:array"))
    queue.claim("new")
    queue.finish("new")
    assert len(queue.rows("watched")) == len(reader.notifications.of_job("new", 10)) == 1
    for table, id in (("jobs", "new"), ("arrays", "many")):
        cached = (
            f"SELECT id FROM {table} INDEXED BY {table}_cached WHERE unique_key >= 'cache:' AND unique_key < 'cache;'"
        )
        assert connection(queue.state).execute(cached).fetchall() == [(id,)]
    check_earlier_snapshots_and_resume_checks(queue, reader, "old.2")
    reader.close()
    queue.state.close()


def check_earlier_snapshots_and_resume_checks(queue: Queue, reader: QueueReader, id: str) -> None:
    """The job has been claimed once."""
    tree = Outputs("a" * 64, 10, 1)
    queue.apply(c.KeepSnapshots(T0, (c.JobSnapshot(id, 1, T0, (Snapshot(tree, tree).packed(),)),), by_attempt=True))
    queue.apply(c.Release(T0, (id,), "asked"))
    queue.claim(id)
    queue.apply(c.KeepResumeChecks(T0, (c.ResumeCheck(id, 2, False, "'out/last.pt'", "", 1, ""),)))
    record = reader.job(id)
    assert record is not None
    assert [snapshot["attempt"] for snapshot in record["earlier_snapshots"]] == [1]
    assert record["warnings"][0].startswith("attempt 2 did not resume")
    assert len(queue.rows("attempt_trees")) == 1


def test_second_opening_changes_nothing(tmp_path: Path) -> None:
    path = str(old_file(tmp_path))
    first = QueueState(path)
    rows = dump(first)
    first.close()
    again = QueueState(path)
    assert dump(again) == rows
    assert ("schema", SCHEMA_VERSION) in rows["meta"]


@pytest.mark.parametrize("version", [0, SCHEMA_VERSION + 1])
def test_file_with_an_unsupported_schema_is_rejected_and_unchanged(tmp_path: Path, version: int) -> None:
    path = old_file(tmp_path)
    db = apsw.Connection(str(path))
    db.execute("UPDATE meta SET value = ? WHERE key = 'schema'", (version,))
    before = layout(db)
    with pytest.raises(Refused, match=f"has queue schema {version}; this build reads {SCHEMA_VERSION}"):
        QueueState(str(path))
    assert layout(db) == before


@pytest.mark.parametrize("table", ["lists", "parts"])
def test_a_file_from_before_there_was_this_table_is_opened(tmp_path: Path, table: str) -> None:
    path = str(tmp_path / "state.db")
    QueueState(path).close()
    earlier = apsw.Connection(path)
    earlier.execute(f"DROP TABLE {table}")
    earlier.close()
    state = QueueState(path)
    assert connection(state).execute(f"SELECT count(*) FROM {table}").fetchone() == (0,)
    state.close()
