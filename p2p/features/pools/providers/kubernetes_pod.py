"""The options of a Kubernetes pool, and the Pod and the Secret of one of its machines."""

from __future__ import annotations

import json
import math
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field

from config import documents
from coordination.jobs.field_types import Seconds, StrictModel, Text
from coordination.pools.records import MachinePool, OfferedResources

Object = dict[str, Any]

CONTAINER = "node"
FOLDER = "/var/lib/p2p"
JOIN_VARIABLE = "P2P_JOIN_COMMAND"
LABEL_PREFIX = "p2p-orchestrator/"
MAX_TEMPLATE_CHARS = 64 << 10
# The fields that a template must not set, each with the alternative if there is one.
_FIXED = {
    "metadata.name": "",
    "metadata.generateName": "",
    "metadata.namespace": "the option namespace",
    "spec.restartPolicy": "",
    "spec.terminationGracePeriodSeconds": "the option grace_seconds",
    "spec.activeDeadlineSeconds": "the pool's wall time",
    f"spec.containers.{CONTAINER}.image": "the option image",
    f"spec.containers.{CONTAINER}.command": "",
    f"spec.containers.{CONTAINER}.args": "",
    f"spec.containers.{CONTAINER}.restartPolicy": "",
    f"spec.containers.{CONTAINER}.env.{JOIN_VARIABLE}": "",
}


def _parse_template(value: Any) -> Any:
    """Accepts YAML text in place of a mapping."""
    if not isinstance(value, str):
        return value
    if len(value) > MAX_TEMPLATE_CHARS:
        raise ValueError(f"must have at most {MAX_TEMPLATE_CHARS:,} characters")
    try:
        documents.parse(value)  # rejects repeated keys
        parsed = documents.parse_standard(value)  # reads `0400` and `yes` as kubectl does
    except documents.Unreadable as error:
        raise ValueError(f"line {error.line}: {error}" if error.line else str(error)) from None
    if not isinstance(parsed, dict):
        raise ValueError('must be the YAML of a Pod, and not the name of a file: template="$(cat pod.yaml)"')
    return parsed


def _check_template(template: Object) -> Object:
    try:
        json.dumps(template, allow_nan=False)
    except (TypeError, ValueError):
        raise ValueError("has a value that JSON lacks, such as a date; put it in quotes") from None
    if template.get("kind", "Pod") != "Pod" or template.keys() - {"apiVersion", "kind", "metadata", "spec"}:
        raise ValueError("must be part of a Pod, with only `metadata` and `spec` at the top")
    for path in ("metadata", "metadata.labels", "spec"):
        if not isinstance(_at(template, path), dict | None):
            raise ValueError(f"{path} must be a mapping")
    for path in ("spec.containers", f"spec.containers.{CONTAINER}.env"):
        if (items := _at(template, path)) is not None and not _is_named_list(items):
            raise ValueError(f"{path} must be a list whose items each have a name")
    for container in _at(template, "spec.containers") or []:
        if container["name"] != CONTAINER and "image" not in container:
            raise ValueError(f"the container {container['name']!r} has no image; the node's is named {CONTAINER!r}")
    for path, alternative in _FIXED.items():
        if _at(template, path) is not None:
            raise ValueError(f"must not set {path}" + (f"; use {alternative}" if alternative else ""))
    if any(str(label).startswith(LABEL_PREFIX) for label in _at(template, "metadata.labels") or {}):
        raise ValueError(f"must not set labels that start with {LABEL_PREFIX}")
    return template


def _at(value: Any, path: str) -> Any:
    """The value at a dotted path, or None. In a list, a step is the name of an item."""
    for step in path.split("."):
        if _is_named_list(value):
            value = {item["name"]: item for item in value}
        value = value.get(step) if isinstance(value, dict) else None
    return value


def _is_named_list(value: Any) -> bool:
    return isinstance(value, list) and all(
        isinstance(element, dict) and isinstance(element.get("name"), str) for element in value
    )


class KubernetesOptions(StrictModel):
    """The values of ``--option`` for the provider ``kubernetes``.

    In ``template``, mappings and containers are merged, and a variable, volume or mount replaces the one of the same
    name. The node's container is ``node``, and its files are in the volume ``data``. Each Pod has the labels
    ``p2p-orchestrator/cluster``, ``p2p-orchestrator/pool`` and ``p2p-orchestrator/machine``.
    """

    namespace: str = Field(pattern=r"^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$", description="namespace of the Pods")
    image: Text = Field(pattern=r"^\S+$", max_length=1_000, description="image with `sh`, and preferably Python")
    context: Text = Field("", max_length=1_000, description="context of the kubeconfig (default: its current one)")
    grace_seconds: Seconds = Field(120, ge=1, le=86_400, description="time for a node to leave after an eviction")
    template: Annotated[Object, BeforeValidator(_parse_template), AfterValidator(_check_template)] = Field(
        default_factory=dict, description="part of a Pod, as YAML, that is merged into each Pod"
    )


def pool_labels(pool: MachinePool, label: str) -> dict[str, str]:
    return {f"{LABEL_PREFIX}cluster": label, f"{LABEL_PREFIX}pool": pool.name}


def pod(name: str, pool: MachinePool, *, label: str, options: KubernetesOptions) -> Object:
    spec = {
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": math.ceil(options.grace_seconds),
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,  # a Service named p2p would set variables such as P2P_PORT
        "shareProcessNamespace": True,  # process 1 is then the Pod's own, which reaps the orphans of jobs
        "containers": [_container(name, pool, options)],
        # The default /dev/shm of 64 MB is too small for PyTorch's data loaders.
        "volumes": [{"name": "data", "emptyDir": {}}, {"name": "shm", "emptyDir": {"medium": "Memory"}}],
    }
    if pool.wall_seconds is not None:
        # Kubernetes counts from before the image is pulled, and the node from the start of its container.
        spec["activeDeadlineSeconds"] = math.ceil(pool.wall_seconds + pool.join_seconds)
    metadata = {"name": name, "labels": {**pool_labels(pool, label), f"{LABEL_PREFIX}machine": name}}
    return _merge({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}, options.template)


def secret(owner: Object, uid: str, join_command: str) -> Object:
    """The Secret of the Pod `owner`, to which the API server gave this `uid`."""
    name = owner["metadata"]["name"]
    reference = {"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "labels": owner["metadata"]["labels"], "ownerReferences": [reference]},
        "immutable": True,
        "stringData": {JOIN_VARIABLE: join_command},
    }


def _container(name: str, pool: MachinePool, options: KubernetesOptions) -> Object:
    resources = pool.resources
    arguments = ["--foreground", "--folder", f"{FOLDER}/node", "--cpus", f"{resources.cpus:g}"]
    arguments += ["--memory-mb", str(resources.memory_mb)] if resources.memory_mb else []
    arguments += ["--set", f"work.notice_seconds={options.grace_seconds:g}"]
    env = [{"name": JOIN_VARIABLE, "valueFrom": {"secretKeyRef": {"name": name, "key": JOIN_VARIABLE}}}]
    if not resources.gpus:  # CUDA images otherwise see all GPUs of their host
        env.append({"name": "NVIDIA_VISIBLE_DEVICES", "value": "void"})
    return {
        "name": CONTAINER,
        "image": options.image,
        "command": ["sh", "-c", _script(pool.wall_seconds), "sh"],
        "args": arguments,
        "env": env,
        "resources": _resources(resources),
        "volumeMounts": [{"name": "data", "mountPath": FOLDER}, {"name": "shm", "mountPath": "/dev/shm"}],  # noqa: S108
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }


def _script(wall_seconds: float | None) -> str:
    """Replaces the shell with the join command, so that it receives SIGTERM. Kubernetes itself interprets ``$(…)``."""
    lines = [f"join=${JOIN_VARIABLE}", f"unset {JOIN_VARIABLE}"]
    if wall_seconds is not None:
        lines += ["now=`date +%s`", f'set -- "$@" --set work.ends_at=`expr "$now" + {math.floor(wall_seconds)}`']
    return "; ".join([*lines, """eval "exec $join" '"$@"'"""])


def _resources(resources: OfferedResources) -> Object:
    """The disk has no limit, because Kubernetes enforces one by evicting the Pod and the node cannot detect it."""
    limits = {"cpu": f"{math.ceil(round(resources.cpus * 1_000, 6))}m"}
    limits |= {"memory": f"{resources.memory_mb}Mi"} if resources.memory_mb else {}
    limits |= {"nvidia.com/gpu": str(resources.gpus)} if resources.gpus else {}
    disk = {"ephemeral-storage": f"{resources.disk_mb}Mi"} if resources.disk_mb else {}
    return {"requests": limits | disk, "limits": limits}


def _merge(ours: Object, template: Object) -> Object:
    """Mappings and containers of the same name are merged. Any other item of a list replaces ours of the same name."""
    merged = dict(ours)
    for key, value in template.items():
        current = ours.get(key)
        if value is None:
            continue
        if isinstance(current, dict) and isinstance(value, dict):
            merged[key] = _merge(current, value)
        elif key == "containers":
            by_name = {element["name"]: element for element in ours[key]}
            by_name |= {element["name"]: _merge(by_name.get(element["name"], {}), element) for element in value}
            merged[key] = list(by_name.values())
        elif current and _is_named_list(current) and _is_named_list(value):
            replaced = {element["name"] for element in value}
            merged[key] = [*(element for element in current if element["name"] not in replaced), *value]
        else:
            merged[key] = value
    return merged
