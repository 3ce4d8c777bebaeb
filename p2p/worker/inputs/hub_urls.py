"""The syntax of ``hf://[KIND/]NAME[@REVISION][/PATH]``, where the path may be a pattern. Pure.

Patterns are those of a shell and of fsspec. In the library's ``allow_patterns``, ``*`` also matches ``/``, which would
select the second copy of the weights that many repositories have in a subfolder.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from itertools import takewhile
from typing import NamedTuple
from urllib.parse import unquote

from config.urls import is_of_hub

MAX_ALTERNATIVES = 256
_KIND = re.compile(r"(model|dataset|space|kernel)s/")
_REVISION_AND_PATH = r"(?:@(refs/pr/\d+|refs/convert/[\w.-]+|[^/]+))?(?:/(.*))?"
_FULL_NAME = re.compile(r"([\w.-]+/[\w.-]+)" + _REVISION_AND_PATH)
_SHORT_NAME = re.compile(r"([\w.-]+)" + _REVISION_AND_PATH)
_WILDCARD = re.compile(r"[*?\[{]")
_INNERMOST_BRACES = re.compile(r"\{([^{}]*)\}")


class Location(NamedTuple):
    kind: str  # the library's repo_type
    name: str
    written_revision: str  # as in the URL; may be empty
    path: str

    @property
    def revision(self) -> str:
        return unquote(self.written_revision) or "main"

    @property
    def cache_folder(self) -> str:
        return f"{self.kind}s/{self.name}".replace("/", "--")

    @property
    def top(self) -> str:
        """The repository as fsspec spells it."""
        return f"{self.kind}s/{self.name}@{self.written_revision}".removeprefix("models/").removesuffix("@")


def is_repository(url: str) -> bool:
    """A bucket on the hub has no commits, and is downloaded like other cloud storage."""
    return is_of_hub(url) and not url.startswith("hf://buckets/")


def locations(url: str) -> list[Location]:
    """The possible meanings of a URL, in order of precedence. Only the hub knows whether ``gpt2/onnx`` is a repository,
    or a folder of ``gpt2``."""
    rest = url.removeprefix("hf://")
    kind = "model"
    if prefix := _KIND.match(rest):
        kind = prefix[1]
        rest = rest[prefix.end() :]
    matches = (syntax.fullmatch(rest.strip("/")) for syntax in (_FULL_NAME, _SHORT_NAME))
    return [Location(kind, *match.groups("")) for match in matches if match]


def are_of_one_repository(url: str, other: str) -> bool:
    """Compares the first meanings of the URLs."""
    folders = [location.cache_folder for text in (url, other) for location in locations(text)[:1]]
    return len(folders) == 2 and folders[0] == folders[1]


def has_wildcard(path: str) -> bool:
    return _WILDCARD.search(path) is not None


def fixed_folder(pattern: str) -> str:
    """The folder before the first wildcard."""
    return "/".join(takewhile(lambda step: not has_wildcard(step), pattern.split("/")))


def select(path: str, files: Sequence[str]) -> tuple[str, list[str]]:
    """Returns the file or folder that becomes the input, and the selected files. A path that exists is never read as a
    pattern. Raises ValueError."""
    named = [file for file in files if not path or f"{file}/".startswith(f"{path}/")]
    if named or not has_wildcard(path):
        return path, named
    patterns = [pattern.split("/") for pattern in _alternatives(path)]
    matching = [file for file in files if any(_matches(pattern, file.split("/")) for pattern in patterns)]
    return fixed_folder(path), matching


def _alternatives(pattern: str) -> set[str]:
    patterns = {pattern}
    while any(map(_INNERMOST_BRACES.search, patterns)):
        patterns = {expanded for text in patterns for expanded in _expand_once(text)}
        if len(patterns) > MAX_ALTERNATIVES:
            raise ValueError(f"the pattern has more than {MAX_ALTERNATIVES} alternatives")
    return patterns


def _expand_once(pattern: str) -> list[str]:
    braces = _INNERMOST_BRACES.search(pattern)
    if braces is None:
        return [pattern]
    return [pattern[: braces.start()] + choice.strip() + pattern[braces.end() :] for choice in braces[1].split(",")]


def _matches(pattern: Iterable[str], steps: Sequence[str]) -> bool:
    depths = {0}  # the numbers of steps that the pattern can have matched so far
    for part in pattern:
        depths.discard(len(steps))
        if not depths:
            return False
        if part == "**":
            depths = set(range(min(depths), len(steps) + 1))
        else:
            depths = {depth + 1 for depth in depths if fnmatchcase(steps[depth], part)}
    return len(steps) in depths
