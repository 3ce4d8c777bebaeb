"""The Kubernetes provider with a real API server, and with only the permissions of config/kubernetes/pool.yaml."""

from __future__ import annotations

import asyncio
import itertools
import json
import shlex
import sys

import pytest

from coordination.pools.records import Listed, MachinePool, OfferedResources, Presence
from p2p.features.pools.providers import kubernetes_pod
from p2p.features.pools.providers.base import ProviderError
from p2p.features.pools.providers.kubernetes import KubernetesProvider
from tests.kubernetes.kubelet import MISSING_IMAGE
from tests.support.nodes import wait_until

pytestmark = [pytest.mark.campaign("kubernetes"), pytest.mark.usefixtures("kubelet")]

NAMESPACE, LABEL, TOKEN = "p2p-pool", "0123abcd", "the-join-token"
SMALL = OfferedResources(cpus=1, memory_mb=512)
WAITS = "import signal; print('joining', flush=True); signal.pause()"
_numbers = itertools.count(1)


def join_command(code):
    return shlex.join([sys.executable, "-I", "-c", code, TOKEN])


class Machine:
    """The only machine of a new pool, with the provider's calls made synchronous."""

    def __init__(self, secrets, resources=SMALL, label=LABEL, **options):
        options = {"namespace": NAMESPACE, "image": "python", **options}
        pool = MachinePool(
            name=f"k{next(_numbers)}", provider="kubernetes", resources=resources, max_nodes=1, options=options
        )
        self.name, self.provider = f"{pool.name}-{label}-1", KubernetesProvider(pool, label, secrets)

    def up(self, code=WAITS):
        asyncio.run(self.provider.up(self.name, join_command(code)))
        return self

    def down(self):
        asyncio.run(self.provider.down(self.name))

    def explain(self):
        return asyncio.run(self.provider.explain(self.name))

    def listed(self):
        return asyncio.run(self.provider.list()).get(self.name)

    def wait_for(self, text):
        return wait_until(lambda: (listed := self.listed()) and text in listed.message and listed, every=0.5)


@pytest.fixture
def machine(plane, pool_kubeconfig):
    """Makes machines. Afterwards, releasing them must leave no Pod and no Secret."""
    made = []

    def make(**options):
        made.append(Machine({"KUBECONFIG": pool_kubeconfig}, **options))
        return made[-1]

    yield make
    for pod_machine in made:
        pod_machine.down()
    wait_until(lambda: not plane.objects(NAMESPACE, "pods"))
    wait_until(lambda: plane.objects(NAMESPACE, "secrets").keys() == {"p2p-pool"})


def test_pod_runs_the_join_command_which_is_only_in_its_secret(plane, machine):
    pod_machine = machine(resources=OfferedResources(cpus=0.5, memory_mb=512, disk_mb=100, gpus=2)).up()
    wait_until(lambda: pod_machine.explain() == "joining", every=0.5)
    assert pod_machine.listed() == Listed()
    pod = plane.objects(NAMESPACE, "pods")[pod_machine.name]
    assert TOKEN not in json.dumps(pod)
    assert [volume["name"] for volume in pod["spec"]["volumes"]] == ["data", "shm"], "no service account token"
    assert pod["status"]["qosClass"] == "Guaranteed"
    with pytest.raises(ProviderError, match="already exists"):
        pod_machine.up()


def test_unschedulable_pod_is_queued_with_the_message_of_the_scheduler(machine):
    pod_machine = machine(resources=OfferedResources(cpus=1, gpus=8)).up()
    assert pod_machine.wait_for("Insufficient nvidia.com/gpu").presence is Presence.QUEUED


def test_image_that_cannot_be_pulled_is_reported(machine):
    pod_machine = machine(image=MISSING_IMAGE).up()
    assert pod_machine.wait_for("ErrImagePull").presence is Presence.RUNNING
    assert pod_machine.explain() == "ErrImagePull: image not found"


def test_failed_join_is_explained_by_its_output(machine):
    pod_machine = machine().up("print('noise' * 999, flush=True); raise SystemExit('no node could be verified')")
    assert pod_machine.wait_for("exited with code 1").presence is Presence.ENDED
    explanation = pod_machine.explain()
    assert explanation.startswith("the container node exited with code 1: ")
    assert explanation.endswith("no node could be verified")
    assert len(explanation) <= 1_000


def test_evicted_pod_gets_sigterm_and_is_running_until_it_exits(plane, machine):
    code = "import signal as s\ns.signal(s.SIGTERM, lambda n, _: print('notice', flush=True))\n"
    code += "print('joining', flush=True); s.pause(); s.pause()"
    pod_machine = machine(grace_seconds="10m").up(code)
    wait_until(lambda: pod_machine.explain() == "joining", every=0.5)
    assert plane.evict(NAMESPACE, pod_machine.name) == 201
    wait_until(lambda: pod_machine.explain().endswith("notice"), every=0.5)
    pod_machine.down()
    assert pod_machine.wait_for("Eviction").presence is Presence.RUNNING
    assert plane.objects(NAMESPACE, "pods")[pod_machine.name]["metadata"]["deletionGracePeriodSeconds"] == 600
    plane.kubectl("delete", "pod", pod_machine.name, "--namespace", NAMESPACE, "--now")
    assert (pod_machine.listed(), pod_machine.explain()) == (None, "")


def test_pod_of_a_leader_that_died_before_the_secret_is_listed(machine, monkeypatch):
    monkeypatch.setattr(kubernetes_pod, "secret", lambda *_: 1 / 0)
    pod_machine = machine()
    with pytest.raises(ZeroDivisionError):
        pod_machine.up()
    pod_machine.wait_for(f'secret "{pod_machine.name}" not found')


def test_secret_that_arrives_after_its_pod_was_deleted_is_collected(plane, machine, monkeypatch):
    pod_machine, secret = machine(), kubernetes_pod.secret

    def late(*arguments):
        plane.kubectl("delete", "pod", pod_machine.name, "--namespace", NAMESPACE)
        return secret(*arguments)

    monkeypatch.setattr(kubernetes_pod, "secret", late)
    pod_machine.up()


def test_pods_without_our_labels_are_not_touched(plane, machine):
    ours, other = machine(), machine(label="ffffffff").up()
    plane.kubectl("run", ours.name, "--namespace", NAMESPACE, "--image", MISSING_IMAGE)
    with pytest.raises(ProviderError, match="already exists"):
        ours.up()
    foreign = KubernetesProvider(other.provider.pool, LABEL, other.provider.secrets)
    ours.down()
    asyncio.run(foreign.down(other.name))
    assert (ours.listed(), ours.explain(), asyncio.run(foreign.list())) == (None, "", {})
    pods = plane.objects(NAMESPACE, "pods")
    assert {name for name, pod in pods.items() if "deletionTimestamp" not in pod["metadata"]} == {ours.name, other.name}
    plane.kubectl("delete", "pod", ours.name, "--namespace", NAMESPACE)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"template": "spec: {toleration: []}"}, 'unknown field "spec.toleration"'),
        ({"template": "spec: {hostNetwork: true}"}, "violates PodSecurity"),
        ({"namespace": "default"}, "cannot create resource"),
        ({"context": "elsewhere"}, "elsewhere"),
    ],
)
def test_rejected_pod_is_an_error_with_the_reason(pool_kubeconfig, options, message):
    with pytest.raises(ProviderError, match=message):
        Machine({"KUBECONFIG": pool_kubeconfig}, **options).up()


def test_list_is_an_error_and_not_empty_when_the_token_is_rejected(plane):
    with pytest.raises(ProviderError, match=r"logged in|credentials"):
        Machine({"KUBECONFIG": plane.kubeconfig_with("expired")}).listed()
