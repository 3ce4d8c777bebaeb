"""docs/operating/pools-kubernetes.md: a cluster of one node overflows into the Pods of a real control plane."""

from __future__ import annotations

import secrets
import shutil
import sys

import pytest

from tests.support.cli import p2pctl
from tests.support.nodes import QUICK, ROOT, NodeProcess, wait_until
from tests.support.sources.documents import Page, run

pytestmark = pytest.mark.campaign("kubernetes")

NAMESPACE = "p2p-pool"
# Continues from the epochs in its output, and exits after the current one on SIGTERM. It also records each epoch in the
# test's folder, so that the test notices one that is lost or repeated.
TRAINING = """
import os, pathlib, signal, sys, time
rate, watched, notices = sys.argv[1], pathlib.Path(sys.argv[2]), []
signal.signal(signal.SIGTERM, lambda *_: notices.append(True))
os.makedirs("out", exist_ok=True)
state = pathlib.Path("out/epochs")
epochs = state.read_text().splitlines() if state.exists() else []
while not notices:
    epochs.append(f"{len(epochs) + 1} {os.environ['P2P_NODE_ID']}")
    state.with_suffix(".tmp").write_text("\\n".join(epochs))
    state.with_suffix(".tmp").replace(state)
    with open(watched / rate, "a") as file:
        print(epochs[-1], file=file)
    if (watched / "finish").exists():
        print("trained with", rate)
        sys.exit(0)
    time.sleep(0.5)
sys.exit(1)
"""
RATES = ("0.1", "0.2", "0.3")


@pytest.fixture
def node(plane, kubelet, tmp_path):
    """The cluster's own node, at an address that the Pods reach. It can use Kubernetes only with the pool's secret."""
    (tmp_path / "own.yaml").write_text("cpus: 4")
    (token := tmp_path / "token").write_text(secrets.token_hex(16))
    token.chmod(0o600)
    own = NodeProcess(tmp_path / "own", settings=QUICK, node_id="own", host=kubelet.outside)
    own.flags = ["--no-populate", "--resources", f"{tmp_path}/own.yaml", "--auth-token-file", str(token)]
    own.flags += ["--host", own.host, "--advertise", own.address]
    own.token, own.environment = token.read_text(), {"KUBECONFIG": "/dev/null"}
    with own:
        yield own


def test_sweep_overflows_into_pods_and_resumes_after_an_eviction(plane, kubelet, node, tmp_path):
    login = {"P2P_URL": node.url, "RINGRIFT_CLUSTER_AUTH_TOKEN": node.token}

    def command(*words):
        done = p2pctl(*words, cwd=tmp_path, **login)
        assert done.code == 0, done.out + done.err
        return done

    def epochs(rate):
        return (watched / rate).read_text().splitlines() if (watched / rate).exists() else []

    def nodes_of(rate):
        return list(dict.fromkeys(line.split()[1] for line in epochs(rate)))

    def pool():
        return node.request("GET", "/pools")[1]["pools"][0]

    def wait_without_failure(condition):
        def is_met():
            assert not pool()["error"]
            return condition()

        wait_until(is_met, seconds=180, every=0.5)

    shutil.copytree(ROOT / "config/kubernetes", tmp_path / "config/kubernetes")
    with Page("docs/operating/pools-kubernetes.md") as page:
        for name, text in zip(("pod-resources.yaml", "pod.yaml"), page.take("yaml"), strict=True):
            (tmp_path / name).write_text(text)
        run("\n".join(page.take("bash")), tmp_path, **login)
    (watched := tmp_path / "watched").mkdir()
    command("nodes", "pools", "set", "kube", "--idle", "2s", "--option", "grace_seconds=30")
    command("nodes", "pools", "set", "kube", "--node-option", f"settings.work.shared_paths=[{watched}:rw]")

    (tmp_path / "project").mkdir()
    (tmp_path / "project/train.py").write_text(TRAINING)
    sweep = command(
        *("submit", "--working-dir", "project", "--output", "out", "--cpus", 4, "--max-attempts", 1),
        *("--grid", f"rate={','.join(RATES)}", "--", sys.executable, "train.py", "{rate}", watched),
    ).id
    wait_without_failure(lambda: all(len(epochs(rate)) >= 3 for rate in RATES))
    pods, rate_on = plane.objects(NAMESPACE, "pods"), {nodes_of(rate)[0]: rate for rate in RATES}
    assert len(pods) == 2 and rate_on.keys() == {"own", *pods}
    assert list(node.voters()) == ["own"]

    evicted = min(pods)
    assert {"name": "HF_HUB_OFFLINE", "value": "1"} in pods[evicted]["spec"]["containers"][0]["env"]
    assert plane.evict(NAMESPACE, evicted) == 201
    wait_without_failure(lambda: len(nodes_of(rate_on[evicted])) == 2)
    wait_without_failure(lambda: "leaving: safe to stop" in kubelet.logs[evicted].log())
    (watched / "finish").touch()
    command("wait", sweep)

    wait_without_failure(lambda: not pool()["machines"])
    assert plane.objects(NAMESPACE, "pods") == {}
    assert len(kubelet.logs) == 3, "two Pods, and one that replaces the evicted one"
    wait_until(lambda: plane.objects(NAMESPACE, "secrets").keys() == {"p2p-pool"})
    command("fetch", sweep, "results")
    fetched = [file.read_text().splitlines() for file in (tmp_path / "results").rglob("epochs")]
    assert sorted(fetched) == sorted(map(epochs, RATES))
    assert all(int(lines[-1].split()[0]) == len(lines) for lines in fetched)
    logs = [command("logs", job["id"]).out for job in node.request("GET", "/jobs")[1]["jobs"]]
    assert sorted(logs) == [f"trained with {rate}\n" for rate in RATES]
    assert node.request("GET", "/alerts")[1]["alerts"] == []
