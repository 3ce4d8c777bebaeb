"""What a program needs to reach a cluster: the default port, and the token.

It is separate from `config.settings`, which takes a tenth of a second to import. ``p2pctl`` starts with this module
alone.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Mapping
from pathlib import Path

from config import documents
from config.documents import Unreadable

DEFAULT_PORT = 8770
LEAST_TOKEN_CHARS = 32  # of a new cluster token
JOB_TOKEN_PREFIX = "p2pjob_"  # noqa: S105 - begins the credential of a job, which only the job's node accepts
USER_PREFIX = "p2p_"  # begins a personal token
WORKER_PREFIX = "p2pworker_"  # begins the credential of an untrusted node
_HOME = re.compile(r"^\$(HOME\b|\{HOME\})")
_VARIABLE = re.compile(r"\$(\w+|\{\w+\})")


class SettingsError(Exception):
    """An invalid setting. The message names it and the valid form. `where` is its path in the file."""

    def __init__(self, sentence: str, where: tuple[int | str, ...] = ()) -> None:
        super().__init__(sentence)
        self.where = where


class ReadableByOthers(SettingsError):
    """A file with a secret is not private."""


def is_cluster_token(token: str) -> bool:
    """Every other credential has a prefix."""
    return not token.startswith((USER_PREFIX, JOB_TOKEN_PREFIX, WORKER_PREFIX))


def read_token(env: Mapping[str, str], path: Path | str | None) -> str | None:
    """Returns the cluster token from the first source that is set: `path`, RINGRIFT_CLUSTER_AUTH_TOKEN_FILE or
    RINGRIFT_CLUSTER_AUTH_TOKEN."""
    path = path or env.get("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE")
    if path is None:
        return env.get("RINGRIFT_CLUSTER_AUTH_TOKEN") or None
    what, file = "auth token file", Path(path)
    (first, token), *more = read_secrets(what, file).items()
    if more:
        raise SettingsError(f"{what} {file}:{more[0][0]}: a token is one line, and line {first} is one already")
    return token


def read_secrets(what: str, file: Path) -> dict[int, str]:
    """Reads a private file into a mapping of line number to text, without blank lines and comments. Raises
    SettingsError if the file is empty or readable by others."""
    try:
        file = with_home(file)
        text = documents.read(file)
        mode = file.stat().st_mode
    except OSError as error:
        raise SettingsError(f"{what} {file}: {error.strerror}") from None
    except Unreadable as error:
        raise SettingsError(f"{what} {error.at(file)}") from None
    except ValueError as error:
        raise SettingsError(f"{what} {file} {error}") from None
    if mode & 0o077 and sys.platform != "win32":  # Windows has access lists, which the mode does not show
        raise ReadableByOthers(f"{what} {file} can be read by others; run: chmod 600 {file}")
    written = {n: line.strip() for n, line in enumerate(text.splitlines(), 1) if line.strip()}
    lines = {n: line for n, line in written.items() if not line.startswith("#")}
    if not lines and len(written) == 1 and len(next(iter(written.values())).split()) == 1:
        lines = written  # a secret may begin with #; a comment has more than one word
    if not lines:
        raise SettingsError(f"{what} {file} is empty" + (" except for comments" if written else ""))
    return lines


def with_home(path: Path) -> Path:
    """Expands ``~``, ``$HOME`` and other variables as a shell does. Raises ValueError with a message to append to the
    path.

    If only a directory with the literal name exists, this is an error, so that its data is not left behind
    unnoticed.
    """
    text = str(path)
    if "\0" in text:
        raise ValueError("has a zero byte")
    if not text.startswith("~") and "$" not in text:
        return path
    try:
        full = Path(os.path.expandvars(_HOME.sub("~", text))).expanduser()
    except RuntimeError:
        raise ValueError(f"begins with {path.parts[0]}, and there is no such user") from None
    if _is_there(path):
        if not _is_there(full):
            old = Path.cwd() / path
            raise ValueError(f"means {full}, but only {old} exists; run: mv '{old}' '{full}'")
    elif unknown := _VARIABLE.search(str(full)):
        raise ValueError(f"has the variable {unknown[0]}, which is not set")
    return full


def _is_there(path: Path) -> bool:
    try:
        return path.exists()
    except OSError:
        return False
