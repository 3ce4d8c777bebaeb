"""What identifies the result of a job with `cache`, and what such a key cannot see. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from hashlib import sha256
from typing import Any

from config.credentials import comparable
from coordination.job_warnings import first_of
from coordination.jobs.declaration import Affects
from coordination.jobs.fields import DECLARED, STORED
from coordination.jobs.values import images
from coordination.jobs.values.kept_paths import KEPT, WRITTEN

_AFFECTS = {key: DECLARED[name].affects for key, name in STORED.items()}
# The keys of a spec that say how a job is placed and stopped.
SETTINGS = (*(key for key, what in _AFFECTS.items() if what is Affects.RUN), "own_limit", "one_cpu", "given")
# The keys of a spec that do not affect a job's outputs. Any other key counts, so a new field never gives stale results.
NOT_IN_KEY = {key for key, what in _AFFECTS.items() if what is Affects.NOTHING}
NOT_IN_KEY |= {
    *SETTINGS,
    "template",
    "publisher",
    "awaits",
    "indirect",
    "series",
    "recurring",
    images.BATCH,
}
NOT_IN_KEY |= {"untrusted_input", "untrusted_author", "definition_version"}
PREFIX = "cache:"  # of the unique key of a job with `cache`
TRACE_VARIABLE = "TRACEPARENT"  # differs in each request
_KEY = re.compile(rf"({PREFIX}[0-9a-f]{{40}})(?:/\w+)?")
_ON_NODE = re.compile(r"""(?:^|[\s="'])(~?/(?!dev/)\w[^\s"';|&)]*)""")


def key_of(spec: Mapping[str, Any], array: str) -> str:
    """The unique key for a stored spec, in which other jobs are named by their ids. `array` is its indexes, if any."""
    parts = {key: value for key, value in spec.items() if key not in NOT_IN_KEY}
    if parts.get(KEPT) == WRITTEN:  # it follows from the other fields
        del parts[KEPT]
    parts["env"] = {name: text for name, text in spec.get("env", {}).items() if name != TRACE_VARIABLE}
    parts["inputs"] = {
        path: spec_input.get("root") or [spec_input["name"], *sorted(spec_input.get("published_by", ()))]
        for path, spec_input in spec.get("inputs", {}).items()
    }
    parts["depends_on"] = sorted(set(spec.get("depends_on", ())))
    parts["array"] = array.partition("%")[0]
    if isinstance(spec.get("grid"), dict):  # the order of its names decides which member has which values
        parts["grid"] = list(spec["grid"].items())
    return PREFIX + sha256(comparable(json.dumps(parts, sort_keys=True)).encode()).hexdigest()[:40]


def beside(key: str, id: str) -> str:
    """The unique key for another run of a step, which is created even if an unfinished job holds the step's `key`."""
    return f"{key}/{id}"


def step_of(unique_key: str | None) -> str | None:
    """The key of the step that a job with this unique key is a run of, if any."""
    found = _KEY.fullmatch(unique_key or "")
    return found[1] if found else None


def not_compared(spec: Mapping[str, Any]) -> str:
    """A warning about the files on the node that a reused job may have read. Empty if its spec shows none."""
    command = spec["command"]
    arguments = command[2:] if command[:1] == ["p2p-call"] else command  # `Client` names its interpreter by path
    paths = [*spec.get("links", {}).values(), *(path for part in arguments for path in _ON_NODE.findall(part))]
    if paths:
        return f"changes to {first_of([path[:100] for path in dict.fromkeys(paths)])} on the nodes are not detected"
    return "" if "working_dir" in spec else "it has no working_dir, so changes to its program are not detected"
