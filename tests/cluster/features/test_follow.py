"""A learner and its players follow each other on real nodes."""

from __future__ import annotations

import sys

import pytest

from tests.support.nodes import ClusterProcesses, wait_until

LEARNER = """
import json, os, pathlib, time
models, games = pathlib.Path("models"), pathlib.Path("games")
assert games.is_dir()
models.mkdir(exist_ok=True)
for step in (1, 2):
    (models / "model").write_text(str(step))
    while len(list(games.glob(f"{step}*.txt"))) < 2:
        time.sleep(0.05)
    if step == 1:
        pathlib.Path(os.environ["MARKS"], "halfway").touch()
        while not pathlib.Path(os.environ["MARKS"], "go").exists():
            time.sleep(0.05)
result = json.dumps(sorted(game.read_text() for game in games.iterdir()))
pathlib.Path(os.environ["P2P_JOB_DIR"], "result.json").write_text(result)
"""
PLAYER = """
import os, pathlib, time
model, games, index = pathlib.Path("models/model"), pathlib.Path("games"), os.environ["P2P_ARRAY_INDEX"]
games.mkdir(exist_ok=True)
for step in "12":
    while not (model.exists() and model.read_text() == step):
        time.sleep(0.05)
    (games / f"{step}.txt").write_text(f"{step}by{index}")
"""


def component(name, program, marks, follow, **more):
    field = {"name": name, "follow": follow} | ({"of": "#0"} if "array" in more else {})
    job = {"command": [sys.executable, "-c", program], "env": {"MARKS": str(marks)}, "component": field}
    return job | {"requires": {"cpus": 0.1, "gpus": 0}} | more


@pytest.mark.campaign("crashes")
def test_components_follow_each_other_across_a_restart_of_the_nodes(tmp_path):
    with ClusterProcesses(tmp_path, 2, flags=["--no-populate"]) as cluster:
        node = cluster.start().leader()
        learner = component("learner", LEARNER, tmp_path, {"games": "players"})
        players = component("players", PLAYER, tmp_path, {"models": "learner"}, array="0-1")
        learner["requires"]["node"], players["requires"]["node"] = "n1", "n2"
        status, response = node.request("POST", "/jobs", {"jobs": [learner, players]})
        assert status == 201, response
        wait_until((tmp_path / "halfway").exists)
        for member in cluster.all:
            member.kill()
        cluster.start()
        (tmp_path / "go").touch()
        record = node.wait_for(response["ids"][0], "completed", "failed")
        assert (record["state"], record["attempt"], record["result"]) == (
            "completed",
            1,
            ["1by0", "1by1", "2by0", "2by1"],
        )
        assert [warning["code"] for warning in record["warning_details"]] == ["followed_conflict"]
