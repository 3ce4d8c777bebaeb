"""Asks uv which Python an environment gets on this node if its project requests none. Blocks."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import lru_cache
from typing import Any

from p2p.system.job_user import JobUser

FRESH_SECONDS, SEARCH_SECONDS = 600, 10
_FIND = ("python", "find", "--no-project", "--system", "--show-version", "--no-cache", "--offline")
_searches = ThreadPoolExecutor(1, thread_name_prefix="default-python")


def version(env: Mapping[str, str], user: JobUser | None, seconds: float) -> str | None:
    """The minor version, such as ``3.11``, for a job of `user` with the variables `env`. None if it is not known within
    `seconds`. The search then continues, and a later call gets its result."""
    with suppress(TimeoutError):
        return _search(tuple(env.items()), user, time.monotonic() // FRESH_SECONDS).result(seconds)
    return None


@lru_cache(maxsize=2)  # for confined jobs and for others
def _search(env: tuple[tuple[str, str], ...], user: JobUser | None, period: float) -> Future[str | None]:
    return _searches.submit(_ask_uv, dict(env), user)


def _ask_uv(env: Mapping[str, str], user: JobUser | None) -> str | None:
    ids: dict[str, Any] = {"user": user.uid, "group": user.gid, "extra_groups": user.groups} if user else {}
    with suppress(ImportError, OSError, ValueError, subprocess.SubprocessError):
        import uv

        command = [uv.find_uv_bin(), *_FIND]
        done = subprocess.run(command, env=env, cwd="/", capture_output=True, check=True, timeout=SEARCH_SECONDS, **ids)
        if found := re.match(rb"\d+\.\d+", done.stdout):
            return found[0].decode()
    return None
