"""The ignored paths of a working directory, summarized as a short list of patterns. Pure.

A pattern is a path (``notes.txt``), a directory (``data/``), or stands for many similar files: ``data/*``,
``logs/*.log``, ``data/**/*.jpg``. Each is also a line of an ignore file, once `as_line` has escaped it.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

MAX_LISTED = 8  # similar paths that are listed individually
MAX_SAMPLES = 1_000  # paths that are remembered per group
MAX_PATTERNS = 300
# A rule is ``FILE:LINE:PATTERN`` as `git check-ignore -v` prints it, or one of these.
UNKNOWN, ENVIRONMENT, LFS, CREDENTIAL, JOB_FILE = "", "environment", "git-lfs", "credential", "job-file"
STEP_OUTPUT = "step-output"  # the node creates the directories of these patterns
_EXTENSION = re.compile(r"(?<=.)\.[A-Za-z][A-Za-z0-9]{0,11}$")


class Ignored(NamedTuple):
    """One ignored path, which ends with a slash if it is a directory. If `rule` is None, git knows the rule, and
    `repository` is the directory in which to ask."""

    path: str
    rule: str | None
    repository: str = ""


class Omitted(NamedTuple):
    """A pattern and the rule that ignores it. It stands for `total` paths, of which `paths` are the first."""

    pattern: str
    rule: str
    paths: Sequence[str]
    total: int


@dataclass
class _Group:
    """Paths with the same extension below one top-level directory. `base` is the deepest directory that has them all,
    and `is_deep` is set if some are in its subdirectories."""

    base: str
    extension: str
    is_deep: bool = False
    total: int = 0
    samples: list[Ignored] = field(default_factory=list)

    def pattern(self, rule: str) -> str | None:
        """One pattern for the whole group, or None if it is small or the pattern would cover unrelated files."""
        is_whole_directory = bool(self.base) and not self.is_deep and rule.endswith("*")
        if self.total <= MAX_LISTED or not (self.extension or is_whole_directory):
            return None
        return "/".join(filter(None, (self.base, "**" * self.is_deep, f"*{self.extension}")))


class Collector:
    """Groups ignored paths while a directory is walked. Its memory does not grow with the size of a dataset."""

    def __init__(self) -> None:
        self._groups: dict[tuple[str, str, str], _Group] = {}

    def add(self, path: str, describe: Callable[[], Ignored], *, category: str = "") -> None:
        """Paths of different categories are never grouped. `describe` is called only for those that are remembered."""
        parent, _, name = path.rstrip("/").rpartition("/")
        found = None if path.endswith("/") else _EXTENSION.search(name)
        key = (parent.partition("/")[0], found.group() if found else "", category)
        group = self._groups.get(key)
        if group is None:
            group = self._groups[key] = _Group(parent, key[1])
        elif parent != group.base:
            group.base, group.is_deep = posixpath.commonpath((parent, group.base)), True
        group.total += 1
        if len(group.samples) < MAX_SAMPLES:
            group.samples.append(describe())

    def summary(self, rules_of: Callable[[list[Ignored]], list[str]]) -> list[Omitted]:
        """The patterns, those nearest to the top first. `rules_of` looks up the rule of each path."""
        groups = sorted(self._groups.values(), key=lambda group: _order(group.base))[:MAX_PATTERNS]
        for group in groups:
            group.samples.sort(key=lambda sample: sample.path)
        asked = [
            sample for group in groups for sample in group.samples[: MAX_LISTED if group.extension else MAX_PATTERNS]
        ]
        rules = dict(zip(asked, rules_of(asked), strict=True))
        found = [omitted for group in groups for omitted in _patterns(group, rules)]
        return sorted(found, key=lambda omitted: _order(omitted.pattern))[:MAX_PATTERNS]


def _patterns(group: _Group, rules: dict[Ignored, str]) -> Iterator[Omitted]:
    rule = rules[group.samples[0]]
    if (pattern := group.pattern(rule)) is not None:
        yield Omitted(pattern, rule, [sample.path for sample in group.samples], group.total)
    else:
        yield from (
            Omitted(sample.path, rules[sample], [sample.path], 1) for sample in group.samples if sample in rules
        )


def _order(path: str) -> tuple[int, str]:
    return path.rstrip("/").count("/"), path


def covers(pattern: str, path: str) -> bool:
    """Whether a normalized path is one that the pattern stands for, or is inside one."""
    head, _, name = pattern.rpartition("/")
    if not name.startswith("*"):
        return f"{path}/".startswith(f"{pattern.rstrip('/')}/")
    base = directory_of(pattern)
    if base and not path.startswith(f"{base}/"):
        return False
    rest = path.removeprefix(f"{base}/")
    return (rest if head.endswith("**") else rest.partition("/")[0]).endswith(name[1:])


def directory_of(pattern: str) -> str:
    """The directory that contains everything the pattern stands for; empty for the top."""
    return pattern.rstrip("/").rpartition("/")[0].removesuffix("**").rstrip("/")


def as_line(pattern: str) -> str:
    """The line of ``.p2pignore`` that includes what the pattern stands for."""
    return "!/" + re.sub(r"[\\\[?#]| $", r"\\\g<0>", pattern)
