"""Reads the status of a pool's Pod."""

from __future__ import annotations

from coordination.pools.records import Listed, Presence
from p2p.features.pools.providers.kubernetes_pod import CONTAINER, Object

_ORDINARY_WAITS = frozenset({"ContainerCreating", "PodInitializing"})


def listed(pod: Object) -> Listed:
    """A Pod that is being deleted has not ended, because its node uses the grace period to hand over its jobs."""
    status = pod.get("status", {})
    if status.get("phase") in ("Succeeded", "Failed") or "terminated" in _state(pod):
        return Listed(Presence.ENDED, _why_ended(pod))
    if not pod.get("spec", {}).get("nodeName"):
        return Listed(Presence.QUEUED, _condition(pod, "PodScheduled", "False") or "the Pod is not scheduled yet")
    if pod["metadata"].get("deletionTimestamp"):
        return Listed(Presence.RUNNING, _condition(pod, "DisruptionTarget", "True") or "the Pod is terminating")
    waits = [one.get("state", {}).get("waiting", {}) for one in _containers(pod)]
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


def _why_ended(pod: Object) -> str:
    if why := _described(pod.get("status", {})) or _condition(pod, "DisruptionTarget", "True"):
        return why
    failure = _failure(pod)
    if not failure:
        return "the node exited" if has_started(pod) else "the Pod ended before its node started"
    ended = failure["terminated"]
    reason = "" if ended.get("reason", "Error") == "Error" else f" ({ended['reason']})"
    return f"the container {failure['name']} exited with code {ended['exitCode']}{reason}"


def _failure(pod: Object) -> Object:
    """The name and the state of the first container that failed, if any."""
    states = ({"name": one["name"], **one.get("state", {})} for one in _containers(pod))
    return next((state for state in states if state.get("terminated", {}).get("exitCode")), {})


def _containers(pod: Object) -> list[Object]:
    status = pod.get("status", {})
    return [*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())]


def _state(pod: Object) -> Object:
    return next((one.get("state", {}) for one in _containers(pod) if one["name"] == CONTAINER), {})


def _condition(pod: Object, kind: str, value: str) -> str:
    conditions = pod.get("status", {}).get("conditions", ())
    return next((_described(one) for one in conditions if (one["type"], one["status"]) == (kind, value)), "")


def _described(part: Object) -> str:
    return ": ".join(filter(None, [part.get("reason"), part.get("message")]))
