"""The access records: changes on the leader, and the copies on other nodes."""

import asyncio

import pytest

from coordination.errors import Refused
from coordination.queue.tables import access as access_table
from p2p.access.records import AccessRecords, RecordChange
from tests.unit.p2p.api.boxes import boxes

ANN = {"role": "member"}


@pytest.fixture
async def led(tmp_path):
    async with boxes(tmp_path) as made:
        await made.elect(made.a)
        yield made


async def test_long_poll_ends_with_a_change(led):
    leader, follower = led.a.context.access, led.b.context.access
    await follower.refresh()
    poll = asyncio.create_task(follower.sync(60))
    await leader.change(RecordChange("user", "ann", ANN), RecordChange("secret", "ann/KEY", {"value": "sealed"}))
    await poll
    assert follower.copy.records == {"user": {"ann": ANN}}
    assert await leader.stored("secret") == {"ann/KEY": {"value": "sealed"}}


async def test_copy_survives_a_restart_and_a_missing_leader(led):
    box = led.b
    await led.a.context.access.change(RecordChange("user", "ann", ANN))
    await box.context.access.refresh()
    led.depose()
    restarted = AccessRecords(box.folder, box.dispatcher, box.leadership, box.peers, lambda: "cluster")
    restarted.load()
    await restarted.refresh()
    assert restarted.get("user", "ann") == ANN


async def test_conflict_applies_none_of_the_changes(led):
    access = led.a.context.access
    await access.change(RecordChange("user", "ann", ANN, expected=None))
    with pytest.raises(Refused, match="user ann exists already"):
        await access.change(
            RecordChange("token", "t", {}), RecordChange("user", "ann", {"role": "admin"}, expected=None)
        )
    with pytest.raises(Refused, match="changed in the meantime"):
        await access.change(RecordChange("user", "ann", None, expected={"role": "viewer"}))
    assert await access.stored("token") == {}
    await access.change(RecordChange("user", "ann", None, expected=ANN))
    assert access.all("user") == {}


async def test_records_of_a_kind_are_bounded(led, monkeypatch):
    monkeypatch.setattr(access_table, "MAX_PER_KIND", 1)
    access = led.a.context.access
    await access.change(RecordChange("user", "ann", ANN))
    await access.change(RecordChange("user", "ann", {"role": "admin"}))
    with pytest.raises(Refused, match="limit of 1 records"):
        await access.change(RecordChange("user", "bob", ANN))
