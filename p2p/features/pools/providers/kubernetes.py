"""A provider whose machines are Kubernetes Pods. It calls ``kubectl``.

The join command is in a Secret that is created after the Pod, and owned by it. Kubernetes therefore deletes the Secret
with the Pod, and a leader that dies between the two calls leaves only a Pod, which is listed and released like any
machine that does not join. `kubernetes_pod` builds the objects.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from typing import Any

from coordination.pools.records import Listed, MachinePool, Presence
from p2p.features.pools.providers import kubernetes_pod
from p2p.features.pools.providers.base import Provider, ProviderError, explanation, secret_file
from p2p.features.pools.providers.kubernetes_pod import CONTAINER, KubernetesOptions, Object

KUBECONFIG = "KUBECONFIG"  # as a secret of the pool, the content of the file and not its path
LOG_LINES = 20
_ORDINARY_WAITS = frozenset({"ContainerCreating", "PodInitializing"})


class KubernetesProvider(Provider):
    Options = KubernetesOptions
    WHERE = ("context", "namespace")

    def __init__(self, pool: MachinePool, label: str, secrets: Mapping[str, str]) -> None:
        super().__init__(pool, label, secrets)
        self.options = KubernetesOptions.model_validate(pool.options, strict=False)

    async def up(self, name: str, join_command: str) -> None:
        pod = kubernetes_pod.pod(name, self.pool, label=self.label, options=self.options)
        uid = await self._kubectl("create", "--filename=-", "--output=jsonpath={.metadata.uid}", stdin=json.dumps(pod))
        secret = kubernetes_pod.secret(pod, uid.strip(), join_command)
        await self._kubectl("create", "--filename=-", "--output=name", stdin=json.dumps(secret))

    async def down(self, name: str) -> None:
        await self._kubectl("delete", "pods", *self._selectors(name), "--wait=false")

    async def list(self) -> dict[str, Listed]:
        return {name: pod_status(pod) for name, pod in (await self._pods()).items()}

    async def explain(self, name: str) -> str:
        pod = (await self._pods(name)).get(name)
        if pod is None:
            return ""
        status, output = pod_status(pod).message, termination_message(pod)
        if not output and has_started(pod):
            try:
                output = await self._kubectl("logs", name, f"--container={CONTAINER}", f"--tail={LOG_LINES}")
            except ProviderError as error:
                output = str(error)
        return explanation(status, output.strip())

    def _selectors(self, name: str | None) -> tuple[str, ...]:
        """A name alone is never used, because a Pod of that name may belong to another owner."""
        labels = ",".join(map("=".join, kubernetes_pod.pool_labels(self.pool, self.label).items()))
        return (f"--selector={labels}", *([f"--field-selector=metadata.name={name}"] if name else []))

    async def _pods(self, name: str | None = None) -> dict[str, Object]:
        text = await self._kubectl("get", "pods", *self._selectors(name), "--output=json")
        try:
            found: Any = await asyncio.to_thread(json.loads, text)
            return {pod["metadata"]["name"]: pod for pod in found["items"]}
        except (ValueError, KeyError, TypeError):
            raise ProviderError(f"kubectl get did not print a list of Pods: {text[:200]!r}") from None

    async def _kubectl(self, verb: str, *arguments: str, stdin: str = "") -> str:
        """There is no --request-timeout, with which kubectl ignores the service account of the Pod that it runs in."""
        argv = ["kubectl", verb, *arguments, f"--namespace={self.options.namespace}"]
        if self.options.context:
            argv.append(f"--context={self.options.context}")
        if KUBECONFIG not in self.secrets:
            return await self.run(argv, stdin=stdin, what=f"kubectl {verb}")
        async with secret_file("kubeconfig", self.secrets[KUBECONFIG]) as path:
            argv.append(f"--kubeconfig={path}")
            return await self.run(argv, stdin=stdin, env={KUBECONFIG: path}, what=f"kubectl {verb}")


def pod_status(pod: Object) -> Listed:
    """A Pod that is being deleted has not ended, because its node uses the grace period to hand over its jobs."""
    status = pod.get("status", {})
    if status.get("phase") in ("Succeeded", "Failed") or "terminated" in _state(pod):
        return Listed(Presence.ENDED, _why_ended(pod), is_providers_doing=bool(_disruption(pod)))
    if not pod.get("spec", {}).get("nodeName"):
        return Listed(Presence.QUEUED, _condition(pod, "PodScheduled", "False") or "the Pod is not scheduled yet")
    if pod["metadata"].get("deletionTimestamp"):
        return Listed(Presence.RUNNING, _condition(pod, "DisruptionTarget", "True") or "the Pod is terminating")
    waits = [container.get("state", {}).get("waiting", {}) for container in _containers(pod)]
    problems = [_described(wait) for wait in waits if wait and wait.get("reason") not in _ORDINARY_WAITS]
    if not problems and not has_started(pod):
        return Listed(Presence.RUNNING, "the Pod is pulling its image, mounting its volumes or initializing")
    return Listed(Presence.RUNNING, "; ".join(problems))


def has_started(pod: Object) -> bool:
    """Whether the node's container has a log."""
    return not _state(pod).keys().isdisjoint(("running", "terminated"))


def termination_message(pod: Object) -> str:
    """The end of the log of the first container that failed, as the kubelet recorded it."""
    return str(_failure(pod).get("terminated", {}).get("message", ""))


def _disruption(pod: Object) -> str:
    """Why Kubernetes itself has ended the Pod, as after an eviction or the loss of its host."""
    return _described(pod.get("status", {})) or _condition(pod, "DisruptionTarget", "True")


def _why_ended(pod: Object) -> str:
    if why := _disruption(pod):
        return why
    failure = _failure(pod)
    if not failure:
        return "the node exited" if has_started(pod) else "the Pod ended before its node started"
    ended = failure["terminated"]
    reason = "" if ended.get("reason", "Error") == "Error" else f" ({ended['reason']})"
    return f"the container {failure['name']} exited with code {ended['exitCode']}{reason}"


def _failure(pod: Object) -> Object:
    """The name and the state of the first container that failed, if any."""
    states = ({"name": container["name"], **container.get("state", {})} for container in _containers(pod))
    return next((state for state in states if state.get("terminated", {}).get("exitCode")), {})


def _containers(pod: Object) -> list[Object]:
    status = pod.get("status", {})
    return [*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())]


def _state(pod: Object) -> Object:
    return next((container.get("state", {}) for container in _containers(pod) if container["name"] == CONTAINER), {})


def _condition(pod: Object, kind: str, value: str) -> str:
    conditions = pod.get("status", {}).get("conditions", ())
    return next(
        (
            _described(condition)
            for condition in conditions
            if (condition["type"], condition["status"]) == (kind, value)
        ),
        "",
    )


def _described(part: Object) -> str:
    return ": ".join(filter(None, [part.get("reason"), part.get("message")]))
