"""Roll-backs, tags, pins, drops and the consequences of `apply`, through a follower of two real nodes.

The rules themselves are tested in tests/unit/coordination/leader/series.
"""

from __future__ import annotations

import copy
import json

import psutil
import pytest

from tests.support.cli import DONE, REFUSED, USAGE
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until

TOKEN = "a-token-that-only-the-tests-may-have"
LITTLE = {"cpus": 0.01}
PUBLISHER = {"command": ["sh", "-c", "echo $P2P_JOB_ID > out"], "outputs": ["out"], "requires": LITTLE}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """The node that does not lead."""
    folder = tmp_path_factory.mktemp("roll_backs")
    (folder / "jobs.yaml").write_text("kinds: {}")
    settings = {**QUICK, "jobs_file": str(folder / "jobs.yaml"), "populator": {"interval_seconds": 0.2}}
    with ClusterProcesses(folder, 0, flags=[], settings=settings).use_token(TOKEN) as cluster:
        leader = cluster.make("n1")
        follower = cluster.make("n2", "--no-voter", "--peers", leader.address)
        cluster.start("n1").start("n2")
        yield follower


@pytest.fixture
def ctl(node, tmp_path):
    def ctl(*words, token=TOKEN):
        return p2pctl(*words, via=node, cwd=tmp_path, RINGRIFT_CLUSTER_AUTH_TOKEN=token)

    return ctl


@pytest.fixture
def run(ctl):
    def run(*words, **more):
        said = ctl(*words, **more)
        assert said.code == DONE, said.err
        return said.out

    return run


@pytest.fixture
def put(run, tmp_path):
    def put(name, text, *options, **more):
        (tmp_path / "weights").write_text(text)
        return run("files", "put", "weights", name, *options, **more)

    return put


@pytest.fixture
def define(tmp_path):
    def define(**kinds):
        """Writes jobs.yaml, and returns the body of a request that applies it."""
        (tmp_path / "jobs.yaml").write_text(text := json.dumps({"kinds": kinds}))
        return {"text": text}

    return define


def versions(node, name):
    return node.request("GET", f"/files/{name}")[1].get("versions", [])


def numbers(node, name):
    return [version["version"] for version in versions(node, name)]


def derive(node, source, name):
    node.wait_for(node.submit(**PUBLISHER, inputs={"in": source}, publish=name), "completed")


def test_roll_back_stops_the_readers_withdraws_the_descendants_and_can_be_undone(node, ctl, run, put, tmp_path):
    put("net", "good", "--tag", "trusted")
    put("net", "bad")
    derive(node, "net@latest", "games")
    reader = node.submit(command=["sh", "-c", "echo $$; exec sleep 9999"], inputs={"in": "net@latest"}, requires=LITTLE)
    node.wait_for(reader, "running")
    process = psutil.Process(int(wait_until(lambda: ctl("logs", reader).out)))

    plan = f"withdrawn: games@1, net@2\nleft without a version: games\ncancelled: {reader}\n"
    said = run("files", "rollback", "net@trusted", "--dry-run")
    assert said == f"dry run; net@1 would be the newest version\n{plan}"
    assert (numbers(node, "net"), node.job(reader)["state"]) == ([2, 1], "running")

    assert run("files", "rollback", "net@trusted") == f"net@1 is the newest version\n{plan}"
    assert (numbers(node, "net"), numbers(node, "games")) == ([1], [])
    node.wait_for(reader, "cancelled")
    wait_until(lambda: not process.is_running())
    assert "net was rolled back to version 1" in run("status", "--since", "1h")

    assert "net@2: withdrawn" in ctl("files", "show", "net").err
    run("files", "get", "net@2", "withdrawn")
    assert (tmp_path / "withdrawn").read_text() == "bad"
    assert [node.request("GET", f"/download/{name}")[1] for name in ("net", "net@2")] == ["good", "bad"]

    status, undone = node.request("POST", "/files/net/rollback", {"version": 2})
    assert (status, undone["restored"], numbers(node, "net")) == (200, ["games@1", "net@2"], [2, 1])


def test_member_rolls_back_only_own_names(node, ctl, run, put):
    member = copy.copy(node)
    member.token = node.request("POST", "/users", {"name": "ann", "role": "member"})[1]["token"]
    for text in ("good", "bad"):
        put("ann/net", text, token=member.token)
    derive(node, "ann/net@latest", "report")

    assert member.request("POST", "/files/report/rollback", {"version": 1})[0] == 403
    assert member.request("POST", "/files/report/tags", {"pinned": True})[0] == 403
    assert run("files", "rollback", "ann/net@1", token=member.token).splitlines()[1:] == [
        "withdrawn: ann/net@2",
        "descendants that stay, because they belong to others: report@1",
    ]


def test_tag_and_pin_hold_an_older_version_until_they_are_removed(node, run, put):
    for text in "abc":
        put("held", text)
    assert run("files", "tag", "held@1", "baseline") == "held@1: baseline\n"
    assert run("files", "keep", "held@2") == "held@2: (pinned)\n"
    put("held", "d", "--keep", "1")
    assert numbers(node, "held") == [4, 2, 1]

    run("files", "tag", "held@baseline", "baseline", "--undo")
    run("files", "keep", "held@2", "--undo")
    put("held", "e", "--keep", "1")
    assert numbers(node, "held") == [5]


def test_tag_that_reads_as_a_number_or_a_window_is_rejected(node, ctl, put):
    put("ranker", "a")
    ctl("files", "put", "weights", "ranker", "--tag", "v1").refused(USAGE, "v1")
    ctl("files", "tag", "ranker", "last5").refused(USAGE, "last5")
    tree = {field: versions(node, "ranker")[0][field] for field in ("root", "size", "files")}
    assert node.request("POST", "/files", {"name": "ranker", **tree, "tags": ["7"]})[0] == 422
    assert node.request("POST", "/files/ranker/tags", {"add": ["latest"]})[0] == 422


def test_unchanged_upload_keeps_the_kind_the_copies_and_the_tags(node, put):
    put("scorer", "a", "--kind", "model", "--copies", "2", "--tag", "promoted")
    assert "unchanged" in put("scorer", "a")
    assert [(v["kind"], v["copies"], v["tags"]) for v in versions(node, "scorer")] == [("model", 2, ["promoted"])]


def test_version_with_descendants_is_dropped_only_alone(node, ctl, run, put):
    for text in "ab":
        put("base", text)
    derive(node, "base@latest", "tuned")
    ctl("files", "drop", "base@2").refused(REFUSED, "tuned@1 came from base@2", "files rollback base@1", "--alone")
    assert "these were made from it, and stay: tuned@1" in run("files", "drop", "base@2", "--alone")


def test_name_that_a_trainer_continues_from_is_emptied_only_on_request(node, ctl, run, put, define):
    for text in "ab":
        put("samples", text)
    derive(node, "samples@2", "policy")
    inputs = {"previous": "policy@latest", "samples": "samples@new"}
    define(train={**PUBLISHER, "inputs": inputs, "publish": "policy", "keep": 9, "populate": {"after": {"samples": 9}}})
    run("jobs", "apply", "jobs.yaml")

    ctl("files", "rollback", "samples@1").refused(REFUSED, "every version of policy", "--allow-empty")
    assert "policy@1" in run("files", "rollback", "samples@1", "--allow-empty", "--dry-run")
    ctl("files", "drop", "policy").refused(REFUSED, "would empty policy", "--allow-empty")
    run("files", "drop", "policy", "--allow-empty")
    assert numbers(node, "policy") == []


def test_smaller_keep_deletes_versions_only_on_request(node, ctl, run, define):
    def keeping(keep):
        return define(play={**PUBLISHER, "publish": "matches", "keep": keep, "populate": {"pending": 3, "total": 3}})

    assert node.request("POST", "/definition", keeping(9))[0] == 200
    wait_until(lambda: numbers(node, "matches") == [3, 2, 1])

    keeping(2)
    ctl("jobs", "apply", "jobs.yaml").refused(REFUSED, "would delete 1 version of matches", "--allow-delete")
    assert "deletes 1 version of matches" in run("jobs", "apply", "jobs.yaml", "--allow-delete")
    wait_until(lambda: numbers(node, "matches") == [3, 2])

    assert node.request("POST", "/definition", keeping(1))[0] == 409
    assert node.request("POST", "/definition?allow_delete=1", keeping(1))[0] == 200
    wait_until(lambda: numbers(node, "matches") == [3])


def test_apply_replaces_waiting_jobs_unless_the_request_declines(node, run, define):
    def saying(word):
        return define(large={"command": ["echo", word], "requires": {"cpus": 9_000}, "populate": {"pending": 1}})

    def waiting():
        return [job["command"][1] for job in node.request("GET", "/jobs?kind=large&state=pending")[1]["jobs"]]

    assert node.request("POST", "/definition", saying("first"))[0] == 200
    wait_until(lambda: waiting() == ["first"])

    saying("second")
    assert run("jobs", "apply", "jobs.yaml", "--no-replace").endswith("existing jobs keep their definition\n")
    assert node.request("POST", "/definition?replace=0", saying("third"))[1]["replaced"] == 0
    assert waiting() == ["first"]

    assert node.request("POST", "/definition", saying("fourth"))[1]["replaced"] == 1
    wait_until(lambda: waiting() == ["fourth"])
