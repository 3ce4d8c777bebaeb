"""The view of all references to stored trees: it is complete, its readers agree, and it uses the tables' indexes."""

from __future__ import annotations

import json
from random import Random

import pytest

from coordination.queue import commands as c
from coordination.queue.tables import tree_refs
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from coordination.reads.files.names import FileReads
from coordination.reads.granted import GrantedReads
from tests.unit.coordination.drive import Queue, connection, new_job
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D, FileQueue
from tests.unit.coordination.queue.test_query_plans import steps

# The nodes of release 0.6.0 keep and delete the same trees as ours.
MARK = "(SELECT CAST(body AS TEXT) ->> '$.marks[0]' FROM snapshots m WHERE m.seq = s.seq AND m.n = s.n)"
NEEDED_BY_PREVIOUS_RELEASE = f"""
    SELECT root FROM files UNION SELECT root FROM outputs UNION SELECT root FROM needed_files
    UNION SELECT root FROM stored_logs UNION SELECT root FROM output_times UNION SELECT root FROM version_times
    UNION SELECT root FROM saved_files JOIN jobs USING (seq) WHERE finished_ms IS NULL
    UNION SELECT root FROM attempt_trees t JOIN jobs j USING (seq) WHERE t.attempt < j.attempt
    UNION SELECT root FROM snapshot_trees s JOIN jobs j USING (seq) WHERE finished_ms IS NULL
        OR (state = 'failed' AND {MARK} IS NOT NULL) OR (state = 'cancelled' AND {MARK} <> '')
        OR (is_result OR state <> 'completed') AND n = (SELECT max(n) FROM snapshots WHERE seq = s.seq)
    UNION SELECT body ->> '$.job.working_dir' FROM schedules
    UNION SELECT f.value ->> 'working_dir' FROM access, json_each(body, '$.folders') f WHERE kind = 'definition'
"""


def random_queue(seed, jobs=40):
    """Jobs in every state, with random rows in every table that has roots. Some trees have several owners."""
    dice, queue = Random(seed), Queue()
    run, some = connection(queue.state).execute, dice.choice

    def root():
        return f"{dice.randrange(20 * jobs):04x}" * 16

    def maybe(table, *row):
        if dice.random() < 0.6:
            run(f"INSERT INTO {table} VALUES ({','.join('?' * len(row))})", row)

    queue.submit(*(new_job(f"j{seq}") for seq in range(1, jobs + 1)))
    queue.submit(new_job("array", array="1-2", files=(root(),)))
    for seq in range(1, jobs + 1):
        state, at = some([("pending", None), ("running", None), ("completed", 1), ("failed", 1), ("cancelled", 1)])
        run("UPDATE jobs SET state = ?, finished_ms = ?, attempt = ? WHERE seq = ?", (state, at, some([1, 2]), seq))
        for n in (1, 2):
            whole, marks = root(), some([{}, {"marks": [""]}, {"marks": ["doubted"]}])
            body = json.dumps(json.loads(Snapshot(Outputs(whole, 1, 1)).packed()) | marks).encode()
            run("INSERT INTO snapshots VALUES (?,?,0,1,0,1,?)", (seq, n, body))
            run("INSERT INTO snapshot_trees VALUES (?,?,?,?)", (seq, n, whole, some([0, 1])))
            maybe("saved_files", seq, n, 1, "step", root(), 1, 1, 0)
            maybe("attempt_trees", seq, n, root(), 1)
        maybe("outputs", seq, 1, 0, root(), 1, 1, 1, 0)
        maybe("output_times", seq, 1, 0, "", some([None, root()]))
        maybe("stored_logs", seq, 1, "w1", 0, some(["", root()]), 1, 0, 1)
        maybe("needed_files", seq, root())
        maybe("files", "model", seq, root(), 1, 1, "data", "", some([-1, 0, 1, 3]), 0)
        maybe("version_times", "model", seq, "", some([None, root()]))
    for name in ("jobs", "version/1"):
        maybe("access", "definition", name, json.dumps({"version": 1, "folders": {"game": {"working_dir": root()}}}))
        body = json.dumps({"cron": "0 3 * * *", "job": some([{}, {"working_dir": root()}])})
        queue.apply(c.PutSchedule(queue.now, name, body, "api", 1))
    return queue


def test_every_table_with_roots_is_in_the_view() -> None:
    query = "SELECT t.name FROM sqlite_master t, pragma_table_info(t.name) c WHERE c.name = 'root'"
    tables = {table for (table,) in connection(Queue().state).execute(query)}
    # A download is only cached, and gets no copies. The root of a published path is only compared.
    assert tables - {"url_pins", "published_paths"} == set(tree_refs.TABLES)


@pytest.mark.parametrize("seed", range(5))
def test_readers_need_the_same_trees_as_the_previous_release(seed: int) -> None:
    run = connection(random_queue(seed).state).execute
    files, expected = FileReads(run), {root for (root,) in run(NEEDED_BY_PREVIOUS_RELEASE) if root}
    assert {root for (root,) in run(f"SELECT root FROM {tree_refs.TREE_REFS}")} == expected
    assert files.needed(["", *(f"{n:04x}" * 16 for n in range(800))]) == expected
    paged = []
    while page := files.wanted_copies(paged[-1] if paged else "", 50):
        paged += (root for root, _ in page)
    assert paged == sorted(expected)


def test_cost_of_a_question_does_not_grow_with_the_queue() -> None:
    def costs(queue):
        run = connection(queue.state).execute
        files = FileReads(run)
        run("UPDATE needed_files SET root = ?", (A,))
        run("INSERT INTO files VALUES ('single', 1, ?, 1, 1, 'data', '', 1, 0)", (A,))
        questions = (
            lambda: files.needed([A, B]),
            lambda: files.wanted_page("", 20),
            files.for_later_jobs,
            lambda: files.owners.of_trees([B, C]),
            lambda: files.owners.of_job("array"),
            lambda: files.owners.inputs_of("array.1"),
            lambda: GrantedReads(run).trees(["array.1"]),
        )
        return [steps(queue.state, question) for question in questions]

    few, many = costs(random_queue(0)), costs(random_queue(0, jobs=1_000))
    assert all(large < 2 * small for small, large in zip(few, many, strict=True)), (few, many)


def test_schedule_keeps_the_manifest_of_its_project(tmp_path) -> None:
    queue = FileQueue(tmp_path)
    body = json.dumps({"cron": "0 3 * * *", "job": {"working_dir": A, "project": B}})
    queue.apply(c.PutSchedule(queue.now, "nightly", body, "api", 1))
    assert queue.needed == {A, B}


def test_deleting_the_files_of_a_job_frees_the_tree_of_their_times(tmp_path) -> None:
    queue = FileQueue(tmp_path)
    queue.submit(new_job("a"))
    queue.claim("a")
    item = c.AttemptDone("a", 1, "w1", True, None, None, 0, True, 0, "exit")
    item = item._replace(outputs=Outputs(A, 1, 1).packed(times=f"tree:{B}"))
    queue.apply(c.Finish(queue.now, (item,), projects=True, times=True))
    assert queue.apply(c.DeleteFiles(queue.now, ("a",), "by hand")).roots == [A, B]


def test_fallback_frees_nothing_if_another_job_resumes_from_the_same_tree(tmp_path) -> None:
    queue = FileQueue(tmp_path)
    for id, roots in (("a", (A, B)), ("b", (C, D)), ("c", (A,))):
        queue.submit(new_job(id))
        queue.claim(id)
        queue.begin(id)
        for root in roots:
            item = c.JobSnapshot(id, 1, queue.now, (Snapshot(Outputs(root, 1, 1), resumes=True).packed(),))
            queue.apply(c.KeepSnapshots(queue.now, (item,)))
    assert [spare.roots for spare in queue.reader.files.spare_snapshots()] == [(C,)]
