"""The leader keeps a job and an array to the content that its first attempt has found at a URL."""

import pytest

from coordination.errors import Refused
from coordination.leader.voters import Voters
from coordination.queue.tables.url_pins import UrlPin
from tests.unit.coordination.leader.series.conftest import root_of

URL = "https://data.example/x"
FIRST, SECOND = (UrlPin(root_of(day), day) for day in ("monday", "tuesday"))


async def pin(fleet, id, found=None, url=URL):
    return await fleet.dispatcher.reports.pin_url(id, 1, url, found)


async def test_members_of_an_array_share_the_first_content_and_another_job_has_its_own(fleet):
    body = {"command": ["true"], "inputs": {"in": URL}}
    response = await fleet.dispatcher.submitter.submit([body | {"array": "0-1"}, body], batch=True, key="", digest="")
    array, other = response["ids"]
    assert await pin(fleet, f"{array}.0") is None
    assert await pin(fleet, f"{array}.0", FIRST) == FIRST
    assert await pin(fleet, f"{array}.1", SECOND) == FIRST
    assert await pin(fleet, other, SECOND) == SECOND
    assert await pin(fleet, other, SECOND, "https://data.example/not-an-input") is None
    with pytest.raises(Refused):
        await pin(fleet, other, UrlPin("../x", ""))


async def test_content_is_kept_while_its_job_is_unfinished_and_outlasts_a_retry_by_hand(fleet):
    id = await fleet.job(inputs={"in": URL})
    await pin(fleet, id, FIRST)
    assert await fleet.dispatcher.file_queries.needed([FIRST.root, SECOND.root]) == {FIRST.root}
    fleet.run(id, ok=False)
    assert await fleet.dispatcher.file_queries.needed([FIRST.root]) == set()
    await fleet.dispatcher.operator.retry(id, key="")
    assert await pin(fleet, id, SECOND) == FIRST


async def test_nothing_is_pinned_until_all_voters_are_upgraded(fleet, monkeypatch):
    id = await fleet.job(inputs={"in": URL})
    monkeypatch.setattr(fleet.dispatcher, "voters", lambda: Voters(are_upgraded=False))
    assert await pin(fleet, id, FIRST) is None
