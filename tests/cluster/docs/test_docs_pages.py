"""Runs the examples of docs pages as shell sessions against a real node, and the commands in the HTTP API reference."""

from __future__ import annotations

import csv
import json
import re
import shutil
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.jobs.kinds import Kinds
from tests.support import forked_shell
from tests.support.nodes import ROOT, ClusterProcesses, NodeProcess, node_offering, wait_until
from tests.support.platforms.programs import needs, needs_packages
from tests.support.ports import free_port
from tests.support.secured import TOKEN
from tests.support.sources.documents import Page, activated, run
from tests.support.sources.monitoring import MONITORING

SAID = {
    "docs/concepts/failures.md": ("attempt1savedepoch1\nattempt2savedepoch2\nattempt2savedepoch3\n",),
    "docs/concepts/files.md": ("3data/words",),
    "docs/concepts/jobs.md": ("part4", "allpartsaredone", "0.93"),
    "docs/concepts/scheduling.md": ("fitsonnonode,evenwhenidle:needs4096cores", "guest"),
    "examples/README.md": (
        "game200of200:accuracy0.",
        "againstthefirstnetwork:",
        "network.npz",
        "newest_against_first",
        "network.npz\nstate.json",
    ),
    "docs/guides/run.md": ("rate0.1", "faston2cores", "wastrainedatrate0.1", "rate0.2", "atrate0.4", "atrate0.5"),
    "docs/guides/grids.md": (
        "4runs:4completed",
        "trainedwith--lr1e-3--bs64\nmodel.txt\n",
        "2completed(1stoppedearly)",
        "stoppedearlyatreport2ofval:0.5missedthecutoff0.1(thelowest1of2runs)",
        "largeat0.001",
        "acat;$5",
        "[1,4,9]",
    ),
    "docs/guides/results.md": (
        "highestacc",
        "lowestvalof3completedruns:0.2in",
        "trainedat0.01",
        "valoverepoch",
        "params.lr:0.05->0.02\nname:single->again\nrequires.memory_mb:(notset)->2048\n",
        "thebestrateis0.02",
    ),
    "docs/guides/pipelines.md": ("5data/numbers", "thebestguessis6", "trainisunchanged", "newweights"),
    "docs/guides/slurm.md": (
        "NODELIST(REASON)",
        "Submittedbatchjob",
        "rate0.1runtwo",
        "rate0.4runtwo",
        "trained\n",
        "seed1\nseed2\nseed3\nseed4\n",
        "PARTITION",
    ),
    "docs/reference/python.md": ("completed",),
    "docs/guides/http.md": ('"created":true', "\n42\n", '"state":"completed"', '"created":true', '"created":false'),
}


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("node"), {"cpus": 8, "memory_mb": 8_000}) as node:
        yield node


@pytest.fixture
def node(shared_node: NodeProcess) -> Iterator[NodeProcess]:
    """A node without unfinished jobs."""
    yield shared_node
    assert shared_node.request("POST", "/work_queue/clear", {"include_running": True})[0] == 200


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.campaign("crashes")] if "examples" in name else []) for name in SAID]
)
def test_examples_run_as_written(node: NodeProcess, tmp_path: Path, name: str) -> None:
    (tmp_path / "config").mkdir()
    (tmp_path / "config/token").write_text("a node without a token reads no header")
    if name.startswith("examples/"):  # its commands run in a checkout
        (tmp_path / "examples").symlink_to(ROOT / "examples")
    with Page(name) as page:
        script = "\n".join(page.take("bash")).replace("localhost:8770", node.address)
        for n, block in enumerate(page.take("python")):
            (tmp_path / f"{n}.py").write_text(block)
            script += f"\npython {n}.py"
        for block in page.take("yaml"):
            (tmp_path / "jobs.yaml").write_text(f"kinds: {{}}\n{block}")
            Kinds.load(tmp_path / "jobs.yaml", {})
        path = f"{forked_shell.programs()}:{activated()['PATH']}"
        said = run(script, tmp_path, P2P_URL=node.url, PATH=path).replace(" ", "")
    at = 0
    for words in SAID[name]:
        at = said.find(words, at)
        assert at >= 0, f"{words!r} is missing or out of order:\n{said}"


def test_best_run_is_fetched_by_the_values_in_its_reports_file(node: NodeProcess, tmp_path: Path) -> None:
    """The results guide names this file, but its examples print their metrics."""
    (tmp_path / "train.sh").write_text(
        """printf '{"step": %s, "acc": %s}\\n' 1 0.1 2 $1 >> "$P2P_JOB_DIR/reports.jsonl"\n"""
        """echo $1 > "$P2P_OUTPUT_DIR/model"\n"""
    )
    script = """
        runs=$(p2pctl submit --working-dir . --grid acc=0.5,0.9,0.7 -- sh train.sh {acc})
        p2pctl fetch --watch --best acc:max "$runs" best/
    """
    run(script, tmp_path, P2P_URL=node.url, PATH=forked_shell.search_path())
    assert (tmp_path / "best/model").read_text() == "0.9\n"


@pytest.mark.campaign("variants")
def test_batch_inference_has_each_item_once_and_repeats_only_a_missing_part(node: NodeProcess, tmp_path: Path) -> None:
    with Page("docs/guides/batch-inference.md") as page:
        run("\n".join(page.take("bash")), tmp_path, P2P_URL=node.url, PATH=forked_shell.search_path())
    rows = map(json.loads, (tmp_path / "predictions.jsonl").read_text().splitlines())
    assert sorted(rows) == [[item, len(f"sentence {item + 1}")] for item in range(1050)]

    out = (tmp_path / "results/0/out").rename(tmp_path / "inference/out")
    first, second, last = sorted(out.iterdir())
    first.write_text("kept")
    whole = last.read_text()
    last.rename(f"{last}.tmp").write_text(whole[:10])
    run("python predict.py 0 4", out.parent)
    assert sorted(out.iterdir()) == [first, second, last]
    assert (first.read_text(), last.read_text()) == ("kept", whole)


# No package on PyPI has timm's train.py. This has its options, its checkpoint's path and the format of its log.
LIKE_TIMM = """
import argparse, pathlib
parser = argparse.ArgumentParser()
for option in ("--config", "--output", "--experiment", "--resume"):
    parser.add_argument(option)
options = parser.parse_args()
epoch = int(pathlib.Path(options.resume).read_text()) + 1 if options.resume else 0
print(f"Train: {epoch} [   7/8 (100%)]  Loss: 0.422 (0.397)")
for batch, average in ((0, 99), (14, 50 - epoch)):
    print(f"Test: [{batch:4}/14]  Loss:   1.577 ( 1.603)  Acc@1:  12.500 ({average:7.3f})  Acc@5: 100.000 (100.000)")
folder = pathlib.Path(options.output, options.experiment)
folder.mkdir(parents=True, exist_ok=True)
(folder / "last.pth.tar").write_text(str(epoch))
raise SystemExit(0 if options.resume else 1)
"""


@pytest.mark.campaign("variants")
def test_command_for_timm_resumes_and_reads_only_whole_validations(node: NodeProcess, tmp_path: Path) -> None:
    (command,) = (block for block in Page("docs/guides/trainers.md").take("bash") if "last.pth.tar" in block)
    (tmp_path / "train.py").write_text(LIKE_TIMM)
    command = command.replace("-- python", f"-d --retry-backoff 0 -- {sys.executable}")
    job = run(command, tmp_path, P2P_URL=node.url, PATH=forked_shell.search_path()).strip()
    assert node.wait_for(job, "completed", "failed")["state"] == "completed"
    (row,) = node.request("GET", f"/results?jobs={job}")[1]["runs"]
    assert (row["metrics"]["top1"]["max"], row["metrics"]["top1"]["last"]) == (50, 49)


@pytest.mark.campaign("libraries")
def test_experiment_tracker_examples_run_as_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs docs/guides/trackers.md. The jobs and the reader share a package cache, which is filled first."""
    monkeypatch.setenv("UV_CACHE_DIR", str(tmp_path / "cache"))
    needs_packages("tensorboardX")
    needs_packages("mlflow-skinny", "pandas")
    (tmp_path / "node").mkdir()
    (tmp_path / "reader").mkdir()
    with Page("docs/guides/trackers.md") as page, node_offering(tmp_path / "node", {"cpus": 2}) as node:
        said = run("\n".join(page.take("bash")), tmp_path / "reader", P2P_URL=node.url)
    assert "events.out.tfevents." in said
    heads, *runs = csv.reader(line for line in said.splitlines() if line.count(",") > 5)
    told = sorted((dict(zip(heads, run, strict=True)) for run in runs), key=lambda run: run["params.rate"])
    assert [run["tags.mlflow.runName"] for run in told] == ["rate 0.1", "rate 0.2", "rate 0.3"]
    assert [run["tags.p2p.job"] for run in told] == [f"{told[0]['tags.p2p.array']}.{index}" for index in (1, 2, 3)]


def test_monitoring_guide_shows_the_cluster_and_links_to_its_dashboard(node: NodeProcess, tmp_path: Path) -> None:
    said = run(Page("docs/operating/monitoring.md").take("bash")[0], tmp_path, P2P_URL=node.url)
    assert node.node_id in said and f"{node.url}/dashboard" in said


@pytest.fixture
def with_token(tmp_path: Path) -> Iterator[NodeProcess]:
    with ClusterProcesses(tmp_path / "cluster", 1).use_token(TOKEN) as cluster:
        yield cluster.start()["n1"]


def test_prometheus_scrapes_a_node_with_the_shipped_configuration(with_token: NodeProcess, tmp_path: Path) -> None:
    """Follows the guide, with the test node as the target, a scrape interval of one second and a free port."""
    needs("promtool")
    node, port, files = with_token, free_port(), tmp_path / "p2p"
    shutil.copytree(MONITORING, files)
    config = (files / "prometheus.yml").read_text()
    assert "scrape_interval: 15s" in config
    (files / "prometheus.yml").write_text(config.replace("scrape_interval: 15s", "scrape_interval: 1s"))
    (files / "cluster.token").write_text(node.request("POST", "/users", {"name": "p", "role": "viewer"})[1]["token"])
    shutil.copy(node.data / "ca.pem", files)
    with Page("docs/operating/monitoring.md") as page:
        _, look, start, rules, _ = page.take("bash")
        page.take("yaml")  # test_traces uses it and the last command
        # tests/unit/p2p/monitoring/prometheus/test_monitoring_files.py runs both.
        assert rules == "promtool check rules p2p.rules.yml\npromtool test rules p2p.rules.test.yml\n"
        assert "p2p_is_leader 1.0" in run(look.replace("localhost:8770", node.address), tmp_path)
        targets = (files / "targets/example.yml").read_text()
        (files / "targets/example.yml").write_text(targets.replace("box-1:8770", node.address))
        own = f"--web.listen-address 127.0.0.1:{port} --storage.tsdb.path {tmp_path}/tsdb"
        with subprocess.Popen(
            ["bash", "-ec", f"{start.strip()} {own}".replace("\nprometheus ", "\nexec prometheus ")],
            cwd=files,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ) as prometheus:
            try:
                wait_until(lambda: scraped(port, f'up{{job="p2p",cluster="home",instance="{node.address}"}}') == ["1"])
                wait_until(lambda: scraped(port, "p2p_is_leader") == ["1"])
            finally:
                prometheus.terminate()


def scraped(port: int, query: str) -> list[str]:
    """The current values of a Prometheus query."""
    asked = f"http://127.0.0.1:{port}/api/v1/query?{urllib.parse.urlencode({'query': query})}"
    try:
        with urllib.request.urlopen(asked, timeout=5) as answer:
            return [row["value"][1] for row in json.load(answer)["data"]["result"]]
    except urllib.error.HTTPError as error:  # Prometheus is starting
        error.close()
        return []
    except OSError:
        return []


WITH_TOKEN_AND_TLS = r"/users/|/ca\.pem|/invites/|/join\b"  # test_roles and test_fleet_join call these


def test_every_command_in_the_http_reference_is_valid(tmp_path: Path) -> None:
    """No command is malformed or refers to something missing. They share one job, schedule, node and output file, so
    some are rejected because of its state. The last command stops the node."""
    with Page("docs/reference/http-api.md") as page, node_offering(tmp_path, {"cpus": 1}) as node:
        left = node.submit(command=["sh", "-c", 'echo done > "$P2P_OUTPUT_DIR/result.txt"'])
        node.wait_for(left, "completed")
        root = node.job(left)["outputs"][0]["root"]
        job = node.submit(command=[sys.executable, "-c", "import time; time.sleep(600)"])  # Python has a stack to dump
        node.wait_for(job, "running")
        node.request("POST", "/schedules", {"name": "nightly", "cron": "30 3 * * *", "job": {"command": ["true"]}})
        commands = sorted((block.removeprefix("$ ") for block in page.take("console")), key=_ends_something)
        assert len(commands) > 50
        # test_roles has a token and TLS.
        commands = [command for command in commands if not re.search(WITH_TOKEN_AND_TLS, command)]
        node.submit(command=["sleep", "600"], service=True, name="nightly", requires={"cpus": 0})
        node.request("POST", "/quotas", {"user": "nightly", "gpus": 1})
        pool = {"name": "nightly", "provider": "command", "resources": {"cpus": 8}, "max_nodes": 0}
        node.request("POST", "/pools", {**pool, "options": {"up": "false", "down": "true", "list": "true"}})
        lines = []
        for command in commands:
            ours = command.replace("localhost:8770", node.address).replace("gpu-07", node.node_id).strip()
            ours = ours.replace('"pool": "rented"', '"pool": "nightly"')
            ours = re.sub(r'"id": "\w+"', f'"id": "{job}"', ours)
            ours = re.sub(r'"ids": \["\w+"\]', f'"ids": ["{job}"]', ours)
            ours = re.sub(r'"root": "\w+"', f'"root": "{root}"', ours)
            subject = node.node_id if "/nodes/$ID" in ours else left if "/files/$FILE" in ours else job
            name = "models/best" if re.search(r"/(files|download)/\$NAME", ours) else "nightly"
            if ours.endswith("/events"):  # an endless stream
                asked = f"head -1 < <({ours} -iN) | cut -d' ' -f2"
            else:
                asked = f"{ours} -o /dev/null -w '%{{http_code}}\\n' || true"
            lines.append(f"ID={subject} NAME={name} FILE=result.txt; {asked}")
        codes = run("\n".join(lines), tmp_path).split()
    told = zip(codes, commands, strict=True)
    assert not [(code, command) for code, command in told if not re.fullmatch("2..|409|503", code)]


def _ends_something(command: str) -> int:
    """A sort key that runs destructive commands last."""
    if "/stack" in command:  # needs a running job, and other commands cancel and retry it
        return -1
    return 2 * ("/admin/shutdown" in command) + ("-X DELETE" in command)


@pytest.mark.campaign("variants")
def test_example_of_the_testing_guide_passes(node: NodeProcess) -> None:
    with Page("docs/testing.md") as page:
        (example,) = page.take("python")
    exec(example, names := {"pytest": pytest})
    names["test_jobs_complete"](node, 2)
