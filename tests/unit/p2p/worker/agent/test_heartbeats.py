"""What a worker's heartbeats tell the leader about live warnings."""

from __future__ import annotations

from unittest.mock import AsyncMock, MagicMock

from coordination.job_warnings import NOT_DELIVERED
from p2p.worker.agent.heartbeats import Heartbeats
from p2p.worker.job_spec import ClaimedSpec
from p2p.worker.local_job import LocalJob


async def test_warning_that_has_ended_is_withdrawn_once(tmp_path):
    leader = MagicMock(heartbeat=AsyncMock(return_value=([], [])), notice_seconds=0)
    callbacks = {"sample": AsyncMock(), "stop": AsyncMock(), "on_error": print}
    heartbeats = Heartbeats(leader, MagicMock(jobs={}), heartbeat_seconds=1, lease_seconds=9, **callbacks)
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({}), directory=str(tmp_path))
    late = NOT_DELIVERED("late", path="games")
    sent = []
    for warnings in ([late], [], []):
        job.outcome.follow_warnings["games"] = warnings
        await heartbeats.send([job], {}, first=False)
        sent.append([warning.text for warning in leader.heartbeat.call_args.kwargs["warnings"]])
    assert sent == [[late["message"]], [""], []]
