"""The folders that nodes of each release have left (`tests/data/releases`, made by `tests.tools.record_release`)."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from tests.support.nodes import NodeProcess, queue_of
from tests.support.repository import ROOT

FOLDER = ROOT / "tests/data/releases"
COMMITS = sorted(path.stem for path in FOLDER.glob("*.json"))
BEFORE_0_7 = ("0afae84", "2fa1dd11", "47a5e774", "75a3d704", "93d43de6", "c2a8f173", "cbc1c88c")
# The fields that hold what was stored. Others are derived, or are wording.
JOB_FIELDS = ("state", "kind", "command", "attempt", "exit_code", "result", "created_at", "finished_at", "worker")
VERSION_FIELDS = ("version", "root", "size", "kind", "tags")
SCHEDULE_FIELDS = ("name", "schedule")


def unpack(commit: str, into: Path) -> dict[str, Any]:
    """Extracts the folder of the node n1, and returns what was recorded with it."""
    into.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "--no-same-owner", "-xf", FOLDER / f"{commit}.tar.xz", "-C", into], check=True)
    return json.loads((FOLDER / f"{commit}.json").read_text())


def stored_content(node: NodeProcess, downloads: Iterable[str]) -> dict[str, Any]:
    """What a node of any release reports of its jobs, logs, schedules and files, and the content of `downloads`."""
    jobs = {job: node.job(job) for job in sorted(queue_of(node, consistency="linearizable"))}
    finished = [job for job, record in jobs.items() if record["state"] == "completed"]
    status, model = node.request("GET", "/files/model")
    return {
        "jobs": {job: _only(JOB_FIELDS, record) for job, record in jobs.items()},
        "logs": {job: node.request("GET", f"/jobs/{job}/logs")[1] for job in finished},
        "schedules": [_only(SCHEDULE_FIELDS, row) for row in node.request("GET", "/schedules")[1]["schedules"]],
        "model": [_only(VERSION_FIELDS, row) for row in model["versions"]] if status == 200 else [],
        "downloads": {path: node.request("GET", path)[1] for path in downloads},
    }


def _only(fields: Iterable[str], row: dict[str, Any]) -> dict[str, Any]:
    return {name: row[name] for name in fields}
