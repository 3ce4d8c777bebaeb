"""The runner of the previous release serves the jobs of an upgraded node until it is replaced."""

from __future__ import annotations

from p2p.runner.environment import Environment
from tests.support.platforms.builds import PREVIOUS_RELEASE


async def test_previous_runner_starts_jobs_and_their_results_outlive_it(node):
    await node.connect_to_build(PREVIOUS_RELEASE)
    assert node.client.outdated and not node.client.is_too_old and not node.client.differences
    specs = [node.spec(job, "/usr/bin/env", env=Environment({"A": "1"}, {"B": job}), secrets=["word"]) for job in "xy"]
    await node.client.start(specs)
    for spec in specs:
        assert (await node.exited(spec.job)).exit_code == 0
        assert node.stream(spec).decode().split() == ["A=1", f"B={spec.job}"]
        assert await node.client.secrets(spec.key) == ["word"]
    await node.client.shutdown()
    assert [(known.key, known.exit_code) for known in await node.client.connect()] == [(("x", 1), 0), (("y", 1), 0)]
    assert not node.client.outdated


async def test_a_runner_of_this_build_is_not_outdated_after_a_restart_of_its_node(running):
    running.client = running.new_client()
    await running.connect()
    assert not running.client.outdated
