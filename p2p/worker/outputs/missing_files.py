"""Explains a failed attempt by what its working directory lacks: a file that was ignored when the directory was sent,
the content of a Git LFS pointer, or the target of a link.

The explanations are warnings (`coordination.job_warnings`), so every interface shows them with the error. They are
derived from the job's ``not_sent`` and ``links`` fields and the end of its output. They never affect retries.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from coordination.job_warnings import BROKEN_LINK, LFS_POINTER, MOST_NAMED, NOT_SENT, JobWarning
from coordination.jobs.spelling import Spelling
from coordination.wording import few
from p2p.job_folder.small_files import read_end
from p2p.transfer.sending import omitted
from p2p.transfer.sending.choose import OWN
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob

TAIL_BYTES, TAIL_LINES = 16_384, 40  # of each stream
MAX_LINE_CHARS = 2_000
MAX_PATHS = 200  # that are looked up
MAX_SHOWN = 200  # characters of a path
MAX_SECONDS = 2.0

_COLORS = re.compile(r"\x1b\[[0-9;]*m")
_ABSENT = (
    r"not found|does(?: not|n't) exist|is not an? (?:existing |local |valid )?(?:file|folder|directory)|is missing"
)
_SAYS_MISSING = re.compile(
    rf"{_ABSENT}|no such file|NotFound|ENOENT|no (?:valid )?files?\b|not exist|non-?existent|"
    r"(?:cannot|can't|could not|couldn't|unable to|failed to|error) (?:open|find|stat|access|read|load|cd|locate)",
    re.IGNORECASE,
)
# A path is in quotes, between colons, or a word that has a dot or a slash or stands where a message names its subject.
_PATHS = (
    re.compile(r"""(?<![\w'"])b?['"`‘“]([^'"`’”]+)['"`’”]"""),  # noqa: RUF001 - GNU tools print curly quotes
    re.compile(r"(?:^|: )([^:]+)(?=: )"),
    re.compile(r"""(?<![^\s'"`(\[=,])([^\s'"`()\[\]=,:;./]*[./][^\s'"`()\[\]=,:;]*)"""),
    re.compile(rf"(?<!\S)([\w-]+)(?=:| (?:{_ABSENT})|\.?$)"),
)
_NO_MODULE = re.compile(r"No module named '?([\w.]+)")
_NO_NAME = re.compile(r"cannot import name '(\w+)' from (?:partially initialized module )?'([\w.]+)'")
_SETUP_DIRECTORY = re.compile(r".*/[0-9a-f]{32}/work(?=/)")  # see `p2p.features.environments.worker`
# What common libraries report when they read the text "version https://git-lfs…" in place of their format.
_READ_A_POINTER = re.compile(
    r"git.lfs|invalid load key, 'v'|Unsupported operand 118|header ?too ?large|contains pickled|BadZipFile|"
    r"Not a gzipped file \(b've'\)|file signature not found|Parquet magic bytes|cannot identify image file",
    re.IGNORECASE,
)


def explain(job: LocalJob, error: str) -> list[JobWarning]:
    """The warnings for an attempt that has failed with `error`. Blocks for at most `MAX_SECONDS`."""
    if not (job.spec.not_sent or job.spec.links):
        return []
    warnings: list[JobWarning] = []

    def look() -> None:
        streams = [read_end(job.folder / name, TAIL_BYTES) for name in ("stderr", "stdout")]
        with suppress(OSError, ValueError):
            seen_at = job.seen_paths()[0]
            texts = [text.replace(f"{seen_at}/", f"{job.folder}/") for text in (error, *streams)]
            job.act(lambda: warnings.extend(MissingFileSearch(job.spec, job.work, texts).warnings()))

    # A link may lead to a network file system that hangs, which must not hold up the results of other jobs.
    thread = threading.Thread(target=look, name="missing-files", daemon=True)
    thread.start()
    thread.join(MAX_SECONDS)
    return list(warnings)


class MissingFileSearch:
    """A failed attempt of the job `spec`, which ran in `work` and printed `texts`."""

    def __init__(self, spec: ClaimedSpec, work: Path, texts: Sequence[str]) -> None:
        self._spec, self._work = spec, work
        self._real_work = os.path.realpath(work)
        tails = [_COLORS.sub("", text).strip().splitlines()[-TAIL_LINES:][::-1] for text in texts]
        self._lines = list(dict.fromkeys(line[:MAX_LINE_CHARS] for tail in tails for line in tail))  # the last first
        self._pointers = spec.not_sent.get(omitted.LFS, ())
        self._rules = {
            pattern: rule for rule, patterns in spec.not_sent.items() if rule != omitted.LFS for pattern in patterns
        }

    def warnings(self) -> Iterator[JobWarning]:
        spelling = self._spec.spelling
        missing: dict[str, str] = {}  # the first thing that the job missed, by pattern
        for what, pattern in (*self._missing_modules(), *self._missing_paths()):
            missing.setdefault(pattern, what)
        for pattern, what in list(missing.items())[:MOST_NAMED]:
            yield NOT_SENT(_why_missing(what, pattern, self._rules[pattern], spelling), pattern=pattern)
        if pointers := self._pointers_read():
            again = "apply jobs.yaml" if spelling.uses_keys else "submit the job"
            yield LFS_POINTER(
                f"{', '.join(map(_quoted, pointers[:MOST_NAMED]))}. Only the pointer was sent, not the "
                f"content. Run `git lfs pull` and {again} again",
                paths=pointers,
            )
        if broken := self._broken_links():
            nodes = f"{spelling.option('--node')}, {spelling.option('--label')}"
            yield BROKEN_LINK(
                f"{few(broken, MOST_NAMED)}. The target does not exist on the node that ran "
                f"the job. Choose nodes that have it ({nodes}), or send the data with {spelling.option('--input')}"
            )

    def _missing_paths(self) -> Iterator[tuple[str, str]]:
        """(path, pattern) for the ignored paths that the output reports as missing."""
        lines = [line for at, line in enumerate(self._lines) if at == 0 or _SAYS_MISSING.search(line)]
        named = {
            found.strip().rstrip("."): bool(_SAYS_MISSING.search(line))
            for line in reversed(lines)
            if not _NO_MODULE.search(line) and not _NO_NAME.search(line)
            for regex in _PATHS
            for found in regex.findall(line)
        }
        for text in list(reversed(named))[:MAX_PATHS]:
            if text and "\0" not in text and (named[text] or "/" in text or "." in text):
                yield from self._look_up(text, is_reported_missing=named[text])

    def _look_up(self, text: str, *, is_reported_missing: bool) -> Iterator[tuple[str, str]]:
        path = self._inside(text)
        if path is None and text.startswith("../"):  # the job may have changed to a subdirectory
            path = self._inside(text.rpartition("../")[2])
        if path is None or any(omitted.covers(input_path, path) for input_path in self._spec.inputs):
            return
        exists = (self._work / path).exists()
        pattern = None if exists else self._pattern_for(path) or self._pattern_by_name(text)
        if pattern is not None:
            yield (path if omitted.covers(pattern, path) else text), pattern
        elif is_reported_missing and (not exists or _has_no_files(self._work / path)):
            # The job searched a directory whose files were ignored.
            directory = path.partition("*")[0].rpartition("/")[0] if "*" in path else path
            yield from ((rule, rule) for rule in self._rules if directory and _has_files_in(rule, directory))

    def _inside(self, text: str) -> str | None:
        """The path relative to the top of the working directory, with links resolved; None if it is not inside."""
        if setup := _SETUP_DIRECTORY.match(text):
            text = f"{self._work}{text[setup.end() :]}"
        path = os.path.realpath(self._work / (self._spec.cwd or "") / text)
        return path[len(self._real_work) + 1 :] if path.startswith(f"{self._real_work}/") else None

    def _pattern_for(self, path: str) -> str | None:
        return next((pattern for pattern in self._rules if omitted.covers(pattern, path)), None)

    def _pattern_by_name(self, text: str) -> str | None:
        """The pattern for a relative path of a job that has changed its directory."""
        if text.startswith("/") or not ("/" in text or "." in text):
            return None
        path = os.path.normpath(text)
        for pattern in self._rules:
            steps = omitted.directory_of(pattern).split("/") if "*" not in pattern else []
            if any(omitted.covers(pattern, "/".join(filter(None, (*steps[:n], path)))) for n in range(len(steps) + 1)):
                return pattern
        return None

    def _missing_modules(self) -> Iterator[tuple[str, str]]:
        """(path, pattern) for the ignored Python modules that could not be imported. Any directory may be on
        ``sys.path``, so only the end of a path is compared."""
        text = "\n".join(self._lines)
        modules = _NO_MODULE.findall(text) + [f"{package}.{name}" for name, package in _NO_NAME.findall(text)]
        for module in modules:
            for pattern in self._rules:
                if _provides(pattern, module.replace(".", "/")):
                    widest = self._pattern_for(omitted.directory_of(pattern)) or pattern
                    yield widest, widest

    def _pointers_read(self) -> list[str]:
        """The pointers that the job seems to have read: those that its output names, or else all of them."""
        text = "\n".join(self._lines)
        if _READ_A_POINTER.search(text):
            return [path for path in self._pointers if path.rpartition("/")[2] in text] or list(self._pointers)
        last = "".join(self._lines[:1])
        is_not_json = "Expecting value: line 1 column 1" in last
        return [
            path
            for path in self._pointers
            if path.rpartition("/")[2] in last or (is_not_json and path.endswith((".json", ".jsonl")))
        ]

    def _broken_links(self) -> list[str]:
        links = self._spec.links
        return [f"{_quoted(path)} -> {_quoted(target)}" for path, target in links.items() if _is_absent(target)]


def _has_files_in(pattern: str, directory: str) -> bool:
    """Whether the pattern stands for files in the directory or below it."""
    base = omitted.directory_of(pattern)
    return omitted.covers(directory, base) or ("**/" in pattern and omitted.covers(base, directory))


def _provides(pattern: str, module: str) -> bool:
    """Whether the pattern stands for the source of a module, whose name is given as a path."""
    directory, name = omitted.directory_of(pattern), pattern.rpartition("/")[2]
    if not name.endswith((".py", ".so")):
        return False
    if name.startswith("*"):
        return any(f"/{directory}".endswith(f"/{path}") for path in (module, module.rpartition("/")[0]) if path)
    return f"/{directory}/{name.partition('.')[0]}".removesuffix("/__init__").endswith(f"/{module}")


def _why_missing(path: str, pattern: str, rule: str, spelling: Spelling) -> str:
    if rule == omitted.ENVIRONMENT:
        return (
            f"{_quoted(path)}. {_quoted(pattern)} is a Python environment, and environments are never sent. "
            f"Create it on the node with {spelling.option('--setup')}"
        )
    file, number, text = (*rule.split(":", 2), "", "")[:3]
    subject = "It" if path.rstrip("/") == pattern.rstrip("/") else _quoted(pattern)
    by = f" by {_quoted(text)} (line {number} of {file})" if text else ""
    reasons = {
        omitted.CREDENTIAL: "contains credentials",
        omitted.JOB_FILE: "is the job file of cached steps, or the applied jobs.yaml",
        omitted.STEP_OUTPUT: "is a declared output of a step",
    }
    reason = reasons.get(rule, f"is ignored{by}")
    if not file.endswith(OWN):
        file = OWN
    line = omitted.as_line(pattern.removeprefix(file.removesuffix(OWN)))
    return (
        f"{_quoted(path)}. {subject} was not sent because it {reason}. "
        f"To send it, add the line {_quoted(line)} at the end of {file}"
    )


def _quoted(text: str) -> str:
    """The text for a warning, which is a single line."""
    return "'" + "".join(char if char.isprintable() else "?" for char in text[:MAX_SHOWN]) + "'"


def _has_no_files(directory: Path) -> bool:
    """Whether there is nothing but dotfiles and empty directories, as far as the first directories show."""
    walk = zip(range(100), os.walk(directory), strict=False)
    return directory.is_dir() and all(name.startswith(".") for _, (_, _, names) in walk for name in names)


def _is_absent(path: str) -> bool:
    try:
        Path(path).stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False
