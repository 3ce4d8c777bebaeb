"""A runner of an earlier release serves the jobs of an upgraded node until it is replaced."""

from __future__ import annotations

import pytest

from p2p.runner.protocol import StartSpec
from tests.support.platforms.builds import FIRST_RELEASE, SECOND_RELEASE


@pytest.mark.parametrize(
    ("release", "unknown"), [(FIRST_RELEASE, {"signal_group", "folders", "bare"}), (SECOND_RELEASE, set())]
)
async def test_a_job_gets_its_folders_and_its_result_outlives_the_runner(node, release, unknown):
    await node.connect_to_build(release)
    assert node.client.outdated
    released = set(StartSpec._fields[: StartSpec._fields.index("bare") + 1])
    assert node.client.start_fields == released - unknown
    report = await node.run("job", 'touch "$P2P_JOB_DIR/outputs/file"', folders=("outputs",))
    assert report.exit_code == 0
    await node.client.shutdown()
    assert [(known.key, known.exit_code) for known in await node.client.connect()] == [(report.key, 0)]
    assert not node.client.outdated
    assert node.client.start_fields == set(StartSpec._fields)


async def test_a_runner_of_this_build_is_not_outdated_after_a_restart_of_its_node(running):
    running.client = running.new_client()
    await running.connect()
    assert not running.client.outdated
