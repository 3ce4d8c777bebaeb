"""``GET /flows`` shows no credentials, and shows every step even if one is invalid."""

import json

import pytest

from coordination.daemon_types import DaemonState
from coordination.leader.monitoring import flow_graph
from coordination.queue import commands as c

WITH_PASSWORD = """
kinds:
  load:
    command: [./load, "{db}"]
    populate: {pending: 2, vary: {db: ["postgres://u:hunter2@h/d", b]}}
  named:
    command: [./load]
    params: {db: "postgres://u:hunter2@h/d"}
    inputs: {rows: "rows-{db}@latest"}
    outputs: [out]
    publish: "out-{db}"
    populate: {pending: 1}
"""
BY_SIZE = """
kinds:
  a:
    command: [./a]
    params: {s: "9"}
    inputs: {m: "best-{s}@latest"}
    populate: {pending: 1}
"""


async def flows_of(fleet):
    return await flow_graph.gather(fleet.dispatcher, await fleet.populator.view(DaemonState.RUNNING, None))


async def test_passwords_are_masked_in_params_names_and_causes(fleet):
    await fleet.elect(WITH_PASSWORD)
    await fleet.populate()
    flows = await flows_of(fleet)
    load, named = flows["steps"]
    assert [variant["params"] for variant in load["variants"]] == [{"db": "postgres://u:***@h/d"}, {"db": "b"}]
    assert "postgres://u:***@h/d" in named["variants"][0]["why"]
    assert "hunter2" not in json.dumps(flows)


def outline(flows):
    """The state, names and cause of each variant, by step."""
    return {
        step["name"]: [(variant["state"], variant["reads"], variant["why"]) for variant in step["variants"]]
        for step in flows["steps"]
    }


async def test_invalid_variant_has_a_cause_and_no_names(fleet):
    await fleet.elect(BY_SIZE.replace("1}", '1, vary: {s: ["9", "9 x"]}}'))
    (_, valid_reads, _), (state, reads, why) = outline(await flows_of(fleet))["a"]
    assert (valid_reads, state, reads) == (["best-9"], "stopped", [])
    assert "'best-9 x' is not a valid name" in why


async def test_loop_of_an_unknown_kind_has_a_cause_and_only_its_state(fleet):
    await fleet.elect(BY_SIZE + "loops:\n  main: {jobs: [{kind: gone}]}")
    steps = outline(await flows_of(fleet))
    ((state, reads, why),) = steps["main"]
    assert (steps["a"][0][1], state, reads) == (["best-9"], "stopped", ["loops/main"])
    assert "there is no kind 'gone'" in why


@pytest.mark.parametrize(("enabled", "expected"), [(True, "stopped"), (False, "off")])
@pytest.mark.parametrize(
    ("job", "cause"),
    [
        ({"kind": "a", "params": {"s": "9 x 9"}}, "'best-9 x 9' is not a valid name"),
        ({"kind": "gone"}, "there is no kind 'gone'"),
        ({"kind": "a", "of_a_later_release": 1}, "of_a_later_release"),
    ],
)
async def test_invalid_schedule_has_a_cause_and_no_names(fleet, job, cause, enabled, expected):
    await fleet.elect(BY_SIZE)
    text, now = json.dumps({"cron": "0 3 * * *", "job": job, "enabled": enabled}), fleet.clock.now
    fleet.apply(c.PutSchedule(now, "nightly", text, "api", now + 1_000 if enabled else 0))
    steps = outline(await flows_of(fleet))
    ((state, reads, why),) = steps["nightly"]
    assert (steps["a"][0][1], state, reads) == (["best-9"], expected, [])
    assert cause in why
