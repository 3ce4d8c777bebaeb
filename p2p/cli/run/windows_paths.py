"""Spells the relative paths in a Windows user's arguments as a Linux node needs them.

A value is a path if it starts with a folder of the project, or if it has only names between its backslashes. In the
second case, a backslash that may start an escape sequence leaves the value as it is, with a note.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

_VALUE = re.compile(r"[^=,\[\]]+")  # as in --key=VALUE and key=[VALUE,VALUE]
_WORD = re.compile(r"""[^\s'";|&<>()]+""")
_NAMES = re.compile(r"[\w.{}-]+([\\/][\w{][\w.{}-]*)+\\?")
_OF_EXPRESSION = re.compile(r"[$^+]|\\\.(?![.\\])")  # as in the regular expression model\.layer\d+
_ESCAPE = re.compile(r"\\([nrt]|[A-Za-z](?![A-Za-z])|\d(?!\d)|x[0-9a-fA-F]{2})")


class WindowsPaths:
    """For a job that starts in the copy of `start`. `declared` are its inputs and outputs, relative to that folder."""

    def __init__(self, start: Path, declared: Collection[str]) -> None:
        self._start = start
        self._declared = {_names(path)[0] for path in declared}
        self.converted: dict[str, str] = {}  # by how the user wrote it
        self.ambiguous: dict[str, None] = {}

    def revised(self, text: str) -> str:
        return _VALUE.sub(self._value, text)

    def _value(self, found: re.Match[str]) -> str:
        value = found[0]
        is_escaping = value.endswith("\\") and found.end() < len(found.string)  # as in Hydra's epoch\=1
        if is_escaping:
            return self.revised(value[:-1]) + "\\"
        if "\\" not in value:
            return value
        if not _WORD.fullmatch(value) and not self._exists(value.rpartition("\\")[0]):
            return _WORD.sub(self._word_of_code, value)
        first = _names(value)[0]
        is_in_folder = bool(first) and (first in self._declared or self._exists(first))
        if is_in_folder and (self._exists(value) or not _OF_EXPRESSION.search(value)):
            return self._convert(value)
        if _NAMES.fullmatch(value):
            if not _ESCAPE.search(value):
                return self._convert(value)
            self.ambiguous[value] = None
        return value

    def _word_of_code(self, found: re.Match[str]) -> str:
        """In a line of shell or of code, only a path that exists is converted."""
        word = found[0]
        if "\\" in word and not word.endswith("\\") and self._exists(word):
            return self._convert(word)
        return word

    def _exists(self, path: str) -> bool:
        names = _names(path)
        is_relative = names[0] != "" and ":" not in path
        return is_relative and os.path.lexists(self._start.joinpath(*names))

    def _convert(self, path: str) -> str:
        self.converted[path] = as_stored(self._start, path)
        return self.converted[path]


def as_stored(folder: Path, path: str) -> str:
    """A path below `folder` with slashes, and with the letter case that its names have on the disk."""
    stored = []
    for name in _names(path):
        siblings: list[str] = []
        with suppress(OSError, ValueError):
            siblings = [child.name for child in folder.iterdir() if child.name.lower() == name.lower()]
        stored.append(siblings[0] if len(siblings) == 1 else name)
        folder /= stored[-1]
    return "/".join(stored)


def _names(path: str) -> list[str]:
    return re.split(r"[\\/]", path)
