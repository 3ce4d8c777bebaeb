"""The fleets of docs/operating/self-play.md that play no games, on real nodes."""

import json

import pytest

from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.sources.documents import Page
from tests.support.warned_jobs import warned

TRAIN = """
import json, os, pathlib, statistics
sales = [float(file.read_text()) for file in sorted(pathlib.Path("days").glob("*/sales"))]
def error(forecast):
    return statistics.mean((sold - forecast) ** 2 for sold in sales)
current, mean = pathlib.Path("current/model.json"), statistics.mean(sales)
gain = error(json.loads(current.read_text()) if current.exists() else 0) - error(mean)
pathlib.Path("model.json").write_text(json.dumps(mean))
pathlib.Path(os.environ["P2P_JOB_DIR"], "result.json").write_text(json.dumps({"gain": gain}))
"""
LABEL = """
import pathlib
images = sorted(pathlib.Path("batches").glob("*/*.txt"))
pathlib.Path("labels.txt").write_text("".join(f"{image.read_text()}\\n" for image in images))
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("fleets")
    (folder / "jobs.yaml").write_text("kinds: {}")
    with ClusterProcesses(folder, 3, flags=[], settings={**QUICK, "jobs_file": str(folder / "jobs.yaml")}) as cluster:
        yield cluster.start(voters=3)


@pytest.fixture
def jobs(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/train.py").write_text(TRAIN)
    (tmp_path / "shop/label.py").write_text(LABEL)
    return Page("docs/operating/self-play.md").take("yaml")[1]


@pytest.fixture
def run(cluster, tmp_path):
    def run(*words):
        done = p2pctl(*words, via=cluster["n1"], cwd=tmp_path)
        assert done.code == DONE, done.err
        return done

    return run


@pytest.fixture
def apply(run, tmp_path):
    def apply(text):
        (tmp_path / "jobs.yaml").write_text(text)
        run("jobs", "apply", "jobs.yaml")

    return apply


def versions(cluster, name):
    return cluster["n1"].request("GET", f"/files/{name}")[1].get("versions", [])


@pytest.mark.campaign("variants")
def test_nightly_training_replaces_the_model_only_if_it_is_better(cluster, run, apply, jobs, tmp_path):
    def sell(amount):
        (tmp_path / "today").write_text(str(amount))
        run("files", "put", "today", "sales")

    sell(10)
    sell(20)
    apply(jobs.replace("30 3 * * *", "* * * * *"))
    wait_until(lambda: versions(cluster, "forecast"), seconds=600, longest=1)
    apply(jobs)

    sell(15)
    assert "forecast was not published, because gain is 0.0" in run("submit", "--wait", "--kind", "nightly").err
    sell(35)
    run("submit", "--wait", "--kind", "nightly")
    run("files", "get", "forecast", "model")
    assert json.loads((tmp_path / "model/model.json").read_text()) == 20
    newest, first = run("files", "show", "forecast").out.splitlines()[1:]
    assert newest.endswith("sales@1-4, forecast@1") and first.endswith("sales@1-2")
    assert "these were made from it, and stay: forecast@2" in run("files", "drop", "sales@4", "--alone").out


def test_each_upload_is_labelled_once_although_the_leader_changes(cluster, run, apply, jobs, tmp_path):
    (tmp_path / "batch").mkdir()

    def upload(number):
        (tmp_path / "batch/image.txt").write_text(str(number))
        run("files", "put", "batch", "uploads")

    upload(0)
    apply(jobs.replace("sales@", "uploads@"))
    for number in range(1, 12):
        upload(number)
        if number % 4 == 0:
            cluster.leader().request("POST", "/admin/leadership/transfer", {"to": cluster.followers()[0].node_id})

    def last_used():
        made = versions(cluster, "labels")
        return made[0]["made_by"]["made_from"][0]["versions"] if made else ""

    wait_until(lambda: last_used().endswith("12"))
    assert warned(cluster["n1"].request("GET", "/jobs?kind=label")[1]["jobs"]) == {}
    labelled = run("submit", "--wait", "--no-cwd", "--input", "labels@last99:all", "--", "sh", "-c", "cat all/*/*").out
    assert labelled.split() == [str(number) for number in range(12)]
