"""Parses and matches ``.gitignore`` and ``.p2pignore`` files, using `pathspec`.

A ``.gitignore`` means exactly what it means to git. A ``.p2pignore`` also accepts what people often type and git would
silently never match: CR line ends, indentation, a leading ``./`` and a comment after the pattern.

In a ``.p2pignore``, ``$NAME`` and ``!$NAME`` also say whether ``p2pctl run`` passes a variable of the shell on.

Git cannot read the lines that PowerShell writes or appends in UTF-16. They exclude files all the same, because a missed
pattern could upload a secret.
"""

from __future__ import annotations

import codecs
import json
import os
import re
import sys
import warnings
from collections.abc import Iterable
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from config import documents
from p2p.transfer.tree import BadTree, shown

_NAMED = re.compile(r"\(\?P<\w+>")
_COMMENT = re.compile(r"(?<!\\)(?:\s\s+#|\t#|\s#(?=\s|$)).*")
_POSSIBLE_COMMENT = re.compile(r"(?<!\\)\s#.*")  # or a part of a name, such as "take #1"
_WILDCARD = re.compile(r"[*?\[\\]")
_VARIABLE = re.compile(r"!?\$([A-Za-z_]\w*)", re.ASCII)
_DOT_SLASH = re.compile(r"^(!?)(?:\./)+")
_MISTAKES = (
    (re.compile(r"!?(?:~|\.\.)/"), "matches nothing: patterns are relative to this file's folder and stay inside it"),
    (re.compile(r".*(?<!\\)\\(?:\w|$)"), "has a backslash, which is an escape character; separate folders with /"),
    (re.compile(r"""!?(["']).*\1$"""), "has quotes, which count as part of the name; remove them"),
)


class IgnoreLine(NamedTuple):
    text: str
    leaves_out: bool
    regex: re.Pattern[str]
    has_path: bool  # otherwise it matches names in any folder
    folders_only: bool
    number: int


class IgnoreFile:
    """One ignore file, in one or more readings. It is not `is_known_to_git` if it has zero bytes."""

    def __init__(self, *texts: str, name: str = "", is_known_to_git: bool = True, is_lenient: bool = False) -> None:
        self.name, self.is_known_to_git = name, is_known_to_git
        ends = re.compile(r"\r\n|\r|\n" if is_lenient else r"\r?\n")
        self._rows = [row for text in texts for row in enumerate(ends.split(text.removesuffix("\r")), 1)]
        self._is_lenient = is_lenient
        self._used: set[IgnoreLine] = set()

    @cached_property
    def _lines(self) -> list[IgnoreLine]:
        """The last one first."""
        numbered = self._rows
        if self._is_lenient:
            numbered = [(number, reading) for number, row in numbered for reading in _readings(row)]
        return [line for number, row in numbered if (line := _line(row, number)) is not None][::-1]

    @property
    def warnings(self) -> list[str]:
        """``LINE: message`` for each line that probably does not do what its author meant."""
        if not self.is_known_to_git:
            return ["1: the file is wholly or partly UTF-16, which git cannot read; save it as UTF-8"]
        caveats = ((number, row, _caveat(row, self._is_lenient)) for number, row in self._rows)
        return [f"{number}: {row[:80]!r} {caveat}" for number, row, caveat in caveats if caveat]

    @cached_property
    def _names(self) -> re.Pattern[str]:
        return _any_of(line for line in self._lines if not line.has_path)

    @cached_property
    def _paths(self) -> re.Pattern[str]:
        return _any_of(line for line in self._lines if line.has_path)

    @cached_property
    def _included_prefixes(self) -> list[str]:
        """For each line with a ``!``, the text with which every path that it matches starts."""
        return [
            _WILDCARD.split(line.text[1:].lstrip("/"))[0] if line.has_path else ""
            for line in self._lines
            if not line.leaves_out and not _VARIABLE.fullmatch(line.text)
        ]

    def may_include_from(self, folder: str) -> bool:
        """Whether a line with a ``!`` can match something in a folder, whose path ends with a slash."""
        return any(prefix.startswith(folder) or folder.startswith(prefix) for prefix in self._included_prefixes)

    def says(self, path: str, name: str, *, is_folder: bool) -> bool | None:
        """Whether the last line that matches a path leaves it out; None if there is no such line."""
        line = self.line_for(path, name, is_folder=is_folder)
        return None if line is None else line.leaves_out

    def line_for(self, path: str, name: str, *, is_folder: bool) -> IgnoreLine | None:
        """The last line that matches a path, which is relative to the file's folder."""
        if not (self._names.match(name) or self._paths.match(path)):
            return None  # the fast path, for nearly every file
        for line in self._lines:
            if line.folders_only and not is_folder:
                continue
            match = line.regex.match(path if line.has_path else name)
            if match is not None and match.lastindex is None:  # the group is for what lies below a match
                if not line.leaves_out:
                    self._used.add(line)
                return line
        return None

    @property
    def unmatched(self) -> list[str]:
        """The ``!`` lines that have matched nothing so far."""
        lines = (line for line in reversed(self._lines) if not line.leaves_out and line not in self._used)
        return [line.text for line in lines if not _VARIABLE.fullmatch(line.text)]

    @property
    def variables(self) -> dict[str, bool]:
        """Whether each variable that a line names is passed on."""
        lines = reversed(self._lines)
        return {found[1]: not line.leaves_out for line in lines if (found := _VARIABLE.fullmatch(line.text))}

    def sends_repository(self) -> bool | None:
        """None unless a line names ``.git``. A wildcard such as ``!*`` never includes it."""
        for line in self._lines:
            if line.text.lstrip("!").strip("/") == ".git":
                self._used.add(line)
                return not line.leaves_out
        return None


def _as_meant(row: str) -> str:
    """The pattern without surrounding white space and a comment, and with ``./`` written as ``/``."""
    pattern = _COMMENT.sub("", row.lstrip())
    return _DOT_SLASH.sub(r"\1/", pattern if pattern.endswith("\\ ") else pattern.rstrip())


def _readings(row: str) -> list[str]:
    """The patterns of a lenient line. If it may or may not end in a comment, both readings are left out: a missing file
    does less harm than an uploaded secret."""
    pattern = _as_meant(row)
    shorter = _POSSIBLE_COMMENT.sub("", pattern)
    return [pattern] if shorter == pattern or pattern.startswith("!") else [shorter, pattern]


def _caveat(row: str, is_lenient: bool) -> str:
    """What is probably wrong with a line; empty if nothing is."""
    if "\r" in row:
        return "has CR line ends, which git does not recognize; save the file with LF line ends"
    pattern = _as_meant(row)
    if not pattern or pattern.startswith("#"):
        return ""
    if "\ufffd" in os.fsencode(pattern).decode(errors="replace"):
        return "is not UTF-8, and matches only names in the same encoding; save the file as UTF-8"
    if not is_lenient and pattern != row.rstrip(" ") and not pattern.endswith("\\ "):
        return f"is taken literally, as by git; did you mean {pattern[:80]!r}?"
    if is_lenient and _POSSIBLE_COMMENT.search(pattern):
        return "is ambiguous: write \\# in a name, or put a space after the # of a comment"
    return next((message for mistake, message in _MISTAKES if mistake.match(pattern)), "")


def _line(row: str, number: int) -> IgnoreLine | None:
    """None for a comment or an invalid pattern, which git ignores too."""
    import pathspec  # most `p2pctl` commands do not need it

    text = row if row.endswith("\\ ") else row.rstrip(" ")
    if text.startswith("#"):
        return None
    pattern = text.removesuffix("/")
    has_path = "/" in pattern
    if not has_path:  # anchored, since it is matched against the bare name
        pattern = f"!/{pattern[1:]}" if pattern.startswith("!") else f"/{pattern}"
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # of `re`, about unusual brackets
            found = next(iter(pathspec.GitIgnoreSpec.from_lines([pattern]).patterns), None)
    except (ValueError, re.error):
        return None
    if found is None or found.include is None or found.regex is None:
        return None
    return IgnoreLine(text, found.include, found.regex, has_path, text.endswith("/"), number)


def _any_of(lines: Iterable[IgnoreLine]) -> re.Pattern[str]:
    plain = [_NAMED.sub("(?:", line.regex.pattern).removeprefix("^") for line in lines]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return re.compile("|".join(f"(?:{pattern})" for pattern in plain) or "(?!)")


def read(path: Path, name: str, *, is_lenient: bool = False) -> IgnoreFile:
    """Raises BadTree if the file cannot be read, or if a lenient one is not Unicode text."""
    try:
        raw = documents.read_bytes(path)
        if not is_lenient:
            return _of_git(raw, name)
        return IgnoreFile(_as_names(documents.decode(raw).encode()), name=name, is_lenient=True)
    except documents.Unreadable as error:
        raise BadTree(f"{shown(os.fsencode(name))} {error.sentence}") from None
    except OSError as error:
        raise BadTree(f"{shown(os.fsencode(name))} cannot be read: {error.strerror}") from None


def _of_git(raw: bytes, name: str) -> IgnoreFile:
    """Accepts any content."""
    text = _as_names(raw.removeprefix(codecs.BOM_UTF8))
    if "\0" not in text:
        return IgnoreFile(text, name=name)
    # The first reading has the ASCII patterns even of a file that mixes encodings.
    readings = text.replace("\0", ""), raw.decode(json.detect_encoding(raw), "replace")
    return IgnoreFile(*readings, name=name, is_known_to_git=False)


def _as_names(raw: bytes) -> str:
    """Decodes patterns as file names are decoded, so that matching compares bytes, as git does."""
    return raw.decode(sys.getfilesystemencoding(), "surrogateescape")


class IgnoreLevel(NamedTuple):
    """A folder's ignore file, chained to those above it. The deeper one takes precedence."""

    file: IgnoreFile
    length: int  # of the folder's path, including its trailing slash
    above: IgnoreLevel | None

    def says(self, path: str, name: str, *, is_folder: bool) -> bool | None:
        """Whether a path is excluded, or None if no line matches."""
        found = self._match(path, name, is_folder)
        return None if found is None else found[1].leaves_out

    def rule(self, path: str, name: str, *, is_folder: bool) -> str:
        """The line that decides about a path, as ``FILE:LINE:PATTERN``; empty if there is none."""
        found = self._match(path, name, is_folder)
        return "" if found is None else f"{found[0].name}:{found[1].number}:{found[1].text}"

    def _match(self, path: str, name: str, is_folder: bool) -> tuple[IgnoreFile, IgnoreLine] | None:
        level: IgnoreLevel | None = self
        while level is not None:
            line = level.file.line_for(path[level.length :], name, is_folder=is_folder)
            # A `!` line that git cannot read must not include what another file excludes.
            if line is not None and (line.leaves_out or level.file.is_known_to_git):
                return level.file, line
            level = level.above
        return None

    def may_include_from(self, folder: str) -> bool:
        """Whether an ignored folder has to be searched for paths that a ``!`` line includes."""
        return self.file.may_include_from(folder[self.length :]) or (
            self.above is not None and self.above.may_include_from(folder)
        )
