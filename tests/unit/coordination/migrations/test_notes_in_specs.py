"""The notes that earlier releases keep in specs move to their table, and no reader sees a difference."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.queue.tables import job_notes
from coordination.queue.versions import keeping
from coordination.reads.reader import QueueReader
from tests.support.stored_releases import COMMITS, unpack
from tests.unit.coordination.drive import Queue, connection, new_job

MARK = {"key": "train", "params": {}, "by": "populator", "after": {"games": 2}}
SUBMITTED = {"command": ["true"], "series": MARK, "params": {"published": 1, "uses": 2}, "publish": "net"}
# As 0.6.0 writes them.
NOTED = {
    "published": 3,
    "was_stale": True,
    "uncounted": [1, 2],
    "checkpointed": {"attempt": 2, "after_ms": 900},
    "resumed": {"attempt": 3, "arguments": ["--resume"], "warnings": ""},
    "passed_over": {"attempt": 1, "doubt": "a file is open", "to_upload": False},
    "fallback": {"attempt": 2, "switched_after": 2, "to_upload": True},
    "restarted_at": 17,
    "waited_until": 19,
    "untrusted_attempts": {"first": 1, "last": 2, "node": "spot", "seen": 2, "cause": "files"},
    "untrusted_component": {"node": "spot", "confined_at": 12},
}
USES = {"games": [4, 6]}


def encoded(spec):
    return json.dumps(spec, separators=(",", ":")).encode()


def upgrade(state):
    step = c.SetKeepRules(state.now_ms, keeping.NO_RULES.text)
    state.apply_batch([(state.applied_index + 1, state.applied_term, c.encode(step))])


def test_every_note_moves_out_of_the_spec():
    queue = Queue()
    queue.submit(new_job("j", spec=encoded(SUBMITTED | NOTED | {"series": MARK | {"uses": USES}})))
    run = connection(queue.state).execute
    assert job_notes.of_id(run, "j") == NOTED | {"uses": USES}
    upgrade(queue.state)
    assert job_notes.of_id(run, "j") == NOTED | {"uses": USES}
    assert queue.column("j", "spec") == encoded(SUBMITTED)


def test_members_that_an_array_creates_after_the_move_have_no_notes_in_their_specs():
    queue = Queue()
    noted = {"untrusted_component": NOTED["untrusted_component"]}
    queue.submit(new_job("first"))
    spec = encoded({"command": ["true"]} | noted)
    queue.submit(new_job("a", array="1-2", depends_on=("first",))._replace(spec=spec))
    queue.apply(c.SetKeepRules(queue.now, keeping.NO_RULES.text))
    queue.claim("first")
    queue.finish("first")
    assert job_notes.of_id(connection(queue.state).execute, "a") == noted
    assert b"untrusted" not in queue.column("a.2", "spec")


def test_notes_are_deleted_with_their_job():
    queue = Queue()
    queue.submit(new_job("j", spec=encoded({"command": ["true"], "uncounted": [1]})))
    queue.apply(c.SetKeepRules(queue.now, keeping.NO_RULES.text))
    assert queue.rows("job_notes")
    queue.cancel("j")
    queue.prune()
    assert not queue.rows("job_notes")


@pytest.mark.parametrize("commit", COMMITS)
def test_jobs_of_a_stored_queue_have_the_same_records_after_the_move(commit, tmp_path):
    unpack(commit, tmp_path)
    path = str(tmp_path / "data/n1/state.db")
    with closing(QueueState(path)) as stored, closing(QueueReader(path)) as reader:
        run = connection(stored).execute
        ids = [id for (id,) in run("SELECT id FROM jobs").fetchall()]
        before = [reader.job(id) for id in ids]
        upgrade(stored)
        assert [reader.job(id) for id in ids] == before
        assert not run("""SELECT id FROM jobs WHERE instr(spec, '"published":')""").fetchall()
