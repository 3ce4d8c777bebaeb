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
MIRROR, HOME_NAME = "cache", "huggingface"  # see `mirror_of`
# These are linked even before they exist, because scripts also name them by their paths in the home.
_USUAL_FOLDERS = ("accelerate", "datasets", "modules", "xet")
_LOGIN_FILES = ("token", "stored_tokens")


def locate(env: dict[str, str], cwd: Path) -> Path:
    home = env.get("HF_HOME") or f"{env.get('XDG_CACHE_HOME') or '~/.cache'}/huggingface"
    path = next(filter(None, map(env.get, NAMING)), f"{home}/hub")
    return cwd / (env["HOME"] + path[1:] if path.startswith("~/") else path)


def variables(cache: Path, env: dict[str, str]) -> dict[str, str]:
    """What makes a process with `env` use `cache`. The login and everything else in HF_HOME stay where they are."""
    return dict.fromkeys([NAMING[0], *filter(env.get, NAMING)], str(cache))


def mirror_of(view: Path) -> Path:
    """Stands for ``~/.cache``, with the view as its ``huggingface/hub``. It exists only if the view is a default."""
    return view.parent / MIRROR


def make_default(view: Path, usual: Path, env: dict[str, str]) -> dict[str, str]:
    """Like `variables`, but a cache that the program chooses still applies: this changes only the variable that leads
    to the `usual` cache. Everything else below that variable is reached through links. Raises OSError."""
    if any(map(env.get, NAMING)):
        return variables(view, env)
    mirror = mirror_of(view)
    home = mirror / HOME_NAME
    home.mkdir(parents=True, exist_ok=True)
    with suppress(FileExistsError):  # made by an earlier container of this attempt
        (home / "hub").symlink_to(os.path.relpath(view, home))
        for name in _LOGIN_FILES:
            (home / name).symlink_to(usual.parent / name)
    _mirror(usual.parent, home, _USUAL_FOLDERS)
    if env.get("HF_HOME"):
        return {"HF_HOME": str(home)}
    _mirror(usual.parent.parent, mirror, ("torch",))
    return {"XDG_CACHE_HOME": str(mirror)}


def _mirror(source: Path, target: Path, folders: tuple[str, ...]) -> None:
    for name in folders:
        with suppress(OSError):  # the cache may be read-only
            (source / name).mkdir(parents=True, exist_ok=True)
    link_entries(source, target)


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
            if mirror_of(chosen).is_dir():
                return env | make_default(chosen, usual, env)
            return env | variables(chosen, env)
        mounts = set(mount_points()) - {"/", tempfile.gettempdir()}
        if not any(map(env.get, CHOOSING)) and not any(map(usual.resolve().is_relative_to, mounts)):
            for folder in (chosen / ".locks", usual.parent):
                folder.mkdir(parents=True, exist_ok=True)
            usual.symlink_to(chosen)  # fails if the image has a cache
            os.utime(chosen / ".locks")  # eviction takes the newest directory inside for the last use
    return env
