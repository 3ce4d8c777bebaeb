"""The modification times of outputs and versions reach the jobs that read them."""

import json

import pytest

from coordination.leader.sources import awaited_files
from coordination.leader.untrusted import calls
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from tests.unit.coordination.drive import connection
from tests.unit.coordination.leader.series.conftest import root_of

HOLDER = root_of("times")
IN_TREE = f"tree:{HOLDER}"


def put(fleet, content, times, keep=0):
    command = c.PutFiles(fleet.clock.now, "data", root_of(content), 1, 1, "data", (), 0, keep, times=times)
    return fleet.apply(command)["version"]


def complete(fleet, id, content, times):
    attempt = fleet.start(id)["attempt"]
    outputs = json.dumps(Outputs(root_of(content), 1, 1)._asdict() | {"times": times}).encode()
    done = c.AttemptDone(id, attempt, "w", True, None, None, 0, False, 0, "exit", outputs=outputs)
    assert fleet.apply(c.Finish(fleet.clock.now, (done,), projects=True, lineage=True, times=True)) == [None]
    return fleet.reader.job(id)


def is_kept(fleet):
    files = fleet.reader.files
    is_needed = bool(files.needed([HOLDER]))
    assert is_needed == (HOLDER in dict(files.wanted_copies("", 100))), "repairs and backups must agree"
    return is_needed


async def bound(fleet, id):
    await fleet.dispatcher.waiting.wake_due()
    return fleet.start(id)


async def test_equal_outputs_have_their_own_times_and_the_version_keeps_the_first(fleet):
    records = [complete(fleet, await fleet.job(publish="data"), 1, times) for times in ("AAAA", "BBBB")]
    assert [record["outputs"][0]["times"] for record in records] == ["AAAA", "BBBB"]
    assert [version.times for version in fleet.reader.files.versions("data")] == ["AAAA"]


@pytest.mark.parametrize("form", ["data", "data@1", "data@latest"])
async def test_input_has_the_times_of_its_version_which_the_record_does_not_show(fleet, form):
    put(fleet, 1, IN_TREE)
    id = await fleet.job(inputs={"in": form})
    assert fleet.start(id)["inputs"]["in"]["times"] == IN_TREE
    assert "times" not in fleet.reader.job(id)["inputs"]["in"]
    assert HOLDER in fleet.reader.granted.trees([id])


async def test_pinned_input_keeps_its_times_after_its_version_is_dropped(fleet):
    put(fleet, 1, IN_TREE)
    id = await fleet.job(inputs={"in": "data"})
    fleet.drop("data")
    assert fleet.start(id)["inputs"]["in"]["times"] == IN_TREE and is_kept(fleet)


async def test_window_has_the_times_of_each_version(fleet):
    for content, times in enumerate(["AAAA", "", IN_TREE]):
        put(fleet, content, times)
    id = await fleet.job(inputs={"in": "data@last3"})
    assert [row[2] for row in fleet.start(id)["inputs"]["in"]["window"]] == ["AAAA", "", IN_TREE]
    assert HOLDER in fleet.reader.granted.trees([id])


async def test_dependent_gets_the_times_of_its_source_and_of_what_that_published(fleet):
    source = await fleet.job(publish="data")
    id = await fleet.job(inputs={"in": "data"}, **{"from": f"{source}:out"})
    complete(fleet, source, 1, IN_TREE)
    job = await bound(fleet, id)
    assert (job["inputs"]["in"]["times"], job["from"]["out"]["times_of_trees"]) == (IN_TREE, {"": {"0": IN_TREE}})
    assert "times_of_trees" not in fleet.reader.job(id)["from"]["out"]
    assert HOLDER in fleet.reader.granted.trees([id])


@pytest.mark.parametrize("fits", [True, False])
async def test_source_array_has_the_times_of_each_member_unless_their_list_is_too_long(fleet, monkeypatch, fits):
    monkeypatch.setattr(awaited_files, "MAX_JOB_BYTES", 9_000 if fits else 900)
    jobs = [{"command": ["true"], "array": "1-2"}, {"command": ["true"], "from": "#0:out"}]
    source, id = (await fleet.dispatcher.submitter.submit(jobs, batch=True, key="", digest=""))["ids"]
    for index, letter in ((1, "A"), (2, "B")):
        complete(fleet, f"{source}.{index}", 1, letter * 1_000)
    received = (await bound(fleet, id))["from"]["out"]
    assert received.get("times_of_trees") == ({"1": {"0": "A" * 1_000}, "2": {"0": "B" * 1_000}} if fits else None)
    assert fits != any("modification times" in text for text in fleet.reader.job(id)["warnings"])


async def test_times_change_no_cache_key(fleet):
    step = {"cache": True, "working_dir": "a" * 64, "inputs": {"in": "data"}}
    put(fleet, 1, "AAAA")
    complete(fleet, first := await fleet.job(**step), 2, "")
    fleet.drop("data")
    put(fleet, 1, "BBBB")
    assert await fleet.job(**step) == first


async def test_reused_step_publishes_the_times_of_its_outputs(fleet):
    step = {"command": ["train"], "cache": True, "working_dir": "a" * 64, "publish": "data"}
    complete(fleet, (await fleet.submit(**step | {"publish": "other"}))["id"], 1, IN_TREE)
    reading = {"command": ["read"], "depends_on": ["#0"], "inputs": {"in": "data"}}
    response = await fleet.dispatcher.submitter.submit([step, reading], batch=True, key="", digest="")
    assert (await bound(fleet, response["ids"][1]))["inputs"]["in"]["times"] == IN_TREE


@pytest.mark.parametrize("removal", ["drop", "keep"])
async def test_times_are_deleted_with_their_version(fleet, removal):
    put(fleet, 1, IN_TREE)
    assert is_kept(fleet)
    fleet.drop("data") if removal == "drop" else put(fleet, 2, "", keep=1)
    assert not is_kept(fleet) and not connection(fleet.state).execute("SELECT 1 FROM version_times").fetchall()


@pytest.mark.parametrize("removal", ["files", "record"])
async def test_times_are_deleted_with_their_outputs(fleet, removal):
    complete(fleet, id := await fleet.job(), 1, IN_TREE)
    assert is_kept(fleet)
    now = fleet.clock.now + 1
    fleet.apply(c.DeleteFiles(now, (id,), "") if removal == "files" else c.Prune(now, ("completed",), now, 0, 9))
    assert not is_kept(fleet) and not connection(fleet.state).execute("SELECT 1 FROM output_times").fetchall()


@pytest.mark.parametrize(
    "times", [7, None, ["AAAA"], "A" * 2_000, "tree:xyz", "\ud800", "AAAA\n"], ids=lambda times: ascii(times)[:12]
)
async def test_result_with_invalid_times_is_recorded_without_them(fleet, times):
    record = complete(fleet, await fleet.job(publish="data"), 1, times)
    assert (record["state"], record["published"]) == ("completed", 1)
    assert "times" not in record["outputs"][0] and not fleet.reader.files.find("data", 1).times


def test_untrusted_node_must_deposit_the_tree_of_its_times():
    assert HOLDER in calls._roots_of(Outputs(root_of(1), 1, 1).packed(times=IN_TREE))
