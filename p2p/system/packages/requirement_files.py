"""Parses requirements files as pip does, far enough to find their options, paths and names. Pure.

https://pip.pypa.io/en/stable/reference/requirements-file-format/
"""

from __future__ import annotations

import json
import posixpath
import re
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import unquote

INCLUDES = ("requirement", "constraint")
UNKNOWN = "?"  # the option of a line that only pip can judge
VARIABLE = re.compile(r"\$\{([A-Z0-9_]+)\}")
MOST_SHOWN = 120  # characters of a line
_SHORT = {"r": "requirement", "c": "constraint", "i": "index-url", "f": "find-links"}
_WITH_VALUE = {*_SHORT.values(), "extra-index-url", "trusted-host", "no-binary", "only-binary"}
_SWITCHES = {"no-index", "pre", "prefer-binary", "require-hashes"}
_ARCHIVES = (".whl", ".tar.gz", ".tgz", ".tar.bz2", ".zip")
_EDITABLE = re.compile(r"(?:-e|--editable[\s=])\s*(.*)")
_NAME = re.compile(r"([A-Za-z0-9][\w.-]*)\s*(?:\[[^\]]*\])?\s*(?:$|[<>=!~;@(]|--)")


class RequirementLine(NamedTuple):
    """A requirement, or one option."""

    file: str
    number: int
    text: str  # without comments and line continuations
    option: str  # its long name without dashes; "" for a requirement, also an editable one
    value: str  # of the option, or the requirement without its own options
    is_constraint: bool

    def __str__(self) -> str:
        text = re.sub(r"(?<=://)[^/\s]*@|\?\S*|\s+--hash\b.*", "", self.text)  # a URL may have a login
        return f"{self.file}, line {self.number} ({text[:MOST_SHOWN]})"

    @property
    def name(self) -> str:
        """The package's normalized name, if the line gives it."""
        found = None if self.option else _NAME.match(self.value) or re.search(r"#egg=([\w.-]+)", self.value)
        return normalized(found[1]) if found and not found[1].endswith(_ARCHIVES) else ""

    @property
    def path(self) -> str | None:
        """The file or folder that the line installs or includes."""
        if self.option:
            return self.value if self.option in INCLUDES and "://" not in self.value else None
        place = re.sub(r"^[\w.-]+\s*(\[[^\]]*\])?\s*@\s*", "", self.value.partition(";")[0]).strip()
        if VARIABLE.search(place):
            return None
        if place.startswith("file:"):
            place = unquote(re.sub(r"^file:(//(localhost)?)?|#.*", "", place))
        elif re.match(r"[\w+]{2,}:|git@", place) or not (re.search(r"^\.|[/\\]", place) or place.endswith(_ARCHIVES)):
            return None
        return re.sub(r"\[[^\]]*\]$", "", place)


def normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def decoded(raw: bytes) -> str:
    """Bytes that are not UTF-8 can only be in comments and paths, so they are kept as they are."""
    encoding = json.detect_encoding(raw)
    return raw.decode(encoding, "surrogateescape" if encoding.startswith("utf-8") else "replace")


def expanded(text: str, env: Mapping[str, str]) -> str:
    return VARIABLE.sub(lambda found: env.get(found[1]) or found[0], text)


def read(
    path: str, load: Callable[[str], str], env: Mapping[str, str], *, is_constraint: bool = False
) -> list[RequirementLine]:
    """The lines of a file and of those that it includes, in pip's order. `load` returns "" for a missing file.
    A setup.py stands for ``-e .``."""
    if _is_setup_file(path):
        return [RequirementLine(path, 1, "-e .", "", ".", is_constraint=False)]
    seen = set[tuple[str, bool]]()

    def lines(file: str, is_constraint: bool) -> Iterator[RequirementLine]:
        if (file, is_constraint) in seen:
            return
        seen.add((file, is_constraint))
        for number, text in _joined(load(file)):
            for option, value in _parts(text, env):
                is_nested = option in INCLUDES and "://" not in value
                place = posixpath.normpath(posixpath.join(posixpath.dirname(file), value))
                yield RequirementLine(file, number, text, option, place if is_nested else value, is_constraint)
                if is_nested:
                    yield from lines(place, option == "constraint")

    return list(lines(path, is_constraint))


def _is_setup_file(path: str) -> bool:
    return posixpath.basename(path) in ("setup.py", "setup.cfg")


def _joined(content: str) -> Iterator[tuple[int, str]]:
    pieces: list[str] = []
    for number, text in enumerate([*content.splitlines(), ""], 1):
        is_comment = text.lstrip().startswith("#")
        pieces.append("" if is_comment else text.removesuffix("\\"))
        if is_comment or not text.endswith("\\"):
            if whole := re.sub(r"(^|\s)#.*", "", "".join(pieces)).strip():
                yield number - len(pieces) + 1, whole
            pieces = []


def _parts(text: str, env: Mapping[str, str]) -> list[tuple[str, str]]:
    if (editable := _EDITABLE.match(text)) or not text.startswith("-"):
        requirement = re.split(r"\s+-", editable[1] if editable else text)[0]
        return [("", requirement[1:-1] if requirement.startswith(("'", '"')) else requirement)]
    with suppress(ValueError, IndexError):
        return list(_options(shlex.split(expanded(text, env))))
    return [(UNKNOWN, "")]


def _options(words: list[str]) -> Iterator[tuple[str, str]]:
    while words:
        word = words.pop(0)
        name, _, value = word[2:].partition("=") if word.startswith("--") else (_SHORT.get(word[1], ""), "", word[2:])
        if not word.startswith("-") or name not in _WITH_VALUE | _SWITCHES:
            raise ValueError(word)
        yield name, "1" if name in _SWITCHES else value or words.pop(0)


def is_installable(path: str, has_file: Callable[[str], bool]) -> bool:
    """Whether there is an archive or a Python project at `path`."""
    names = ("", "pyproject.toml", "setup.py", "setup.cfg")
    return any(has_file(posixpath.normpath(posixpath.join(path, name))) for name in names)


def install_folder(file: str, lines: Sequence[RequirementLine], cwd: str, has_file: Callable[[str], bool]) -> str:
    """Where the user would run pip, which resolves paths such as ``-e .`` in its current folder. That is the top of the
    job's folder, unless the paths exist beside the file, and either not at the top or the job starts there."""
    paths = [line.path for line in lines if not line.option and line.path and not line.path.startswith("/")]

    def has_all(folder: str) -> bool:
        return all(is_installable(posixpath.join(folder, path), has_file) for path in paths)

    beside = posixpath.dirname(file)
    is_meant = _is_setup_file(file) or f"{cwd}/".startswith(f"{beside}/") or not has_all("")
    return beside if paths and has_all(beside) and is_meant else ""
