"""Adds hosts to an inventory file by inserting lines, so that its comments and layout stay as they are."""

from __future__ import annotations

import math
import stat
from pathlib import Path
from typing import Any

import yaml

from config import documents
from config.atomic_files import write_private
from p2p.system.errors import Usage

Entries = dict[str, dict[str, Any]]  # the keys of each host, by name

NEW_FILE = """\
# The inventory of `p2pctl fleet`. You may edit it: `p2pctl fleet up HOST` only adds lines.
# config/hosts.example.yaml in the project explains every key. The token and the CA are beside this file.
hosts:
"""


def read(path: Path) -> str:
    """The file's text, or that of a new inventory if there is no file. Raises Usage."""
    try:
        text = documents.read(path)
        documents.parse(text)
    except FileNotFoundError:
        return NEW_FILE
    except OSError as error:
        raise Usage(f"{path}: {error.strerror}") from None
    except documents.Unreadable as error:
        raise Usage(error.at(path)) from None
    return text


def has_hosts(text: str) -> bool:
    value = documents.parse(text).value
    return bool(value.get("hosts") if isinstance(value, dict) else value)


def with_hosts(path: Path, text: str, entries: Entries) -> str:
    """`text` with a line for each entry after its last host. Raises Usage if that would not add exactly these hosts."""
    before = documents.parse(text).value or {}
    newline = "\r\n" if "\r\n" in text else "\n"
    text += newline * (text[-1:] not in ("", "\n")) + f"hosts:{newline}" * ("hosts" not in before)
    lines = text.splitlines(keepends=True)
    try:
        end, indent = _end_of_hosts(text, lines)
        lines[end:end] = [f"{' ' * indent}{_line(name, keys)}{newline}" for name, keys in entries.items()]
        if documents.parse("".join(lines)).value == before | {"hosts": (before.get("hosts") or {}) | entries}:
            return "".join(lines)
    except (yaml.YAMLError, documents.Unreadable, StopIteration):
        pass
    raise Usage(
        f"{path}: cannot add {', '.join(entries)} without rewriting the file; nothing was changed",
        "write `hosts` with one host on each line, or add the hosts yourself and run p2pctl fleet up",
    )


def _end_of_hosts(text: str, lines: list[str]) -> tuple[int, int]:
    """The index of the line after the last host, and the hosts' indentation."""
    root = yaml.compose(text, yaml.BaseLoader)
    sections = root.value if root is not None else []
    key, hosts = next(section for section in sections if section[0].value == "hosts")
    starts = [other.start_mark.line for other, _ in sections]
    end = min((line for line in starts if line > key.start_mark.line), default=len(lines))
    while not lines[end - 1].strip() or lines[end - 1].startswith(("#", "...")):  # these belong to what follows
        end -= 1
    has_entries = hosts.id == "mapping" and hosts.value
    return end, hosts.value[0][0].start_mark.column if has_entries else key.start_mark.column + 2


def _line(name: str, keys: dict[str, Any]) -> str:
    return yaml.safe_dump({name: keys}, default_flow_style=True, sort_keys=False, width=math.inf).strip()[1:-1]


def write(path: Path, text: str) -> None:
    """Replaces the file atomically, and keeps its mode and any link to it. Raises Usage."""
    file = path.resolve()
    try:
        for folder in (file.parent.parent, file.parent):  # the first may be the folder of the contexts
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        mode = stat.S_IMODE(file.stat().st_mode) if file.exists() else 0o600
        write_private(file, text.encode())
        file.chmod(mode)
    except OSError as error:
        raise Usage(f"cannot write {path}: {error.strerror}") from None
