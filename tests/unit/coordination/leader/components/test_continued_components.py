"""A component that continues an earlier one depends on that one's files."""

from __future__ import annotations

import pytest

from coordination.queue import commands as c
from coordination.queue import origins, specs
from tests.unit.coordination.leader.components.components_cluster import Cluster
from tests.unit.coordination.leader.components.test_following import LEARNER, PLAYERS, needed, put, save, started
from tests.unit.coordination.leader.test_new_leader import leading


@pytest.fixture
async def cluster(tmp_path):
    async with leading(Cluster(str(tmp_path / "state.db"))) as made:
        yield made


async def finished_players(cluster):
    """Their snapshots have the trees 1000 and 1001."""
    learner, players = await started(cluster, LEARNER, PLAYERS)
    for index in range(2):
        save(cluster, f"{players}.{index}", "games", index)
    await cluster.exit(learner, 0)
    await cluster.run_for(8)
    return players


async def continue_from(cluster, players):
    """Returns the stored spec of the new players, and the warnings of the response."""
    continuing = PLAYERS | {"component": PLAYERS["component"] | {"of": "#0", "continues": [players]}}
    response = await cluster.dispatcher.submitter.submit([LEARNER, continuing], batch=True, key="", digest="")
    stored = cluster.reader.stored.find(response["ids"][1])
    return specs.parsed(stored.job.spec), response.get("warnings", [])


def delete_files(cluster, players):
    cluster.apply(c.DeleteFiles(cluster.clock.now, (f"{players}.0", f"{players}.1"), "by a user"))


async def test_earlier_trees_are_kept_for_the_component_that_continues_them(cluster):
    players = await finished_players(cluster)
    spec, warnings = await continue_from(cluster, players)
    assert (spec["component"]["continues"], warnings) == ([players], [])
    delete_files(cluster, players)
    assert await needed(cluster, 1000, 1001) == [1000, 1001]


@pytest.mark.parametrize("is_untrusted", [False, True])
async def test_files_from_an_untrusted_node_mark_the_component_that_continues_them(cluster, is_untrusted):
    if is_untrusted:
        await put(cluster, "untrusted_node", "b", digest="0")
    spec, _ = await continue_from(cluster, await finished_players(cluster))
    assert (origins.INPUT in spec) == is_untrusted


async def test_component_starts_afresh_with_a_warning_if_the_earlier_files_were_deleted(cluster):
    players = await finished_players(cluster)
    delete_files(cluster, players)
    spec, warnings = await continue_from(cluster, players)
    assert spec["component"]["continues"] == []
    assert warnings == ["players starts from the project alone, because its earlier files were deleted"]
    assert await needed(cluster, 1000, 1001) == []


async def test_snapshots_that_were_dropped_when_the_copies_ended_are_not_needed_again(cluster):
    """The new job would report them as lost inputs."""
    learner, players = await started(cluster, LEARNER, PLAYERS)
    for index, number in [(0, 1), (0, 2), (1, 3)]:
        save(cluster, f"{players}.{index}", "games", number)
    await cluster.exit(f"{players}.1", 0)
    await cluster.exit(learner, 0)
    await cluster.run_for(8)
    assert await needed(cluster, 1001, 1002, 1003) == [1002]
    await continue_from(cluster, players)
    assert await needed(cluster, 1001, 1002, 1003) == [1002]
