"""etcd and Kubernetes' own API server, scheduler and controllers, on loopback and with no cloud provider."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import secrets
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from tests.support.certificates import Authority
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port

HOST_IN_PODS = "api-server"
CONTROLLERS = (
    "garbagecollector,statefulset,disruption,persistentvolume-binder,serviceaccount,serviceaccount-token,"
    "root-ca-cert-publisher"
)


class ControlPlane:
    """`kubeconfig` is the file of an administrator."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.port, self.token = folder, free_port(), secrets.token_hex(16)
        self.authority = Authority(folder / "pki")
        self.kubeconfig = folder / "kubeconfig"
        self.kubeconfig.write_text(self.kubeconfig_with(self.token))
        self._tls = ssl.create_default_context(cafile=self.authority.ca)

    def kubeconfig_with(self, token: str) -> str:
        cluster = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.authority.ca)}
        return yaml.safe_dump(
            {
                "apiVersion": "v1",
                "kind": "Config",
                "current-context": "test",
                "clusters": [{"name": "test", "cluster": cluster}],
                "users": [{"name": "test", "user": {"token": token}}],
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            }
        )

    def kubectl(self, *words: object, stdin: str = "") -> str:
        """Fails the test on an error or a warning."""
        command = ["kubectl", f"--kubeconfig={self.kubeconfig}", "--warnings-as-errors", *map(str, words)]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=4 * HUNG)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def request(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Much cheaper than kubectl. PATCH is a strategic merge."""
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, timeout=2 * HUNG, context=self._tls)
        with contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
        return response.status, json.loads(text) if text.startswith(b"{") else text

    def objects(self, namespace: str, kind: str) -> dict[str, Any]:
        status, found = self.request("GET", f"/api/v1/namespaces/{namespace}/{kind}")
        assert status == 200, found
        return {resource["metadata"]["name"]: resource for resource in found["items"]}

    def evict(self, namespace: str, pod: str) -> int:
        """Calls the Eviction API, as ``kubectl drain`` does, and returns the status."""
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return self.request("POST", f"/api/v1/namespaces/{namespace}/pods/{pod}/eviction", body)[0]

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError):
            return self.request("GET", "/readyz")[0] == 200
        return False


@contextlib.contextmanager
def control_plane(folder: Path) -> Iterator[ControlPlane]:
    """Its programs must be on PATH."""
    plane = ControlPlane(folder)
    cert, key = plane.authority.issue("apiserver", host=HOST_IN_PODS)
    (folder / "tokens.csv").write_text(f"{plane.token},admin,admin,system:masters\n")
    etcd, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    client = {"kubeconfig": plane.kubeconfig, "leader-elect": "false", "secure-port": 0}
    with contextlib.ExitStack() as stack:

        def start(program: str, flags: dict[str, object]) -> subprocess.Popen[bytes]:
            command = [program, *(f"--{name}={value}" for name, value in flags.items())]
            log = stack.enter_context((folder / f"{program}.log").open("wb"))
            env = {"PATH": os.environ["PATH"]}
            process = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log, env=env))
            stack.callback(process.kill)
            return process

        urls = {"listen-client-urls": etcd, "advertise-client-urls": etcd, "listen-peer-urls": peer}
        start("etcd", {"data-dir": folder / "etcd", **urls})
        server = start(
            "kube-apiserver",
            {
                "etcd-servers": etcd,
                "bind-address": "127.0.0.1",
                "advertise-address": "127.0.0.1",
                "endpoint-reconciler-type": "none",  # it rejects a loopback address
                "secure-port": plane.port,
                "tls-cert-file": cert,
                "tls-private-key-file": key,
                "token-auth-file": folder / "tokens.csv",
                "authorization-mode": "RBAC",
                "service-account-issuer": "https://127.0.0.1",
                "service-account-key-file": cert,
                "service-account-signing-key-file": key,
                "service-cluster-ip-range": "10.96.0.0/24",
                "enable-admission-plugins": "OwnerReferencesPermissionEnforcement",  # as on OpenShift
                "disable-admission-plugins": "TaintNodesByCondition",  # no controller would remove the taint
            },
        )
        wait_until(lambda: server.poll() is not None or plane.is_ready(), seconds=180, every=0.5)
        assert server.poll() is None, (folder / "kube-apiserver.log").read_text()[-3_000:]
        accounts = {"service-account-private-key-file": key, "root-ca-file": plane.authority.ca}
        start("kube-controller-manager", {**client, **accounts, "controllers": CONTROLLERS})
        start("kube-scheduler", client)
        yield plane
