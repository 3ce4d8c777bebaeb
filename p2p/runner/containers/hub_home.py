"""Locates a Hugging Face cache, and gives a container the one that its node has chosen. Runs in the init too."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

VARIABLE = "P2P_HF_HOME"  # the folder that the node has chosen
HUB, LOGIN = "hub", ("token", "stored_tokens")  # in a home
CHOOSING = ("HF_HOME", "HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "TRANSFORMERS_CACHE")  # the others override the first


class Cache(NamedTuple):
    home: Path
    hub: Path


def locate(env: Mapping[str, str], cwd: Path) -> Cache:
    home = env.get("HF_HOME") or f"{env.get('XDG_CACHE_HOME') or '~/.cache'}/huggingface"
    hub = next(filter(None, map(env.get, CHOOSING[1:])), f"{home}/{HUB}")
    return Cache(*(cwd / (env["HOME"] + path[1:] if path.startswith("~/") else path) for path in (home, hub)))


def variables(home: Path, env: Mapping[str, str]) -> dict[str, str]:
    """What makes a process with `env` use `home`. If possible only HF_HOME is set, so a program can still change it."""
    return {name: str(home / HUB) for name in CHOOSING if env.get(name)} | {VARIABLE: str(home), "HF_HOME": str(home)}


def link_entries(source: Path, target: Path, names: Iterable[str] = ()) -> None:
    """Gives `target` the links that it lacks, to these names in `source` or else to all of its entries."""
    target.mkdir(parents=True, exist_ok=True)
    with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        for name in names or [entry.name for entry in source.iterdir()]:
            with suppress(FileExistsError):
                (target / name).symlink_to(source / name)


@contextmanager
def applied(env: dict[str, str]) -> Iterator[dict[str, str]]:
    """The home is temporary, so that a login goes with the container. An image that has a cache or a setting of its own
    keeps it, unless the job has inputs to show. Its files are then shown beside them."""
    with ExitStack() as stack:
        with suppress(OSError, KeyError):
            chosen, (home, hub) = Path(env[VARIABLE]), locate(env, Path("/"))
            if chosen.is_relative_to(env["P2P_JOB_DIR"]) or not (any(map(env.get, CHOOSING)) or os.path.lexists(home)):
                own = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=".hf-", ignore_cleanup_errors=True)))
                (own / HUB).symlink_to(chosen / HUB)
                link_entries(home, own)
                link_entries(hub, chosen / HUB)
                env = env | variables(own, env)
        yield env
