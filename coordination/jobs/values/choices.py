"""The forms of an input whose versions are chosen when its job starts, such as ``games@last2000``. Pure.

The queue's state machine reads these forms, so the meaning of one must never change.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote

from coordination.jobs.values.file_names import check_name, split_version

LATEST = "latest"
NEW = "new"
PROMOTED = "promoted"  # the tag of a model's current version
_WINDOW = re.compile(r"last([1-9][0-9]{0,8})([smhdw]?)")
_UNIT_MS = {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_TAG = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:/-]{0,63}")
_NUMBER = re.compile(r"v?[0-9]*")
_LIKE_WINDOW = re.compile(r"last[-_]?[0-9].*|last", re.IGNORECASE)
_RANGE = re.compile(r"([1-9][0-9]{0,8})(?:-([1-9][0-9]{0,8}))?")

Range = tuple[int, int]  # the first and the last version
Listed = TypeVar("Listed", bound=Mapping[str, Any])  # a version as ``GET /files/NAME`` lists it


class VersionChoice(NamedTuple):
    """``NAME@FORM``. A rerun has ``NAME@FORM=VERSIONS``, with the versions that its original got."""

    name: str
    form: str  # LATEST, NEW, a window such as ``last30d``, or a tag
    versions: str | None = None  # see `ranges_text`

    def __str__(self) -> str:
        return f"{self.name}@{self.form}" + ("" if self.versions is None else f"={self.versions}")


class Single(NamedTuple):
    """One version of a name: that with this number, or else the newest, which must have the tag if there is one."""

    name: str
    version: int = 0
    tag: str = ""

    @property
    def path(self) -> str:
        """The URL path that returns only this version."""
        return f"/files/{quote(self.name)}@{self.version or quote(self.tag, safe='') or LATEST}"

    @property
    def not_found(self) -> str:
        """The message for the user if there is no such version."""
        if self.tag:
            return f"no version of {self.name} has the tag {self.tag!r}"
        text = f"{self.name}@{self.version}" if self.version else self.name
        return f"there are no files {text!r}"

    def among(self, newest_first: Iterable[Listed]) -> Listed:
        """Release 0.6.0 responds with 404 to a `path` without a number, but lists a name's versions in one page. This
        finds the version in such a list. Raises LookupError with a message for the user."""
        for listed in newest_first:
            if self.version in (0, listed["version"]) and (not self.tag or self.tag in listed["tags"]):
                return listed
        raise LookupError(self.not_found)


def parse_single(text: str) -> Single:
    """Parses ``NAME``, ``NAME@3``, ``NAME@latest`` or ``NAME@TAG``. Raises ValueError with a message for the user."""
    choice = parse(text)
    if choice is None:
        return Single(*split_version(text))
    if is_window(choice.form) or choice.versions is not None:
        raise ValueError(f"{text[:80]!r} is not one version: after @ comes a number, a tag or latest")
    return Single(choice.name, tag="" if choice.form == LATEST else choice.form)


def check_tag(tag: str) -> str:
    """Raises ValueError for a tag that ``NAME@TAG`` would read as something else."""
    if _NUMBER.fullmatch(tag) or _LIKE_WINDOW.fullmatch(tag) or tag == NEW or tag.lower() in (LATEST, "newest"):
        problem = (
            f"{tag!r} cannot be a tag, because NAME@{tag} means a version's number, a window or the newest version"
        )
        raise ValueError(f"{problem}; use another word, such as release-{tag}")
    return tag


def is_late(text: str) -> bool:
    """False for a URL, a plain name or a version's number."""
    return "://" not in text and not _NUMBER.fullmatch(text.partition("@")[2].partition("=")[0])


def parse(text: str) -> VersionChoice | None:
    """None unless the input `is_late`. Raises ValueError with a message for the user."""
    if not is_late(text):
        return None
    name, _, rest = text.partition("@")
    form, is_fixed, versions = rest.partition("=")
    check_name(name)
    if form.lower() in (LATEST, "newest"):
        form = LATEST
    elif _LIKE_WINDOW.fullmatch(form) and not _WINDOW.fullmatch(form):
        raise ValueError(f"{text[:80]!r}: a window is a count or a time, as in @last2000, @last12h or @last30d")
    elif not _TAG.fullmatch(form):
        raise ValueError(f"{text[:80]!r}: after @ comes a version's number, a tag, latest, new, last2000 or last30d")
    if is_fixed and count_of(ranges_of(versions)) > 1 and not is_window(form):
        raise ValueError(f"{text[:80]!r}: @{form} is a single version")
    return VersionChoice(name, form, versions if is_fixed else None)


def is_window(form: str) -> bool:
    """Whether the input has a folder for each version."""
    return form == NEW or _WINDOW.fullmatch(form) is not None


def is_tag(form: str) -> bool:
    return form != LATEST and not is_window(form)


def window_count(form: str) -> int | None:
    """The 2000 of ``last2000``."""
    found = _WINDOW.fullmatch(form)
    return int(found[1]) if found and not found[2] else None


def window_ms(form: str) -> int | None:
    """The time of ``last30d``."""
    found = _WINDOW.fullmatch(form)
    return int(found[1]) * _UNIT_MS[found[2]] if found and found[2] else None


def as_ranges(versions: Iterable[int]) -> list[Range]:
    """The versions must be in ascending order."""
    ranges: list[Range] = []
    for version in versions:
        if ranges and ranges[-1][1] == version - 1:
            ranges[-1] = (ranges[-1][0], version)
        else:
            ranges.append((version, version))
    return ranges


def ranges_text(ranges: Iterable[Range]) -> str:
    """Such as ``51-1200+1202-2050``. A comma would split a list of inputs."""
    return "+".join(str(first) if first == last else f"{first}-{last}" for first, last in ranges)


def ranges_of(text: str) -> list[Range]:
    """The inverse of `ranges_text`. Raises ValueError."""
    ranges: list[Range] = []
    for part in text.split("+") if text else ():
        found = _RANGE.fullmatch(part)
        first, last = (int(found[1]), int(found[2] or found[1])) if found else (0, 0)
        if not (ranges[-1][1] if ranges else 0) < first <= last:
            raise ValueError(f"{text[:80]!r} is not an ascending list of versions, such as 3-7+9")
        ranges.append((first, last))
    return ranges


def numbers_of(text: str) -> set[int]:
    """The versions of a `ranges_text`."""
    return {number for first, last in ranges_of(text) for number in range(first, last + 1)}


def numbers_within(text: str, others: str) -> set[int]:
    """The versions that two `ranges_text` have in common. The first may span any range."""
    ranges, candidates = ranges_of(text), sorted(numbers_of(others))
    spans = (candidates[bisect_left(candidates, first) : bisect_right(candidates, last)] for first, last in ranges)
    return {number for span in spans for number in span}


def check_followed(text: str) -> None:
    """Raises ValueError unless this may be a value of `follow`."""
    name, has_form, form = text.partition("@")
    if "://" in text or not has_form:
        raise ValueError(f"{text[:80]!r} is no window, such as {name[:80]}@last2; only a component can follow another")
    if (choice := parse(text)) is None:
        return
    if choice.versions is not None:
        raise ValueError(f"{text[:80]!r} names its versions, so it belongs in `inputs`")
    if choice.form == NEW:
        raise ValueError(f"only a job's completion uses up {name}@new; follow a window such as {name}@last100")
    if not is_window(choice.form):
        problem = f"a program that is loading {name}@{form} while that is replaced could mix the files of two versions"
        raise ValueError(f"{problem}; follow {name}@last2, or put it in `inputs`, where it restarts a service")


def count_of(ranges: Iterable[Range]) -> int:
    return sum(last - first + 1 for first, last in ranges)


def missing(ranges: Iterable[Range], present: Iterable[int]) -> list[Range]:
    """The parts of the ranges that are not among these versions, which ascend and lie within the ranges."""
    gaps = []
    remaining = iter(present)
    version = next(remaining, None)
    for first, last in ranges:
        expected = first
        while version is not None and version <= last:
            if version > expected:
                gaps.append((expected, version - 1))
            expected = version + 1
            version = next(remaining, None)
        if expected <= last:
            gaps.append((expected, last))
    return gaps
