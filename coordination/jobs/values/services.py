"""The name, readiness and sharing of a service, which is a job that is restarted indefinitely. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from coordination.jobs.values.choices import LATEST

# Job ids and numbers start with a digit, so a name is never mistaken for one.
NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,62}")
NAME_RULE = "a service's name starts with a letter, and has at most 63 letters, digits, - and _"
READY_PATH = re.compile(r"/[!-~]*")
UNLIMITED = 0  # the `max_attempts` of a service, and of no other job
KEY_PREFIX = "service:"
MOST_NAMED_PORTS = 200
MEMBERS = "members"  # in `share`: all of them


class ServiceProbe(NamedTuple):
    """A service's `port` and `ready_path`. Without the first, `named` chooses among several ports."""

    port: int | None
    path: str | None
    named: frozenset[int] = frozenset()  # see `named_ports`


class Readiness(NamedTuple):
    """The result of a probe: the port of a service that is ready, or else the reason why it is not."""

    port: int | None = None
    problem: str | None = None
    connections: int = 0  # that are open through the cluster


UNKNOWN = Readiness(problem="it has not been probed yet")
NO_PORT = "it does not listen on any port"


def named_ports(spec: Mapping[str, Any]) -> frozenset[int]:
    """The numbers in a service's command and variables that could be ports."""
    numbers = re.findall(r"(?<![0-9])[0-9]{2,5}(?![0-9])", " ".join([*spec["command"], *spec.get("env", {}).values()]))
    return frozenset(map(int, numbers[:MOST_NAMED_PORTS]))


def awaited(inputs: Iterable[str], publish: str | None) -> list[str]:
    """Those of a service's inputs whose name must have a version before it starts."""
    return [text for text in inputs if text.endswith(f"@{LATEST}") and text != f"{publish}@{LATEST}"]


def check_ready_path(path: str) -> str:
    """Raises ValueError."""
    if not READY_PATH.fullmatch(path):
        raise ValueError("must be the path of a URL, such as /health, in ASCII and without spaces")
    return path


def shared_port(record: Mapping[str, Any], user: str | None) -> int | None:
    """The port that the job with this record shares with a member, or None."""
    is_shared = record["finished_at"] is None and not {MEMBERS, user}.isdisjoint(record.get("share") or ())
    return int(record["port"]) if is_shared else None


def key_of(user: str | None, name: str) -> str:
    """The unique key of a service. It makes the queue keep one unfinished service for each user and name."""
    return f"{KEY_PREFIX}{user or ''}/{name}"


def stand_in_key(service_id: str) -> str:
    """The unique key of a service's stand-in. It has no slash, so no name finds it."""
    return f"{KEY_PREFIX}+{service_id}"


def refusal(jobs: Sequence[Any], holders: Mapping[str | None, str]) -> tuple[int, str, str] | None:
    """The rejection (status, message, field) of a batch of `NewJob` in which a service's name is taken, or None.
    `holders` are the unfinished jobs, by unique key."""
    for at, job in enumerate(jobs):
        if job.max_attempts == UNLIMITED and job.unique_key in holders:
            return 409, name_taken(job.unique_key, holders[job.unique_key]), f"jobs[{at}].name" if jobs[1:] else "name"
    return None


def name_taken(key: str, holder: str) -> str:
    """The error for a second service with this key. The state machine stores it, so do not reword it."""
    name = key.rpartition("/")[2]
    return f"the service {name} already exists as job {holder}; cancel that job first, or choose another name"
