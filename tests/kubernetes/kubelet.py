"""A stand-in for the kubelet. It runs the command of each Pod's first container, unchanged, and reports its status.

A Pod gets its own network, process and mount namespaces, its volumes and its variables. It has no image: it sees this
machine's files, and runs as root and without resource limits. A shared /etc/hosts replaces the cluster's DNS.
"""

from __future__ import annotations

import base64
import contextlib
import datetime
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from tests.cluster.netns import Net
from tests.kubernetes.control_plane import HOST_IN_PODS, ControlPlane
from tests.kubernetes.kubelet_servers import api_relay, log_server
from tests.lab import packages

NODE = "stand-in"
MISSING_IMAGE = "no-such-image"
CAPACITY = {"cpu": "64", "memory": "256Gi", "ephemeral-storage": "1Ti", "nvidia.com/gpu": "4", "pods": "100"}
ADDRESSES = 8


class NotFound(Exception):
    """A Secret or a ConfigMap that a Pod needs."""


@dataclass
class Container:
    process: subprocess.Popen[bytes]  # `unshare`, whose child is the Pod's process 1
    slot: str  # its network namespace
    folder: Path
    started: float
    hostnames: str
    terminated: float | None = None  # when it got SIGTERM
    probe_at: float = 0.0
    is_ready: bool = False

    def main(self) -> psutil.Process | None:
        """The container's command, once the volumes are mounted."""
        with contextlib.suppress(psutil.Error, IndexError):
            if (self.folder / "mounted").exists():
                return psutil.Process(self.process.pid).children()[0].children()[0]
        return None

    def log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")


class Kubelet:
    """`environment` stands for the variables of the image. `logs` keeps the newest container of each Pod's name."""

    def __init__(self, plane: ControlPlane, folder: Path, net: Net) -> None:
        self.plane, self.folder, self.net = plane, folder, net
        self.environment = {
            "PATH": f"{Path(sys.executable).parent}:{packages.kubernetes()}:/usr/bin:/bin:/usr/sbin",
            "HOME": "/run/home",
            "KUBERNETES_SERVICE_HOST": HOST_IN_PODS,
            "KUBERNETES_SERVICE_PORT": str(plane.port),
        }
        self.containers: dict[str, Container] = {}  # by the Pod's uid
        self.logs: dict[str, Container] = {}
        self.outside = net.addresses["pod0"].rpartition(".")[0] + ".1"  # where the Pods reach the test's own processes
        self._free = list(net.addresses)
        self._reported: dict[str, Any] = {}
        (folder / "hosts").touch()
        self._write_hosts()

    def sync(self) -> None:
        status, found = self.plane.request("GET", f"/api/v1/pods?fieldSelector=spec.nodeName={NODE}")
        assert status == 200, found
        pods = {pod["metadata"]["uid"]: pod for pod in found["items"]}
        for uid in self.containers.keys() - pods.keys():
            self.remove(uid)
        for pod in pods.values():
            self._sync(pod)

    def remove(self, uid: str) -> None:
        container = self.containers.pop(uid)
        container.process.kill()
        container.process.wait()
        self._free.append(container.slot)  # last, so that a Pod that is created again gets another address
        self._write_hosts()

    def _sync(self, pod: Any) -> None:
        metadata, container = pod["metadata"], self.containers.get(pod["metadata"]["uid"])
        if container is not None and container.process.poll() is None:
            self._supervise(pod, container)
        elif "deletionTimestamp" in metadata:
            self.plane.request(
                "DELETE", _path(pod), {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}}
            )
        elif container is not None:
            code = container.process.returncode
            ended = {"exitCode": code, "reason": "Completed"}
            if code:
                ended |= {"reason": "Error", "message": container.log()[-2_048:]}
            self._report(pod, "Failed" if code else "Succeeded", {"terminated": ended})
        elif pod["spec"]["containers"][0]["image"] == MISSING_IMAGE:
            self._report(pod, "Pending", {"waiting": {"reason": "ErrImagePull", "message": "image not found"}})
        else:
            try:
                self._start(pod)
            except NotFound as error:
                waiting = {"reason": "CreateContainerConfigError", "message": str(error)}
                self._report(pod, "Pending", {"waiting": waiting})

    def _supervise(self, pod: Any, container: Container) -> None:
        spec, now, main = pod["spec"], time.monotonic(), container.main()
        is_overdue = now > container.started + spec.get("activeDeadlineSeconds", float("inf"))
        if container.terminated is None and main and (is_overdue or "deletionTimestamp" in pod["metadata"]):
            container.terminated = now
            with contextlib.suppress(psutil.Error):
                main.send_signal(signal.SIGTERM)
        grace = pod["metadata"].get("deletionGracePeriodSeconds", spec["terminationGracePeriodSeconds"])
        if container.terminated is not None and now > container.terminated + grace:
            container.process.kill()
        probe = spec["containers"][0].get("readinessProbe")
        if probe is None:
            container.is_ready = True
        elif main and now > container.probe_at:
            container.probe_at = now + probe["periodSeconds"]
            container.is_ready = self.run_in(container, *probe["exec"]["command"]).returncode == 0
        self._report(pod, "Running", {"running": {}}, is_ready=container.is_ready)

    def run_in(self, container: Container, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command in the namespaces of a container and with its variables, as ``kubectl exec`` does."""
        try:
            first = psutil.Process(container.process.pid).children()[0]
            enter, env = ["nsenter", f"--target={first.pid}", "--mount", "--net", "--pid"], first.environ()
        except (psutil.Error, IndexError):
            return subprocess.CompletedProcess(command, 1, "", "the container is not running")
        return subprocess.run([*enter, *command], env=env, capture_output=True, text=True)

    def _report(self, pod: Any, phase: str, state: Any, *, is_ready: bool = False) -> None:
        spec, uid = pod["spec"]["containers"][0], pod["metadata"]["uid"]
        if self._reported.get(uid) == (phase, state, is_ready):
            return
        self._reported[uid] = (phase, state, is_ready)
        now = f"{datetime.datetime.now(datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"
        container_status = {"name": spec["name"], "image": spec["image"], "imageID": "", "restartCount": 0}
        status = {
            "phase": phase,
            "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}],
            "containerStatuses": [{**container_status, "state": state, "ready": is_ready}],
        }
        code, response = self.plane.request("PATCH", f"{_path(pod)}/status", {"status": status})
        assert code in (200, 404), response

    def _start(self, pod: Any) -> None:
        metadata, spec = pod["metadata"], pod["spec"]["containers"][0]
        variables: dict[str, str] = {}
        for variable in spec.get("env", ()):
            variables[variable["name"]] = (
                self._value(pod, variable) if "valueFrom" in variable else _expand(variable["value"], variables)
            )
        command = [_expand(word, variables) for word in (*spec["command"], *spec.get("args", ()))]
        folder = self.folder / f"{metadata['name']}-{metadata['uid'][:8]}"
        folder.mkdir(exist_ok=True)
        lines = ["mount -t tmpfs none /run", "mount -t tmpfs none /var/lib", "mkdir /run/home"]
        lines.append(shlex.join(["mount", "--bind", str(self.folder / "hosts"), "/etc/hosts"]))
        volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        for mount in spec["volumeMounts"]:
            source = self._volume(pod, volumes[mount["name"]], folder)
            lines.append(shlex.join(["mount", "--bind", "--mkdir", str(source), mount["mountPath"]]))
        # The shell stays as process 1 and reaps orphans, like the Pod's own. When it exits, the kernel kills the rest.
        lines += [f": > {shlex.quote(str(folder))}/mounted", f"cd {spec.get('workingDir', '/')}", '"$@"', "exit $?"]
        slot = self._free.pop(0)
        unshare = [*self.net.prefix(slot), "unshare", "--mount-proc", "--pid", "--kill-child"]
        with (folder / "log").open("wb") as log:
            process = subprocess.Popen(
                [*unshare, "sh", "-ec", "\n".join(lines), "sh", *command],
                env=self.environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        host = f"{metadata['name']}.{pod['spec'].get('subdomain', 'none')}"
        container = Container(process, slot, folder, time.monotonic(), f"{host} {host}.{metadata['namespace']}.svc")
        self.containers[metadata["uid"]] = self.logs[metadata["name"]] = container
        self._write_hosts()

    def _value(self, pod: Any, variable: Any) -> str:
        source = variable["valueFrom"]
        if key := source.get("secretKeyRef"):
            return self._data(pod, "secret", key["name"])[key["key"]]
        return str(pod["metadata"][source["fieldRef"]["fieldPath"].removeprefix("metadata.")])

    def _data(self, pod: Any, kind: str, name: str) -> dict[str, str]:
        status, found = self.plane.request("GET", f"/api/v1/namespaces/{pod['metadata']['namespace']}/{kind}s/{name}")
        if status == 404:
            raise NotFound(f'{kind} "{name}" not found')
        decode = (lambda text: base64.b64decode(text).decode()) if kind == "secret" else str
        return {key: decode(value) for key, value in found["data"].items()}

    def _volume(self, pod: Any, volume: Any, folder: Path) -> Path:
        """A claim's folder outlives the Pod. Volumes of other kinds than these are empty."""
        claim = volume.get("persistentVolumeClaim")
        path = self.folder / claim["claimName"] if claim else folder / volume["name"]
        path.mkdir(exist_ok=True)
        if source := volume.get("secret") or volume.get("configMap"):
            kind, name = ("secret", source["secretName"]) if "secret" in volume else ("configmap", source["name"])
            data = self._data(pod, kind, name)
            for item in source.get("items") or [{"key": key, "path": key} for key in data]:
                (path / item["path"]).write_text(data[item["key"]])
                (path / item["path"]).chmod(source["defaultMode"])
        elif "projected" in volume:
            self._write_service_account(pod, path)
        return path

    def _write_service_account(self, pod: Any, folder: Path) -> None:
        namespace, account = pod["metadata"]["namespace"], pod["spec"]["serviceAccountName"]
        _, issued = self.plane.request("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token", {})
        (folder / "token").write_text(issued["status"]["token"])
        (folder / "namespace").write_text(namespace)
        (folder / "ca.crt").write_bytes(self.plane.authority.ca.read_bytes())

    def _write_hosts(self) -> None:
        """In place and never shorter, because the Pods have the file mounted and may be reading it."""
        lines = [
            f"{self.net.addresses[container.slot]} {container.hostnames}" for container in self.containers.values()
        ]
        with (self.folder / "hosts").open("r+") as file:
            file.write("\n".join(["127.0.0.1 localhost", f"{self.outside} {HOST_IN_PODS}", *lines]).ljust(4_095) + "\n")


def _path(pod: Any) -> str:
    return f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"


def _expand(word: str, variables: dict[str, str]) -> str:
    """Replaces ``$(NAME)`` and ``$$`` as Kubernetes does."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", word)


@contextlib.contextmanager
def running_kubelet(plane: ControlPlane, folder: Path) -> Iterator[Kubelet]:
    """Registers one Kubernetes node, and runs its Pods until the context exits."""
    with contextlib.ExitStack() as stack:
        net = stack.enter_context(contextlib.closing(Net(f"pod{number}" for number in range(ADDRESSES))))
        kubelet, stopped = Kubelet(plane, folder, net), threading.Event()
        stack.callback(lambda: [kubelet.remove(uid) for uid in list(kubelet.containers)])
        server = stack.enter_context(log_server(plane, lambda pod: kubelet.logs[pod].log()))
        relay = stack.enter_context(api_relay(plane, kubelet.outside))
        status = {
            "capacity": CAPACITY,
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": server.server_port}},
        }
        assert plane.request("POST", "/api/v1/nodes", {"metadata": {"name": NODE}, "status": status})[0] == 201

        def sync() -> None:
            while not stopped.wait(0.3):
                kubelet.sync()

        for run, stop in (
            *((listener.serve_forever, listener.shutdown) for listener in (server, relay)),
            (sync, stopped.set),
        ):
            thread = threading.Thread(target=run)
            thread.start()
            stack.callback(thread.join)
            stack.callback(stop)
        yield kubelet
