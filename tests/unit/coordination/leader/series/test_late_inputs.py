"""Inputs that are chosen when their job starts."""

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.features import NODE
from coordination.jobs.values import choices
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.permissions import trust_rules
from coordination.queue import commands as c
from coordination.queue import origins
from coordination.reads.specs import body_of
from coordination.scheduling.fit import need_of
from tests.unit.coordination.leader.series.conftest import root_of

DAY_MS = 86_400_000


def got(job, path="in"):
    given = job["inputs"][path]
    return [row[0] for row in given["window"]] if "window" in given else given["version"]


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        ("latest", 6),
        ("Newest", 6),
        ("promoted", 2),
        ("last3", [3, 5, 6]),
        ("last99", [1, 2, 3, 5, 6]),
        ("last36h", [5, 6]),
    ],
)
async def test_form_is_chosen_at_the_start_and_not_at_the_submission(fleet, form, expected):
    fleet.put("data", 1, 2, tags=("promoted",))
    id = await fleet.job(inputs={"in": f"data@{form}"})
    fleet.put("data", 3, tags=("promoted-not",))
    fleet.clock.advance(2 * DAY_MS)
    fleet.put("data", 4, 5, 6)
    fleet.drop("data", 4)
    assert got(fleet.start(id)) == expected


async def test_plain_name_is_still_chosen_at_the_submission(fleet):
    fleet.put("data", 1)
    id = await fleet.job(inputs={"in": "data"})
    fleet.put("data", 2)
    assert fleet.start(id)["inputs"]["in"] == {"name": "data", "version": 1, "root": root_of(1)}


async def test_plain_name_is_a_warning_if_an_older_version_is_promoted(fleet):
    async def warnings(text):
        body = {"command": ["true"], "inputs": {"in": text}}
        submitted = await fleet.dispatcher.submitter.submit([body], batch=False, key="", digest="")
        applied = await fleet.define(f"kinds: {{play: {{command: [play], inputs: {{in: {text}}}}}}}")
        return [*submitted.get("warnings", ()), *applied["warnings"]]

    fleet.put("data", 1, tags=("promoted",))
    assert await warnings("data") == []
    fleet.put("data", 2)
    assert ["not the promoted version 1" in warning for warning in await warnings("data")] == [True, True]
    assert await warnings("data@2") == await warnings("data@latest") == []


async def submit(fleet, *bodies):
    jobs = [{"command": ["true"], **body} for body in bodies]
    return await fleet.dispatcher.submitter.submit(jobs, batch=True, key="", digest="")


@pytest.mark.parametrize("form", ["latest", "last5", "last1h"])
async def test_name_that_nothing_has_or_publishes_is_rejected(fleet, form):
    fleet.put("net", 1)
    await fleet.dispatcher.operator.cancel([await fleet.job(publish="nett")], "", key="")
    with pytest.raises(InvalidInput, match="no files 'nett', and nothing publishes"):
        await submit(fleet, {"inputs": {"in": f"nett@{form}"}, "publish": "net"})


@pytest.mark.parametrize("publisher", ["itself", "batch", "job", "kind", "loop", "schedule"])
async def test_name_that_something_publishes_may_be_an_empty_folder(fleet, publisher):
    reader, writer = {"inputs": {"in": "net-9@latest"}}, {"command": ["true"], "publish": "net-9"}
    if publisher == "job":
        await submit(fleet, writer | {"not_before": 4e9})
    elif publisher == "kind":
        await fleet.define('kinds: {train: {command: [train], publish: "net-{size}"}}')
    elif publisher == "loop":
        await fleet.define("kinds: {}\nloops: {learn: {jobs: [{command: [train], publish: net-9}]}}")
    elif publisher == "schedule":
        await Scheduler(fleet.dispatcher).put("nightly", {"cron": "0 0 * * *", "job": writer})
    bodies = {"itself": [reader | writer], "batch": [reader, writer]}.get(publisher, [reader])
    response = await submit(fleet, *bodies)
    assert "no files 'net-9' yet" in response["warnings"][0]
    assert got(fleet.start(response["ids"][0])) == []


async def test_record_has_a_window_as_ranges_and_later_attempts_get_the_same(fleet):
    fleet.put("data", *range(1, 2_001))
    fleet.drop("data", 1_000)
    id = await fleet.job(inputs={"in": "data@last1500", "one": "data@latest"}, retry_backoff_seconds=0)
    first = fleet.start(id)
    record = fleet.finish(id, ok=False, retryable=True)
    shown = {"name": "data", "choice": "last1500", "version": 2_000, "versions": "500-999+1001-2000", "count": 1_500}
    assert record["inputs"]["in"] == shown
    fleet.put("data", "later")
    assert fleet.start(id)["inputs"] == first["inputs"]


async def test_single_version_outlasts_a_drop_only_while_its_job_is_unfinished(fleet):
    fleet.put("data", "only")
    id = await fleet.job(inputs={"in": "data@latest"}, retry_backoff_seconds=0)
    fleet.run(id, ok=False, retryable=True)
    fleet.drop("data")
    assert fleet.start(id)["inputs"]["in"]["root"] in fleet.reader.files.needed([root_of("only")])
    fleet.finish(id, ok=False)
    assert not fleet.reader.files.needed([root_of("only")])
    fleet.apply(c.Retry(fleet.clock.now, id))
    assert fleet.start(id) is None
    assert fleet.reader.job(id)["error"] == "there are no files for 'in': data@1 was deleted"


async def test_finished_job_still_needs_a_tree_that_it_also_reads_by_a_plain_name(fleet):
    fleet.put("data", "only")
    fleet.run(await fleet.job(inputs={"in": "data@latest", "plain": "data"}))
    fleet.drop("data")
    assert fleet.reader.files.needed([root_of("only")])


async def test_attempt_fails_and_names_what_is_gone_from_its_window(fleet):
    fleet.put("data", *range(1, 8))
    id = await fleet.job(inputs={"in": "data@last7"}, retry_backoff_seconds=0)
    fleet.run(id, ok=False, retryable=True)
    for version in (1, 4, 5, 7):
        fleet.drop("data", version)
    assert fleet.start(id) is None
    record = fleet.reader.job(id)
    assert (record["state"], record["error"]) == ("failed", "there are no files for 'in': data@1+4-5+7 was deleted")


async def test_tag_must_exist_at_the_submission_and_at_the_start(fleet):
    fleet.put("data", 1, tags=("promoted",))
    with pytest.raises(InvalidInput, match="no version of 'data' has the tag 'lates'"):
        await fleet.job(inputs={"in": "data@lates"})
    id = await fleet.job(inputs={"in": "data@promoted"})
    fleet.drop("data", 1)
    assert fleet.start(id) is None and "has the tag promoted" in fleet.reader.job(id)["error"]


@pytest.mark.parametrize("array", [None, "1-2"])
async def test_rerun_gets_the_same_versions_or_names_what_is_gone(fleet, array):
    fleet.put("data", 1, 2, 3)
    await fleet.job(publish="net", not_before=4e9)
    body = {
        "command": ["true"],
        "array": array,
        "inputs": {"in": "data@last2", "one": "data@latest", "no": "net@latest"},
    }
    (id,) = (await fleet.dispatcher.submitter.submit([body], batch=False, key="", digest=""))["ids"]
    id += ".2" if array else ""
    first = fleet.start(id)
    fleet.put("data", 4)
    fleet.put("net", 1)
    again = body_of(fleet.reader.stored.find(id), fleet.dispatcher.kinds) | {"rerun_of": id, "array": None}
    assert fleet.start((await fleet.submit(**again))["id"])["inputs"] == first["inputs"]
    fleet.drop("data", 2)
    assert fleet.reader.stored.find(id).deleted == {"inputs.in": "its input data@2 was deleted"}
    with pytest.raises(InvalidInput, match="data@2 was deleted"):
        await fleet.submit(**again)


@pytest.mark.parametrize("form", ["latest", "last2"])
async def test_version_from_an_untrusted_node_marks_the_job_and_what_it_publishes(fleet, form):
    await fleet.define("kinds: {make: {command: [make], publish: data}}")
    id = await fleet.job(inputs={"in": f"data@{form}"}, publish="out")
    fleet.put("data", 1, tags=(origins.TAG,))
    (claimed,) = fleet.apply(c.Claim(fleet.clock.now, "w", (c.Pick(1, None),), origins=True))
    assert "its input 'in' derives from an untrusted node" in trust_rules.cause_of(claimed).text
    fleet.finish(id, "made")
    assert origins.TAG in fleet.reader.files.find("out", 0).tags


async def test_node_is_granted_the_trees_of_its_window_and_no_others(fleet):
    fleet.put("data", 1, 2, 3)
    fleet.start(id := await fleet.job(inputs={"in": "data@last2"}))
    fleet.put("data", 4)
    assert fleet.reader.granted.trees([id]) == {root_of(2), root_of(3)}


async def test_job_needs_a_node_and_prefers_one_with_its_window(fleet):
    fleet.put("data", *range(1, 201))
    stored = fleet.reader.stored.find(await fleet.job(inputs={"in": "data@last100"}))
    need = need_of(stored.job.requires)
    assert NODE in need.features
    assert 8 <= len(need.files) <= 16 and set(need.files) <= set(map(root_of, range(101, 201)))


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"inputs": {"in": "data@new"}}, "needs a kind with populate.after"),
        ({"inputs": {"in": "data@latest"}, "cache": True}, "cache: cannot know"),
        ({"inputs": {"in": "data@{form}"}, "params": {"form": "last2"}, "cache": True}, "cache: cannot know"),
        ({"inputs": {"in": "data@last0"}}, "a window is a count or a time"),
        ({"inputs": {"in": "data@last30days"}}, "a window is a count or a time"),
        ({"inputs": {"in": "data@last 5"}}, "after @ comes"),
        ({"inputs": {"in": "data@latest=1-2"}}, "is a single version"),
        ({"inputs": {"in": "data@last5=3-1"}}, "not an ascending list"),
        ({"inputs": {"in": "data@last5=1-999999999"}}, "data@1-999999999 was deleted"),
        ({"inputs": {"in": "data-{size}@latest"}}, "needs the param 'size'"),
        ({"publish": "net-{size}", "params": {"size": "a b"}}, "'net-a b' is not a valid name"),
        ({"inputs": {"in": "{name}"}, "params": {"name": "http://host/file"}}, "is not a valid name"),
    ],
)
async def test_invalid_input_is_rejected_with_its_cause(fleet, body, message):
    with pytest.raises(InvalidInput, match=message):
        await fleet.job(**body)


async def test_params_fill_names_and_the_paths_of_a_list_but_not_urls(fleet):
    url = "hf://models/org/name/*.{size}"
    fleet.put("games-9", 1)
    record = await fleet.submit(command=["true"], params={"size": 9}, inputs=["games-{size}@last5"], publish="n-{size}")
    assert (list(record["inputs"]), record["publish"]) == (["games-9"], "n-9")
    record = await fleet.submit(command=["true"], params={"size": 9}, inputs={"model": url})
    assert record["inputs"]["model"]["url"] == url


def test_missing_versions_equal_the_difference_of_the_sets():
    for wanted in range(1 << 6):
        numbers = [n + 1 for n in range(6) if wanted >> n & 1]
        ranges = choices.ranges_of(choices.ranges_text(choices.as_ranges(numbers)))
        for kept in range(1 << 6):
            present = [number for number in numbers if kept >> (number - 1) & 1]
            assert choices.missing(ranges, present) == choices.as_ranges(sorted({*numbers} - {*present}))
