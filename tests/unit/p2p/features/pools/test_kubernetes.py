"""The Pod that the Kubernetes provider requests, and how it reads a status. tests/kubernetes has a real server."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import time

import pytest
from pydantic import ValidationError

from coordination.errors import InvalidInput
from coordination.pools.records import Listed, MachinePool, OfferedResources, Presence
from p2p.features.pools.providers import kubernetes, kubernetes_pod
from p2p.features.pools.providers.kubernetes import KubernetesProvider

NAME, LABEL = "k8s-0123abcd-1", "0123abcd"
SMALL = OfferedResources(cpus=1)


def pool_of(resources=SMALL, wall_seconds=None, **options):
    options = {"namespace": "ml", "image": "python", **options}
    return MachinePool(
        name="k8s", provider="kubernetes", resources=resources, max_nodes=2, options=options, wall_seconds=wall_seconds
    )


def pod_of(*arguments, **options):
    provider = KubernetesProvider(pool_of(*arguments, **options), LABEL, {})
    return kubernetes_pod.pod(NAME, provider.pool, label=LABEL, options=provider.options)


def test_pod_requests_the_resources_of_the_pool():
    (container,) = pod_of(OfferedResources(cpus=1.1, memory_mb=2048, disk_mb=100, gpus=2))["spec"]["containers"]
    limits = {"cpu": "1100m", "memory": "2048Mi", "nvidia.com/gpu": "2"}
    assert container["resources"] == {"limits": limits, "requests": {**limits, "ephemeral-storage": "100Mi"}}
    assert "NVIDIA_VISIBLE_DEVICES" not in json.dumps(container)


def test_pod_without_gpus_sees_none_and_has_no_credentials():
    spec = pod_of()["spec"]
    assert {"name": "NVIDIA_VISIBLE_DEVICES", "value": "void"} in spec["containers"][0]["env"]
    assert (spec["restartPolicy"], spec["automountServiceAccountToken"]) == ("Never", False)
    assert "activeDeadlineSeconds" not in spec


def test_container_is_replaced_by_the_join_command_with_its_options():
    spec = pod_of(wall_seconds=3600, grace_seconds="1m")["spec"]
    (container,) = spec["containers"]
    code = "import json, os, sys; print(json.dumps([os.getpid(), 'P2P_JOIN_COMMAND' in os.environ, sys.argv[1:]]))"
    env = {**os.environ, "P2P_JOIN_COMMAND": shlex.join([sys.executable, "-I", "-c", code, "a  $b * 'c'"])}
    before = int(time.time())
    with subprocess.Popen([*container["command"], *container["args"]], env=env, stdout=subprocess.PIPE) as process:
        pid, has_variable, (*words, ends) = json.load(process.stdout)
    assert (pid, has_variable) == (process.pid, False)
    assert words[:2] == ["a  $b * 'c'", "--foreground"]
    assert "work.notice_seconds=60" in words
    assert before + 3600 <= int(ends.removeprefix("work.ends_at=")) <= time.time() + 3600
    assert (spec["terminationGracePeriodSeconds"], spec["activeDeadlineSeconds"]) == (60, 3600 + 900)


def test_wall_time_must_exceed_the_grace_period():
    with pytest.raises(InvalidInput, match="grace_seconds"):
        KubernetesProvider.check(pool_of(wall_seconds=120))


def test_template_adds_to_the_pod_and_replaces_items_of_the_same_name():
    template = """
        metadata: {labels: {team: vision}}
        spec:
          tolerations: [{key: gpu, operator: Exists}]
          volumes: [{name: data, hostPath: {path: /scratch}}, {name: keys, secret: {defaultMode: 0400}}]
          containers:
            - {name: proxy, image: proxy}
            - {name: node, env: [{name: A, value: b}], resources: {limits: {memory: 1Gi}}}
    """
    pod = pod_of(template=template)
    node, proxy = pod["spec"]["containers"]
    assert pod["metadata"]["labels"] == {**pod_of()["metadata"]["labels"], "team": "vision"}
    assert pod["spec"]["tolerations"] == [{"key": "gpu", "operator": "Exists"}]
    assert pod["spec"]["volumes"] == [
        {"name": "shm", "emptyDir": {"medium": "Memory"}},
        {"name": "data", "hostPath": {"path": "/scratch"}},
        {"name": "keys", "secret": {"defaultMode": 0o400}},
    ]
    assert [variable["name"] for variable in node["env"]] == ["P2P_JOIN_COMMAND", "NVIDIA_VISIBLE_DEVICES", "A"]
    assert node["resources"]["limits"] == {"cpu": "1000m", "memory": "1Gi"}
    assert proxy == {"name": "proxy", "image": "proxy"}


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("pod.yaml", "not the name of a file"),
        ("spec: [", "is not YAML"),
        ("spec: {}\nspec: {}", "line 2: spec is there twice"),
        ("tolerations: []", "only `metadata` and `spec`"),
        ("kind: Deployment", "part of a Pod"),
        ("spec: []", "spec must be a mapping"),
        ("metadata: {labels: {day: 2026-01-01}}", "put it in quotes"),
        ("metadata: {labels: {p2p-orchestrator/pool: x}}", "must not set labels"),
        ("metadata: {namespace: x}", "use the option namespace"),
        ("spec: {restartPolicy: Always}", "must not set spec.restartPolicy"),
        ("spec: {containers: [{env: []}]}", "each have a name"),
        ("spec: {containers: [{name: main}]}", "the node's is named 'node'"),
        ("spec: {containers: [{name: node, image: x}]}", "use the option image"),
        ("spec: {containers: [{name: node, env: {}}]}", "each have a name"),
    ],
)
def test_invalid_template_is_rejected(template, message):
    with pytest.raises(ValidationError, match=message):
        pod_of(template=template)


def scheduled(state, phase="Running", metadata=None, **status):
    statuses = [{"name": "node", "state": state}]
    status = {"phase": phase, "containerStatuses": statuses, **status}
    return {"metadata": metadata or {}, "spec": {"nodeName": "host"}, "status": status}


UNSCHEDULABLE = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes"}
EVICTED = {"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"}
STATUSES = {
    "unschedulable": (
        {"metadata": {}, "spec": {}, "status": {"phase": "Pending", "conditions": [UNSCHEDULABLE]}},
        Listed(Presence.QUEUED, "Unschedulable: 0/3 nodes"),
    ),
    "image": (
        scheduled({"waiting": {"reason": "ErrImagePull", "message": "not found"}}, "Pending"),
        Listed(Presence.RUNNING, "ErrImagePull: not found"),
    ),
    "running": (scheduled({"running": {}}), Listed()),
    "handing over": (
        scheduled({"running": {}}, metadata={"deletionTimestamp": "now"}, conditions=[EVICTED]),
        Listed(Presence.RUNNING, "EvictionByEvictionAPI"),
    ),
    "out of memory": (
        scheduled({"terminated": {"exitCode": 137, "reason": "OOMKilled"}}, "Failed"),
        Listed(Presence.ENDED, "the container node exited with code 137 (OOMKilled)"),
    ),
    "node pressure": (
        scheduled({}, "Failed", reason="Evicted", message="low on memory"),
        Listed(Presence.ENDED, "Evicted: low on memory", is_providers_doing=True),
    ),
    "succeeded": (scheduled({"terminated": {"exitCode": 0}}, "Succeeded"), Listed(Presence.ENDED, "the node exited")),
    "only a sidecar runs": (scheduled({"terminated": {"exitCode": 0}}), Listed(Presence.ENDED, "the node exited")),
}


@pytest.mark.parametrize(("pod", "expected"), STATUSES.values(), ids=STATUSES)
def test_status_of_a_pod(pod, expected):
    assert kubernetes.pod_status(pod) == expected
