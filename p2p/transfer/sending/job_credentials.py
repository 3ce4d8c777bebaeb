"""Recognizes the credentials in job files, and finds the ``p2p.yaml`` files that an upload must leave out. Blocks.

The leader encrypts the credentials of a job, but every member can download the job's upload. A project's ``p2p.yaml``
is therefore searched even if the client does not use it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from pathlib import Path
from typing import Any

from config import credentials, documents
from p2p.transfer.content import read_start

_PROJECT_FILE = b"/p2p.yaml"
_FILLED_IN_LATER = re.compile(r"\{[\w.-]+\}")
_VARIABLE = re.compile(r"""\b([A-Z][A-Z0-9_]*)["']?[:=] *["']?([^\s"',\]{}]+)""")


def project_files(top: Path, paths: Collection[bytes]) -> set[bytes]:
    """The `paths` below `top` that are a ``p2p.yaml`` with a credential, or the target of a link with that name."""
    found = set()
    for path in paths:
        if (b"/" + path).endswith(_PROJECT_FILE):
            file = Path(os.path.realpath(top / os.fsdecode(path)))
            if file.is_relative_to(real_top := os.path.realpath(top)):
                target = os.fsencode(file.relative_to(real_top).as_posix())
                if target in paths and has_credential(_content(file), spares_settings=True):
                    found.add(target)
    return found


def _content(file: Path) -> Any:
    """A file with a syntax error still has its credentials, so its text and its apparent variables are returned."""
    raw = read_start(os.fsencode(file), documents.MOST_BYTES)
    try:
        return documents.parse(documents.decode(raw)).value
    except documents.Unreadable:
        text = raw.replace(b"\0", b"").decode(errors="replace")
        return {"text": text, "env": [f"{name}={value}" for name, value in _VARIABLE.findall(text)]}


def has_credential(content: Any, *, spares_settings: bool = False) -> bool:
    """Whether a parsed job file or grid file has a credential. With `spares_settings`, a variable such as
    ``STOP_TOKEN=<|endoftext|>`` does not count, so that a program which reads the file still finds it."""

    def search(value: Any, *, is_env: bool) -> bool:
        """`env` is a mapping, or has texts of the form NAME=VALUE."""
        if isinstance(value, dict):
            if is_env:
                return search([f"{name}={text}" for name, text in value.items() if text], is_env=True)
            return any(search(item, is_env=key == "env") for key, item in value.items())
        if isinstance(value, list | tuple):
            return any(search(item, is_env=is_env) for item in value)
        if not isinstance(value, str):
            return False
        if is_env:
            name, _, text = value.partition("=")
            text = _FILLED_IN_LATER.sub("", text)
            return credentials.is_credential(name, text) and not (spares_settings and _is_setting(name, text))
        return any(
            not found.startswith("$") and _FILLED_IN_LATER.sub("", found) for found in credentials.in_text(value)
        )

    return search(content, is_env=False)


def _is_setting(name: str, text: str) -> bool:
    return credentials.may_be_setting(name, text) and not credentials.in_text(text)
