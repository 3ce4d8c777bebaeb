"""Followed folders reach jobs in images, confined jobs, other users, gangs, and untrusted or slow nodes."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from p2p.transfer.content import digest_of
from p2p.transfer.tree import decode
from tests.cluster.access import test_job_user
from tests.cluster.access.test_job_user import needs_root, public
from tests.cluster.features.test_containers import registries, site
from tests.cluster.files.test_untrusted_training import Site, trees_on
from tests.support.nodes import QUICK, ClusterProcesses
from tests.support.secured import log_of, secured_node

as_other_user = test_job_user.node
__all__ = ["as_other_user", "public", "registries", "site"]  # fixtures
pytestmark = pytest.mark.campaign("workloads")

LEARNER = """
mkdir -p models; test -d games
for step in 1 2 3 4; do
    mkdir models/$step; echo $step > models/$step/weights; echo $step > models/config; rm -rf models/$((step - 1))
    until test -e games/$step; do sleep 0.1; done
done
cat games/*
"""
PLAYER = """
mkdir -p games; test -d models
for step in 1 2 3 4; do
    until grep -qs $step models/config; do sleep 0.1; done
    echo $(cat models/*/weights) > games/$step
done
"""
# The learner deletes the rows that it has used, and the player never closes its files.
OPEN_LEARNER = """/usr/bin/python3 -c '
import os, sqlite3, time
os.mkdir("models")
while not (os.path.exists("games/db") and os.path.exists("games/lines")):
    time.sleep(0.1)
games, lines = sqlite3.connect("games/db", isolation_level=None), open("games/lines")
for step in "123":
    while not (line := lines.read()):
        time.sleep(0.1)
    print(*(row for (row,) in games.execute("select * from games")), line)
    games.execute("delete from games")
    print(step, file=open("models/" + step, "w"), flush=True)
'"""
OPEN_PLAYER = """/usr/bin/python3 -c '
import os, sqlite3, time
os.mkdir("games")
games, lines = sqlite3.connect("games/db", isolation_level=None), open("games/lines", "a")
games.executescript("pragma journal_mode=wal; create table games(moves)")
for step in "123":
    games.execute("insert into games values(?)", step)
    print(step, file=lines, flush=True)
    while not os.path.exists("models/" + step):
        time.sleep(0.1)
'"""


def play(node, learner=(), player=(), scripts=(LEARNER, PLAYER), warnings=(), **shared):
    fields = (
        {"name": "learner", "follow": {"games": "player"}},
        {"name": "player", "follow": {"models": "learner"}, "of": "#0"},
    )
    common = {"requires": {"cpus": 0.1, "gpus": 0}, "max_attempts": 1, **shared}
    jobs = [
        {"command": ["sh", "-ec", script], "component": field, **common, **dict(own)}
        for script, field, own in zip(scripts, fields, (learner, player), strict=True)
    ]
    status, response = node.request("POST", "/jobs", {"jobs": jobs})
    assert status == 201, response
    record = node.wait_for(response["ids"][0], "completed", "failed")
    assert record["state"] == "completed", record["error"]
    assert not [
        warning
        for id in response["ids"]
        for warning in node.job(id)["warning_details"]
        if warning["code"] not in ("confined", "image", *warnings)
    ]
    return log_of(node, record["id"]).split()


@pytest.mark.parametrize("fields", [{}, {"image_mode": "no-entrypoint"}], ids=str)
def test_in_an_image(site, fields):
    assert play(site.node, image=site.image, **fields) == list("1234")


def test_in_an_image_with_a_working_directory_of_the_host(site, tmp_path):
    assert play(site.node, image=site.image, cwd=str(tmp_path)) == list("1234")


@needs_root
@pytest.mark.parametrize("confine", [False, True])
def test_as_another_user(as_other_user, confine):
    assert play(as_other_user, confine=confine) == list("1234")


@needs_root
@pytest.mark.parametrize("confine", [False, True])
def test_open_files_of_another_user(as_other_user, confine):
    scripts = OPEN_LEARNER, OPEN_PLAYER
    warnings = "followed_conflict", "followed_not_kept"
    assert play(as_other_user, scripts=scripts, warnings=warnings, confine=confine) == list("112233")


def test_confined_and_in_directories_of_the_host(tmp_path):
    for name in ("shared", "one", "two"):
        (tmp_path / name).mkdir()
    with secured_node(tmp_path) as node:
        assert play(node, confine=True, outputs=["."]) == list("1234")
        assert play(node, {"cwd": str(tmp_path / "one")}, {"cwd": str(tmp_path / "two")}) == list("1234")
        assert play(node, cwd=str(tmp_path / "shared")) == list("1234")
    for name in ("one", "two", "shared"):
        assert sorted(path.name for path in (tmp_path / name / "models").iterdir()) == ["4", "config"]


def test_on_untrusted_nodes_which_drop_old_trees(tmp_path):
    with ExitStack() as running:
        site = Site(tmp_path, running)
        nodes = site.rent(2)
        learner, player = ({"requires": {"cpus": 0.1, "gpus": 0, "node": node.node_id}} for node in nodes)
        assert play(site.own, learner, player) == list("1234")
        files = (tree for node in nodes[1:] for tree in (node.data / "files/trees").iterdir())
        assert trees_on(nodes[1])
        first_model = [digest_of(b"1\n")] * 2  # its weights and its config
        assert first_model not in [
            [entry.content for entry in decode(tree.read_bytes()).entries[:-1]] for tree in files
        ]


def test_every_rank_of_a_gang_follows_and_is_followed(tmp_path):
    learner = "mkdir -p models; echo $RANK > models/$RANK; until test -e games/seen; do sleep 0.1; done; cat games/seen"
    player = "mkdir -p games; until test -e models/0; do sleep 0.1; done; cat models/0 models/1 > games/seen"
    with ClusterProcesses(tmp_path, 2, flags=["--no-populate"]) as cluster:
        assert play(cluster.start().leader(), {"nodes": 2}, scripts=(learner, player)) == ["0", "1"]


def test_download_that_is_slower_than_the_saves_finishes(tmp_path):
    """A model takes 20 s to reach the player, and is replaced every few seconds."""
    learner = """mkdir -p models
        until test -e games/done; do head -c 6000000 /dev/urandom > next; mv next models/model; sleep 2; done
        cat games/done"""
    player = "mkdir -p games; until test -e models/model; do sleep 0.1; done; wc -c < models/model > games/done"
    with ClusterProcesses(tmp_path, 2, flags=["--no-populate"], settings=QUICK | {"files": {"copies": 1}}) as cluster:
        cluster["n2"].settings = QUICK | {"files": {"copies": 1, "bandwidth_mb": 0.3}}
        on = ({"requires": {"cpus": 0.1, "gpus": 0, "node": name}} for name in ("n1", "n2"))
        assert play(cluster.start().leader(), *on, scripts=(learner, player)) == ["6000000"]
