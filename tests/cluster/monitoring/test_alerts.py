"""Alerts are delivered once, even across crashes (docs/operating/alerts.md). Leader changes and the `no_leader` alert
are covered in `test_monitoring`."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from tests.cluster.channel import Channel, kept, no_secret
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.sources.documents import Page, run


@pytest.fixture(scope="module")
def channel() -> Iterator[Channel]:
    made = Channel()
    yield made
    made.close()


@pytest.fixture(scope="module")
def page() -> Page:
    return Page("docs/operating/alerts.md")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, channel: Channel, page: Page) -> Iterator[NodeProcess]:
    """A node with the files and settings of the docs page, and short thresholds."""
    by_webhook, by_command = (yaml.safe_load(block)["alerts"] for block in page.take("yaml"))
    settings = {
        "alerts": {**by_webhook, **by_command, "command": ["/bin/sh", "-c", "cat >> paged; echo >> paged"]},
        "health": {"queue_depth": 2, "queue_depth_seconds": 0.5, "interval_seconds": 0.2},
    }
    settings["alerts"]["calm_seconds"] = 0.5
    made = NodeProcess(tmp_path_factory.mktemp("alerts"), ["--no-populate", "--no-worker"], settings)
    try:
        run(page.take("bash")[0].replace("https://hooks.slack.com/services/T000/B000/XXXX", channel.url), made.folder)
        made.start()
        yield made
    finally:
        made.destroy()


def standing(node: NodeProcess) -> list[str]:
    status, told = node.request("GET", "/work_queue_status")
    return [alert["alert"] for alert in told["alerts"]] if status == 200 else []


def paged(node: NodeProcess) -> list[dict[str, Any]]:
    """The alerts that the configured command received."""
    file = node.folder / "paged"
    return [json.loads(line) for line in file.read_text().splitlines() if line] if file.exists() else []


def test_examples_in_the_alerts_guide_work(node: NodeProcess, channel: Channel, page: Page) -> None:
    with page:
        (_, drill, look), (python,) = page.take("bash"), page.take("python")
    run(drill, node.folder, P2P_URL=node.url)
    wait_until(lambda: channel.told("drill") == ["raised", "cleared"])
    environment = {**os.environ, "P2P_URL": node.url, "PYTHONPATH": str(ROOT)}
    subprocess.run([sys.executable, "-c", python], cwd=node.folder, env=environment, check=True)
    wait_until(lambda: channel.told("checkpoint_stale") == ["raised", "cleared"])
    stale = next(post for post in channel.posts if post["alert"] == "checkpoint_stale")
    assert stale["message"] == "no checkpoint for two hours model=hex5 step=120000"
    wait_until(lambda: node.status()["loops"]["AlertWatchLoop"]["stats"]["alerts_told"] == 8)
    wait_until(lambda: "ALERT_CLEARED alert=checkpoint_stale" in (node.logs / "coordination.log").read_text())
    shown = run(look, node.folder, P2P_URL=node.url)
    assert "'alerts_told': 8" in shown and len(re.findall("ALERT_(?:RAISED|CLEARED)", shown)) == 4
    assert paged(node) == channel.posts
    assert set(channel.posts[0]) == set(_json_names(Page("docs/reference/alerts.md").text))
    assert [post["alert"] for post in channel.posts] == ["drill", "drill", "checkpoint_stale", "checkpoint_stale"]


def test_alerts_active_before_a_crash_are_cleared_after_the_restart(node: NodeProcess, channel: Channel) -> None:
    """Covers a queue alert, and a GPU alert on a node that restarts without a worker and so cannot check its GPUs."""
    jobs = [node.submit(command=["true"]) for _ in range(3)]
    wait_until(lambda: kept(node).get("queue_depth"))
    node.kill()
    file = node.data / "alerts.json"
    gpu = {"alert": "gpu_unhealthy:GPU-1", "severity": "warning", "message": "m", "source": "gpu", "since": 1.0}
    file.write_text(json.dumps([*json.loads(file.read_text()), {**gpu, "told": True}]))
    node.start()
    wait_until(lambda: channel.told("gpu_unhealthy:GPU-1") == ["cleared"])
    assert "queue_depth" in standing(node) and "gpu_unhealthy:GPU-1" not in standing(node)
    for job in jobs:
        assert node.request("POST", f"/jobs/{job}/cancel")[0] == 200
    wait_until(lambda: len(channel.told("queue_depth")) > 1)
    assert channel.told("queue_depth") == ["raised", "cleared"]
    wait_until(lambda: [row["state"] for row in paged(node) if row["alert"] == "queue_depth"] == ["raised", "cleared"])
    no_secret(node)


def _json_names(page: str) -> list[str]:
    """The JSON field names in the reference's table of alert variables."""
    rows = re.findall(r"^\| `P2P_ALERT_.*?\| (.*?) \|", page, re.MULTILINE)
    return [name for row in rows for name in re.findall(r"`(\w+)`", row)]
