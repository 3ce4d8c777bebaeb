"""The requests, messages and exit codes of ``scancel``, against a fake queue."""

from __future__ import annotations

import json
import signal
import urllib.parse
from typing import Any

import pytest

from p2p.cli.client import CliClient
from p2p.system.errors import CommandFailed
from tests.support.cli import DONE, REFUSED, USAGE
from tests.support.inside import p2pctl

RUNS, DONE_JOB, ARRAY = (letter * 21 for letter in "abc")
JOBS: list[dict[str, Any]] = [
    {"id": RUNS, "number": 1, "state": "running"},
    {"id": DONE_JOB, "number": 2, "state": "completed"},
    {"id": ARRAY, "number": 3, "state": "running", "counts": {}},
    {"id": f"{ARRAY}.0", "number": 4, "state": "running"},
    {"id": f"{ARRAY}.1", "number": 5, "state": "pending"},
]
INVALID = "scancel: error: Kill job error on job id {}: Invalid job id specified\n"
Posted = list[tuple[str, dict[str, Any]]]


@pytest.fixture
def posted(monkeypatch: pytest.MonkeyPatch) -> Posted:
    sent: Posted = []

    def get(_: CliClient, path: str) -> dict[str, Any]:
        where, _mark, query = path.partition("?")
        given = dict(urllib.parse.parse_qsl(query))
        if where == "/job_ids":
            return {"ids": [job for job in JOBS if str(job["number"]) == given["number"]]}
        if where.startswith("/jobs/"):
            return next(job for job in JOBS if job["id"] == where[6:])
        rows = [job for job in JOBS if job["state"] == given["state"] and job["id"].startswith(given.get("array", ""))]
        is_listed = (lambda job: "counts" not in job) if where == "/jobs" else (lambda job: "." not in job["id"])
        return {"jobs": list(filter(is_listed, rows)), "cursor": None}

    def post(_: CliClient, path: str, body: dict[str, Any]) -> dict[str, Any]:
        if DONE_JOB in path:
            raise CommandFailed("it is completed", status=409, field="state")
        if path == f"/jobs/{ARRAY}.1/signal":
            raise CommandFailed("it is pending", status=409, field="id")
        sent.append((path.removeprefix("/jobs/"), body))
        return {}

    for name, method in {"get": get, "post": post, "post_once": post}.items():
        monkeypatch.setattr(CliClient, name, method)
    return sent


@pytest.mark.parametrize(
    ("line", "ids", "target"),
    [
        ("1 --signal SIGUSR1", [RUNS], "steps"),
        ("-bs usr1 3_0", [f"{ARRAY}.0"], "script"),
        (f"-f -s {signal.SIGUSR1:d} 3", [f"{ARRAY}.0"], "all"),
        ("-s USR1 --me", [RUNS, f"{ARRAY}.0"], "steps"),
    ],
)
def test_signal_goes_to_running_jobs(posted: Posted, line: str, ids: list[str], target: str) -> None:
    assert p2pctl("scancel", *line.split()).code == DONE
    assert posted == [(f"{id}/signal", {"signal": signal.SIGUSR1, "target": target}) for id in ids]


@pytest.mark.parametrize(
    ("line", "code", "error", "cancelled"),
    [
        ("-s KILL 1", DONE, "", [RUNS]),
        ("-b 1 --clusters=all", DONE, "", [RUNS]),
        ("2", DONE, "", []),
        ("-s 9 2", REFUSED, INVALID.format(2), []),
        ("-s USR1 2", REFUSED, INVALID.format(2), []),
        ("-Q -s USR1 99", REFUSED, "", []),
        ("99,1,3_[0,1]", REFUSED, INVALID.format(99), [RUNS, f"{ARRAY}.0", f"{ARRAY}.1"]),
        ("-Q 99", DONE, "", []),
        ("--me 99", REFUSED, INVALID.format(99), []),
        ("--me 3_1", DONE, "", [f"{ARRAY}.1"]),
        ("-t PD 3", DONE, "", [f"{ARRAY}.1"]),
        ("-s USR1 3_1", REFUSED, "scancel: error: Kill job error on job id 3_1: it is pending\n", []),
    ],
)
def test_messages_and_exit_codes(posted: Posted, line: str, code: int, error: str, cancelled: list[str]) -> None:
    said = p2pctl("scancel", *line.split())
    assert (said.code, said.err) == (code, error)
    assert [path for path, _ in posted] == [f"{id}/cancel" for id in cancelled]


@pytest.mark.parametrize(
    ("line", "code", "why"),
    [
        ("-s FOO 1", REFUSED, "Unknown job signal: FOO"),
        ("-s 0 1", REFUSED, "Unknown job signal: 0"),
        ("1 3.0", USAGE, "is a job step"),
        ("-M other 1", USAGE, "--clusters"),
        ("-t X", USAGE, "is not a state"),
    ],
)
def test_invalid_command_changes_nothing(posted: Posted, line: str, code: int, why: str) -> None:
    p2pctl("scancel", *line.split()).refused(code, why)
    assert not posted


def test_unknown_job_is_an_error_in_json_too(posted: Posted) -> None:
    assert {"error", "hint", "exit_code"} <= json.loads(p2pctl("scancel", "--json", "99").out).keys()
