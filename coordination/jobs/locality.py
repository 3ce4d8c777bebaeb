"""Tags for the cached files that a job needs, so that placement can prefer the nodes that have them. Pure."""

from __future__ import annotations

import json
from collections.abc import Sequence
from hashlib import blake2b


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
