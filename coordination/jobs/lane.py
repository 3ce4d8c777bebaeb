"""The identity of a lane: everything that placement needs to know about a job, as canonical JSON text. Pure.

The queue stores each distinct text once (`shapes`) and does not interpret it. It contains the submitted requirements,
the required `features`, the hints from failed attempts (`HINTS`), and a `LaneKey` under
``lane``. The key's user is under ``user``.

*Tags* stand for the cached files that a job needs, so that placement can prefer the nodes that have them.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from hashlib import blake2b
from typing import Any, NamedTuple, cast

from config import json_text
from coordination.jobs.lane_caches import lane_cache

ONE_CPU = "one_cpu"  # in a job's spec: it has asked for the default number of CPUs, which its lane omits
INSTANCE_OF = "instance_of"  # the series of a service kind's instance; see `coordination.scheduling.instance_room`
HINTS = ("avoid", "last_resort", "gpu_memory_above_mb")
UNTRUSTED_CODE = "untrusted_code"  # see `commands.Release`. It is shown with the hints, but placement never ignores it
OF_MEMBER = "member"  # the value of `UNTRUSTED_CODE` for an admin's rerun of a member's job; otherwise it is true
# The keys that are not submitted requirements.
_OWN = (
    "lane",
    "user",
    "nodes",
    "prefer",
    "files",
    "features",
    "secrets",
    "lacks_room",
    "part_of",
    INSTANCE_OF,
    UNTRUSTED_CODE,
    *HINTS,
)


class LaneKey(NamedTuple):
    """What makes up a lane besides the requirements. `bound_ms`: the longest that an attempt may take, 0 = no limit."""

    group: str = "default"
    kind: str = "command"
    bound_ms: int = 0
    preemptible: bool = True
    user: str = ""  # empty if the job has none, or its lane was stored without one


class Head(NamedTuple):
    """A pending job as placement sees it: its number, its priority and its lane's number."""

    seq: int
    priority: int
    shape: int


def lane_text(requires: Mapping[str, Any], key: LaneKey, *, nodes: int = 1, prefer: str | None = None) -> str:
    """The canonical text of a lane."""
    lane: dict[str, Any] = {**requires, "lane": list(key[:4])}
    if key.user:
        lane["user"] = key.user
    if nodes > 1:
        lane["nodes"] = nodes
    if prefer is not None:
        lane["prefer"] = prefer
    return json.dumps(lane, sort_keys=True, separators=(",", ":"))


def beside_files(text: str, roots: Collection[str]) -> str:
    """The lane of jobs that also prefer nodes which have these file trees, or cached trees with these tags."""
    lane = json.loads(text)
    lane["files"] = sorted({*lane.get("files", ()), *roots})
    return json.dumps(lane, sort_keys=True, separators=(",", ":"))


def as_component(text: str, job: str, name: str, ports: Collection[int]) -> str:
    """The lane of one component of a job. It listens on these ports, or has them forwarded."""
    lane = {**json.loads(text), "part_of": [job, name, sorted(ports)]}
    return json.dumps(lane, sort_keys=True, separators=(",", ":"))


def as_instance(text: str, series: str) -> str:
    return json.dumps({**json.loads(text), INSTANCE_OF: series}, sort_keys=True, separators=(",", ":"))


def with_secrets(text: str, names: Collection[str]) -> str:
    """The lane of jobs that use these secrets, which decide where they may run."""
    if not names:
        return text
    return json.dumps({**json.loads(text), "secrets": sorted(names)}, sort_keys=True, separators=(",", ":"))


@lane_cache
def secrets_of(text: str) -> tuple[str, ...]:
    """The names that `with_secrets` was given."""
    return tuple(json_text.read(text).get("secrets", ()))


def with_members_code(text: str) -> str:
    """The lane of an admin's jobs that run a member's code."""
    return json.dumps({**json.loads(text), UNTRUSTED_CODE: OF_MEMBER}, sort_keys=True, separators=(",", ":"))


@lane_cache
def untrusted_code_of(text: str) -> bool | str:
    return cast(bool | str, json_text.read(text).get(UNTRUSTED_CODE, False))


def with_features(text: str, features: Collection[str]) -> str:
    """The lane of jobs that also need these features (`coordination.jobs.features`)."""
    return _with_features(text, frozenset(features)) if features else text


@lane_cache
def _with_features(text: str, features: frozenset[str]) -> str:
    lane = json.loads(text)
    lane["features"] = sorted({*lane.get("features", ()), *features})
    return json.dumps(lane, sort_keys=True, separators=(",", ":"))


@lane_cache
def lane_key(text: str) -> LaneKey:
    """The key that `lane_text` was given, or the defaults for a text that was stored without one."""
    lane = json_text.read(text)
    return LaneKey(*lane.get("lane", ()))._replace(user=lane.get("user", ""))


def shown_requires(text: str) -> dict[str, Any]:
    """The submitted per-node requirements, for the API."""
    return {name: value for name, value in json.loads(text).items() if name not in _OWN}


def shown_hints(text: str) -> dict[str, Any]:
    """The hints of failed attempts: which workers the job avoids, how large its GPUs must be."""
    lane = json.loads(text)
    return {name: lane[name] for name in (*HINTS, UNTRUSTED_CODE) if name in lane}


def environment_tag(
    working_dir: str | None, command: Sequence[str] | None, environment: str | None, setup: str | None, user: str | None
) -> str:
    """The tag of a job's environment or setup, or "" without one. The leader does not read the job's files, so the tag
    stands for the environment that a node last used for this user and this definition."""
    if not working_dir or not (runs_uv(command) or environment or setup):
        return ""
    return _tag("environment", user, environment, setup)


def runs_uv(command: Sequence[str] | None) -> bool:
    return list((command or ())[:2]) == ["uv", "run"]


def url_tag(url: str) -> str:
    return _tag("url", url)


def _tag(*parts: str | None) -> str:
    return blake2b(json.dumps(parts).encode(), digest_size=12).hexdigest()
