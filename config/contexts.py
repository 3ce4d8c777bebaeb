"""Named contexts: the addresses, token and CA of each cluster that the user has logged in to.

They are stored in ``$XDG_CONFIG_HOME/p2p`` (default: ``~/.config/p2p``). Each context is one file, and the file
``current-context`` names the current one. A file is only ever replaced as a whole, so concurrent writers need no lock.
"""

from __future__ import annotations

import json
import os
import re
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from config.access import SettingsError
from config.atomic_files import write_private

VARIABLE = "P2P_CONTEXT"
MAX_NAME_CHARS = 64
_NAME = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{MAX_NAME_CHARS - 1}}}")
_CURRENT = "current-context"
_PREFIX, _SUFFIX = "context-", ".json"  # the prefix avoids the file names that Windows reserves, such as "aux"
_WINDOWS_TRIES, _WINDOWS_PAUSE_SECONDS = 20, 0.05

T = TypeVar("T")


@dataclass(frozen=True)
class ClusterContext:
    """How to reach one cluster. `ca` is PEM text with one or more certificates."""

    name: str
    urls: tuple[str, ...]
    token: str | None = field(default=None, repr=False)
    ca: str | None = field(default=None, repr=False)


def save(
    name: str,
    urls: Sequence[str],
    token: str | None,
    ca: str | None,
    *,
    make_current: bool = True,
    env: Mapping[str, str] = os.environ,
) -> ClusterContext:
    """Creates or replaces a context. `urls` include their scheme, and `ca` is PEM text. Raises SettingsError."""
    context = ClusterContext(name, tuple(urls), token, ca)
    _write(path_of(name, env), json.dumps({"urls": context.urls, "token": token, "ca": ca}, indent=2))
    if make_current:
        _write(folder(env) / _CURRENT, name)
    return context


def load(name: str, env: Mapping[str, str] = os.environ) -> ClusterContext:
    """Raises SettingsError if the context does not exist or cannot be used."""
    path = path_of(name, env)
    text = _read(path, private=True)
    if text is None:
        raise _unknown(name, env)
    with suppress(ValueError):
        match stored := json.loads(text):
            case {"urls": [_, *_] as urls} if all(isinstance(url, str) and url for url in urls):
                token, ca = stored.get("token"), stored.get("ca")
                if isinstance(token, str | None) and isinstance(ca, str | None):
                    return ClusterContext(name, tuple(urls), token, ca)
    raise SettingsError(f"the context file {path} is corrupt; log in again, or run: p2pctl cluster logout {name}")


def names(env: Mapping[str, str] = os.environ) -> list[str]:
    """The names of all contexts, sorted."""
    files = folder(env).glob(f"{_PREFIX}*{_SUFFIX}")
    return sorted(filter(_NAME.fullmatch, (file.name.removeprefix(_PREFIX).removesuffix(_SUFFIX) for file in files)))


def current_name(env: Mapping[str, str] = os.environ) -> str | None:
    """The name of the current context. A user without a home folder, or without access to it, has none."""
    try:
        path = folder(env) / _CURRENT
    except SettingsError:
        return None
    return (_read(path) or "").strip() or None if os.path.exists(path) else None  # noqa: PTH110 - it never raises


def use(name: str | None, env: Mapping[str, str] = os.environ) -> None:
    """Makes a context the current one. With None, no context is current. Raises SettingsError."""
    if name is None:
        _delete(folder(env) / _CURRENT)
    else:
        _write(folder(env) / _CURRENT, load(name, env).name)


def remove(name: str, env: Mapping[str, str] = os.environ) -> None:
    """Deletes a context with its token. If it was the current one, no context is current. Raises SettingsError."""
    was_current = current_name(env) == name
    if was_current:
        use(None, env)
    if not _delete(path_of(name, env)) and not was_current:
        raise _unknown(name, env)


def name_from(text: str) -> str:
    """Turns text, such as a host name, into a valid context name."""
    return re.sub(r"[^A-Za-z0-9._-]+", "-", text).strip("._-")[:MAX_NAME_CHARS] or "cluster"


def folder(env: Mapping[str, str] = os.environ) -> Path:
    """The folder of the contexts. As the XDG specification requires, a relative XDG_CONFIG_HOME is ignored."""
    base = Path(env.get("XDG_CONFIG_HOME", ""))
    try:
        return (base if base.is_absolute() else Path.home() / ".config") / "p2p"
    except RuntimeError:
        raise SettingsError("there is no home folder for contexts; set HOME or XDG_CONFIG_HOME") from None


def path_of(name: str, env: Mapping[str, str] = os.environ) -> Path:
    """The file of a context. Raises SettingsError for an invalid name."""
    if not _NAME.fullmatch(name):
        raise SettingsError(
            f"{name!r} is not a context name: use up to {MAX_NAME_CHARS} letters, digits, '.', '_' and '-', "
            "starting with a letter or digit"
        )
    return folder(env) / f"{_PREFIX}{name}{_SUFFIX}"


def _unknown(name: str, env: Mapping[str, str]) -> SettingsError:
    known = names(env)
    advice = f"the contexts are: {', '.join(known)}" if known else "create one with `p2pctl login`"
    return SettingsError(f"there is no context {name!r}; {advice}")


def _read(path: Path, *, private: bool = False) -> str | None:
    try:
        text = _retrying(lambda: path.read_text("utf-8", errors="replace"))
        mode = path.stat().st_mode
    except FileNotFoundError:
        return None
    except OSError as error:
        raise SettingsError(f"cannot read {path}: {error.strerror}") from None
    if private and mode & 0o077 and sys.platform != "win32":  # Windows has access lists, which the mode does not show
        raise SettingsError(f"the context file {path} can be read by others; run: chmod 600 {path}")
    return text


def _write(path: Path, text: str) -> None:
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        _retrying(lambda: write_private(path, f"{text}\n".encode()))
    except OSError as error:
        raise SettingsError(f"cannot write {path}: {error.strerror}") from None


def _delete(path: Path) -> bool:
    try:
        _retrying(path.unlink)
    except FileNotFoundError:
        return False
    except OSError as error:
        raise SettingsError(f"cannot delete {path}: {error.strerror}") from None
    return True


def _retrying(action: Callable[[], T]) -> T:
    """Windows denies access to a file for the moment in which another process reads or replaces it."""
    for _ in range(_WINDOWS_TRIES if sys.platform == "win32" else 0):
        with suppress(PermissionError):
            return action()
        time.sleep(_WINDOWS_PAUSE_SECONDS)
    return action()
