"""Locates a Hugging Face cache, and gives a container the one that its node has chosen. Runs in the init too."""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from pathlib import Path

from p2p.runner.containers.unkept import mount_points

VARIABLE = "P2P_HF_CACHE"  # the cache that the node has chosen
NAMING = ("HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "TRANSFORMERS_CACHE")  # each overrides HF_HOME
CHOOSING = (*NAMING, "HF_HOME", "XDG_CACHE_HOME")


def locate(env: dict[str, str], cwd: Path) -> Path:
    home = env.get("HF_HOME") or f"{env.get('XDG_CACHE_HOME') or '~/.cache'}/huggingface"
    path = next(filter(None, map(env.get, NAMING)), f"{home}/hub")
    return cwd / (env["HOME"] + path[1:] if path.startswith("~/") else path)


def variables(cache: Path, env: dict[str, str]) -> dict[str, str]:
    """What makes a process with `env` use `cache`. The login and everything else in HF_HOME stay where they are."""
    return dict.fromkeys([NAMING[0], *filter(env.get, NAMING)], str(cache))


def link_entries(source: Path, target: Path) -> None:
    """Gives `target` the links that it lacks to the entries of `source`."""
    target.mkdir(parents=True, exist_ok=True)
    with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        for name in set(os.listdir(source)).difference(os.listdir(target)):  # noqa: PTH208 - only names are compared
            (target / name).symlink_to(source / name)


def applied(env: dict[str, str]) -> dict[str, str]:
    """A job's inputs are shown beside the image's own models. Without inputs, a link in the usual place leads to the
    user's cache, since a variable would override the program's choice. No link is made in a folder of the host."""
    with suppress(OSError, KeyError):
        chosen, usual = Path(env[VARIABLE]), locate(env, Path("/"))
        if chosen.is_relative_to(env["P2P_JOB_DIR"]):
            link_entries(usual, chosen)
            return env | variables(chosen, env)
        mounts = set(mount_points()) - {"/", tempfile.gettempdir()}
        if not any(map(env.get, CHOOSING)) and not any(map(usual.resolve().is_relative_to, mounts)):
            for folder in (chosen / ".locks", usual.parent):
                folder.mkdir(parents=True, exist_ok=True)
            usual.symlink_to(chosen)  # fails if the image has a cache
            os.utime(chosen / ".locks")  # eviction takes the newest directory inside for the last use
    return env
