"""``/summary`` and ``p2pctl status --since`` on a real node."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.cli import USAGE
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG

RESULT = """echo $P2P_JOB_ID > net; echo '{"games": 9, "win_rate": 0.75}' > $P2P_JOB_DIR/result.json"""
GAUNTLET = {
    "command": ["sh", "-c", RESULT],
    "outputs": ["net"],
    "publish": "best-{size}",
    "publish_if": {"win_rate": 0.55},
    "populate": {"pending": 2, "total": 4, "vary": {"size": [9, 13]}},
}


def test_curl_and_p2pctl_show_the_work_the_models_the_changes_and_the_incidents(start_node, tmp_path: Path) -> None:
    (file := tmp_path / "none.yaml").write_text("kinds: {}")
    node: NodeProcess = start_node("--jobs-file", str(file))

    def summary() -> dict:
        return node.request("GET", "/summary?since=7d", headers={"Accept": "application/json"})[1]

    wait_until(lambda: summary()["recorded_since"])
    assert node.request("POST", "/definition", {"text": yaml.safe_dump({"kinds": {"gauntlet": GAUNTLET}})})[0] == 200
    wait_until(lambda: [kind["completed"] for kind in summary()["kinds"]] == [4])
    assert node.request("DELETE", "/files/best-9@2", {})[0] == 200
    assert node.request("POST", "/alerts", {"name": "power", "message": "a fuse has blown"})[0] == 200
    wait_until(lambda: "a fuse has blown" in str(summary()["incidents"]))

    curl = subprocess.check_output(["curl", "-sSf", f"{node.url}/summary?since=7d"], text=True, timeout=HUNG)

    for text in (curl, p2pctl("status", "--since", "7d", via=node).out):
        rows = {words[0]: words[1:] for words in map(str.split, text.splitlines()) if words}
        assert (rows["gauntlet"][0], rows["size=9"][0], rows["size=9"][-2:]) == ("4", "2", ["win_rate", "0.75"])
        assert (rows["best-9"][0], rows["best-13"][0]) == ("1", "2")
        for event in ("definition 1 was applied", "best-9@2 was dropped", "a fuse has blown"):
            assert event in text
    assert (
        json.loads(p2pctl("status", "--since", "2020-01-31T08:00", "--json", via=node).out)["kinds"][0]["completed"]
        == 4
    )
    for options in (["--since", "yesterday"], ["--since", "2999-01-01"], ["--all"]):
        failed = p2pctl("status", *options, via=node)
        assert (failed.code, "--since" in failed.err) == (USAGE, True), failed.err


@pytest.mark.campaign("variants")
def test_players_with_a_fixed_seed_are_reported_by_one_alert_and_by_the_populator(start_node, tmp_path: Path) -> None:
    play = {"command": ["sh", "-c", "echo e4 > games"], "outputs": ["games"], "publish": "games", "keep": 1}
    (file := tmp_path / "fixed.yaml").write_text(
        yaml.safe_dump({"kinds": {"play": play | {"populate": {"pending": 4}}}})
    )
    node: NodeProcess = start_node("--jobs-file", str(file))

    def alerts() -> list[str]:
        return [row["alert"] for row in node.request("GET", "/alerts")[1].get("alerts", ()) if row["source"] == "work"]

    wait_until(alerts)
    assert alerts() == ["not_learning:play"]
    assert "populate.seed_param" in p2pctl("jobs", "populator", via=node).out
