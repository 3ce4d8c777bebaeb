"""The populator counts the jobs of an entry that is committed after its proposal has timed out."""

import pytest

from coordination.errors import OutcomeUnknown


async def test_late_entry_leads_to_no_second_job_with_its_seed(fleet):
    await fleet.define('kinds: {play: {command: [x, "{seed}"], populate: {pending: 1, seed_param: seed}}}')
    await fleet.populate()
    fleet.finish_all()
    propose, uncommitted = fleet.propose, []

    def time_out(body, **_):
        uncommitted.append(body)
        raise OutcomeUnknown("the journal has stalled")

    def commit_in_order(body, **options):
        while uncommitted:
            propose(uncommitted.pop())
        return propose(body, **options)

    fleet.propose = time_out
    with pytest.raises(OutcomeUnknown):
        await fleet.populate()
    fleet.propose = commit_in_order
    await fleet.populate()
    assert [spec["params"]["seed"] for spec in fleet.finish_all()] == [2]
