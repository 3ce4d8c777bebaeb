"""Missing output is reported only for attempts that may have had some."""

from __future__ import annotations

from typing import Any

import pytest

from coordination import causes
from p2p.cli import follow
from p2p.cli.client import CliClient
from p2p.cli.run.redirected import RedirectedOutput
from p2p.system.errors import CommandFailed
from tests.support.servers.scripted_node import reply, scripted

CLAIMED = ("claimed", None)
NO_FILES = ("waiting", "retry: files_missing")
DRAINED = ("pending", "released: drained")
UNCONFIRMED = ("pending", causes.RELEASED + causes.unconfirmed_claim("n2"))
NO_LOG = reply(404, detail="no longer kept", field="attempt")
NO_NODE = reply(404, detail="there is no node n2", field="node")


def job(*steps: tuple[str, str | None], **fields: Any) -> Any:
    history = [{"attempt": 1, "state": state, "reason": reason, "worker": "n2"} for state, reason in steps]
    return {"id": "j", "number": 7, "state": "completed", "attempt": 2, "history": history, **fields}


def failure_of_reading(record: Any, response: bytes) -> CommandFailed | None:
    with scripted(lambda request: response if "/logs" in request.path else reply(**record)) as node:
        sinks = {follow.JobLogStream("stdout"): bytearray().extend}
        try:
            follow.JobOutput(CliClient([node.url]), "j", sinks, pytest.fail, follow.LogSelection(attempt=1)).copy()
        except CommandFailed as error:
            return error
    return None


def warnings_of_following(record: Any, response: bytes, stream: str = "stdout") -> list[str]:
    with scripted(lambda request: response if "/logs" in request.path else reply(**record)) as node:
        sinks = {follow.JobLogStream(stream): bytearray().extend}
        output = follow.JobOutput(
            CliClient([node.url]), "j", sinks, (said := []).append, follow.LogSelection(attempt=1)
        )
        output.follow(strict=True, record=record)
    return said


@pytest.mark.parametrize(
    ("record", "may_have_printed"),
    [
        (job(CLAIMED, NO_FILES), False),
        (job(CLAIMED, DRAINED), False),
        (job(CLAIMED, ("running", None), DRAINED), True),
        (job(CLAIMED, UNCONFIRMED), True),
        (job(CLAIMED, NO_FILES, nodes=2), True),
        (job(DRAINED), True),
    ],
    ids=["no files", "drained early", "drained late", "silent node", "gang", "trimmed history"],
)
def test_output_is_missed_only_if_the_program_may_have_started(record: Any, may_have_printed: bool) -> None:
    assert bool(warnings_of_following(record, NO_LOG)) == may_have_printed
    warnings, _ = RedirectedOutput(None, record, (), print, "p2pctl").review(record, {})
    assert ["lacks what earlier attempts printed" in line for line in warnings] == [True] * may_have_printed


def test_lost_output_of_a_failed_setup_is_reported() -> None:
    record = job(CLAIMED, ("waiting", "retry: setup_failed"))
    assert warnings_of_following(record, NO_NODE, "stderr") and not warnings_of_following(record, NO_NODE, "stdout")


def test_cancelled_claim_has_no_output_only_if_its_node_confirms_it() -> None:
    record = job(CLAIMED, ("cancelled", "operator"))
    assert warnings_of_following(record, NO_NODE) and not warnings_of_following(record, NO_LOG)


def test_deleted_logs_point_to_the_record_of_the_job() -> None:
    error = failure_of_reading(job(CLAIMED, NO_FILES), reply(404, detail="the logs were deleted", field="id"))
    assert error and error.hint.endswith("p2pctl job j")


def test_request_for_the_log_of_an_unstarted_attempt_fails_with_the_reason() -> None:
    error = failure_of_reading(job(CLAIMED, NO_FILES), NO_LOG)
    assert error and "ended before its program started" in error.sentence
