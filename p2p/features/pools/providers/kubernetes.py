"""A provider whose machines are Kubernetes Pods. It calls ``kubectl``.

The join command is in a Secret that is created after the Pod, and owned by it. Kubernetes therefore deletes the Secret
with the Pod, and a leader that dies between the two calls leaves only a Pod, which is listed and released like any
machine that does not join. `kubernetes_pod` builds the objects, and `kubernetes_status` reads them.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Mapping
from tempfile import TemporaryFile
from typing import Any

from coordination.errors import InvalidInput
from coordination.pools.records import Listed, Pool
from p2p.features.pools.providers import kubernetes_pod, kubernetes_status
from p2p.features.pools.providers.base import MAX_MESSAGE_CHARS, Provider, ProviderError
from p2p.features.pools.providers.kubernetes_pod import KubernetesOptions, Object

KUBECONFIG = "KUBECONFIG"  # as a secret of the pool, the content of the file and not its path
LOG_LINES = 20


class KubernetesProvider(Provider):
    Options = KubernetesOptions
    WHERE = ("context", "namespace")

    def __init__(self, pool: Pool, label: str, secrets: Mapping[str, str]) -> None:
        super().__init__(pool, label, secrets)
        self.options = KubernetesOptions.model_validate(pool.options, strict=False)

    @classmethod
    def check(cls, pool: Pool) -> None:
        grace = KubernetesOptions.model_validate(pool.options, strict=False).grace_seconds
        if pool.wall_seconds is not None and pool.wall_seconds <= grace:
            raise InvalidInput("wall_seconds", f"must be longer than the option grace_seconds, which is {grace:g} s")

    async def up(self, name: str, join_command: str) -> None:
        pod = kubernetes_pod.pod(name, self.pool, label=self.label, options=self.options)
        uid = await self._kubectl("create", "--filename=-", "--output=jsonpath={.metadata.uid}", stdin=json.dumps(pod))
        secret = kubernetes_pod.secret(pod, uid.strip(), join_command)
        await self._kubectl("create", "--filename=-", "--output=name", stdin=json.dumps(secret))

    async def down(self, name: str) -> None:
        await self._kubectl("delete", "pods", *self._selectors(name), "--wait=false")

    async def list(self) -> dict[str, Listed]:
        return {name: kubernetes_status.listed(pod) for name, pod in (await self._pods()).items()}

    async def explain(self, name: str) -> str:
        pod = (await self._pods(name)).get(name)
        if pod is None:
            return ""
        status, output = kubernetes_status.listed(pod).message, kubernetes_status.termination_message(pod)
        if not output and kubernetes_status.has_started(pod):
            try:
                output = await self._kubectl(
                    "logs", name, f"--container={kubernetes_pod.CONTAINER}", f"--tail={LOG_LINES}"
                )
            except ProviderError as error:
                output = str(error)
        room = max(MAX_MESSAGE_CHARS - len(status) - 2, MAX_MESSAGE_CHARS // 2)
        return ": ".join(filter(None, [status, output.strip()[-room:]]))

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
        try:
            with TemporaryFile() as file:  # it has no name, so a leader that is killed leaves no credentials behind
                await asyncio.to_thread(os.pwrite, file.fileno(), self.secrets[KUBECONFIG].encode(), 0)
                path = f"/proc/{os.getpid()}/fd/{file.fileno()}"
                argv.append(f"--kubeconfig={path}")
                return await self.run(argv, stdin=stdin, env={KUBECONFIG: path}, what=f"kubectl {verb}")
        except OSError as error:
            raise ProviderError(f"cannot write the kubeconfig to a temporary file: {error.strerror}") from None
