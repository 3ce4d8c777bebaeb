"""``GET /flows`` shows no credentials, and shows every step even if one is invalid."""

import json

from coordination.daemon_types import DaemonState
from coordination.leader.monitoring import flow_graph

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
