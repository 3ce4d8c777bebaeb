"""docs/operating/kubernetes.md: the manifests on a real control plane, and their Pods' commands under the stand-in."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.support.nodes import ROOT, wait_until
from tests.support.sources.documents import Page, run

pytestmark = pytest.mark.campaign("kubernetes")

NODES = ["p2p-0", "p2p-1", "p2p-2"]
MODES = ("enforce", "warn")  # the second also checks the template of a StatefulSet
MANIFESTS = ROOT / "config/kubernetes"


def provide_volumes(plane):
    """Stands in for a storage class."""
    for name in NODES:
        claim = {"namespace": "p2p", "name": f"data-{name}"}
        spec = {"capacity": {"storage": "50Gi"}, "accessModes": ["ReadWriteOnce"], "claimRef": claim}
        volume = {"metadata": {"name": name}, "spec": {**spec, "hostPath": {"path": "/unused"}}}
        assert plane.request("POST", "/api/v1/persistentvolumes", volume)[0] == 201


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    folder = tmp_path_factory.mktemp("checkout")
    shutil.copytree(MANIFESTS, folder / "config/kubernetes")
    return folder


@pytest.fixture(scope="module")
def p2pctl(plane, kubelet, checkout):
    """Starts the StatefulSet as the guide does, and runs commands in its Pods."""

    def command(*words, pod="p2p-0"):
        done = kubelet.run_in(kubelet.logs[pod], "p2pctl", *map(str, words))
        assert done.returncode == 0, done.stdout + done.stderr + kubelet.logs[pod].log()[-3_000:]
        return done.stdout

    with Page("docs/operating/kubernetes.md") as page:
        prepare, start, prepare_pool = page.take("bash")
    run(prepare, checkout)
    plane.kubectl("label", "namespace", "p2p", *(f"pod-security.kubernetes.io/{how}=restricted" for how in MODES))
    plane.kubectl("apply", "--kustomize", MANIFESTS, "--dry-run=server", "--validate=strict")
    provide_volumes(plane)
    run(start + prepare_pool, checkout)
    wait_for_three_voters(command)
    return command


def wait_for_three_voters(p2pctl):
    wait_until(lambda: len(json.loads(p2pctl("status", "--json"))["voters"]) == 3, every=1)


def test_statefulset_starts_a_pool_with_its_service_account_and_tls(plane, p2pctl, tmp_path):
    (resources := tmp_path / "resources.yaml").write_text("cpus: 1")
    p2pctl(
        *("nodes", "pools", "add", "kube", "--provider", "kubernetes", "--resources", resources),
        *("--max", 1, "--idle", "1s"),
        *("--option", "namespace=p2p-pool", "--option", "image=python"),
    )
    job = ["--label", "pool=kube", "--", "sh", "-c", "echo $P2P_NODE_ID"]
    assert p2pctl("submit", "--wait", "--within", "2m", *job).startswith("kube-")
    wait_until(lambda: not plane.objects("p2p-pool", "pods"), every=0.5)


def test_statefulset_keeps_its_jobs_through_an_eviction_and_a_rolling_restart(plane, kubelet, p2pctl, tmp_path):
    script = "mkdir -p out; echo 42 > out/result"
    urls = ",".join(f"https://{name}.p2p-nodes.p2p.svc:8770" for name in reversed(NODES))
    job = p2pctl("submit", "--url", urls, "--output", "out", "--", "sh", "-c", script).strip()
    p2pctl("wait", job)

    before = dict(kubelet.logs)
    wait_until(lambda: plane.evict("p2p", "p2p-1") == 201, every=1)
    assert plane.evict("p2p", "p2p-2") == 429, "the disruption budget"
    wait_until(lambda: kubelet.logs["p2p-1"] is not before["p2p-1"], seconds=150)
    assert "leaving: safe to stop" in before["p2p-1"].log()

    before = dict(kubelet.logs)
    plane.kubectl("--namespace=p2p", "rollout", "restart", "statefulset/p2p")
    wait_until(lambda: all(kubelet.logs[name] is not before[name] for name in NODES), seconds=600)
    wait_until(lambda: all(kubelet.logs[name].is_ready for name in NODES))
    wait_for_three_voters(p2pctl)
    assert [name for name in NODES if "leaving: safe to stop" not in before[name].log()] == []
    p2pctl("fetch", job, str(tmp_path / "fetched"))
    assert [file.read_text() for file in (tmp_path / "fetched").rglob("result")] == ["42\n"]
    for name in NODES:
        assert p2pctl("submit", "--wait", "--node", name, "--", "echo", "again", pod=name).strip().endswith("again")
