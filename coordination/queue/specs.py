"""Reads and changes the parts of a stored spec that pipelines use. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from coordination.jobs.values.indexes import PLACEHOLDER

AWAITS = "awaits"
_AWAITS = b'"awaits":['  # searching for it saves parsing the specs of other jobs
_LAST = "depends_on_list"  # `Dependencies.forget` reads only the end of a spec


def awaited(spec: bytes) -> list[str] | None:
    """The ids of the jobs and arrays whose files this job awaits, or None if it need not be bound (see `gates`)."""
    return json.loads(spec).get(AWAITS) if _AWAITS in spec else None


def changed(spec: bytes, changes: Mapping[str, Any]) -> bytes:
    """The spec with these keys replaced. A value of None removes its key."""
    carried = {**json.loads(spec), **changes}
    keys = [key for key in carried if key not in changes or changes[key] is not None]
    return b"{%s}" % b",".join(_encoded(key, carried[key]) for key in sorted(keys, key=lambda key: key == _LAST))


def _encoded(key: str, value: Any) -> bytes:
    text = json.dumps({key: value}, separators=(",", ":"))[1:-1]
    if key == "slurm":  # an array must not fill in the placeholder in a batch script
        text = text.replace(PLACEHOLDER, "\\u007b" + PLACEHOLDER[1:])
    return text.encode()
