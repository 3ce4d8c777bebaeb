"""Finds the paths that a job names: in its command, its variables, its output and the files of its project. Blocks.

They tell `outside_search` where to look. Most of them are only read, or are no paths at all.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, pairwise
from pathlib import Path
from typing import NamedTuple

from p2p.job_folder.folder_scan import open_quietly
from p2p.snapshots.names import is_weights
from p2p.transfer.sending.choose import MARKS, NEVER_SENT
from p2p.worker.attempt.local_job import LocalJob

# Each of these limits is multiplied by the effort.
MOST_ENTRIES, MOST_FILES, MOST_BYTES, OUTPUT_BYTES, MOST_IN_TEXT = 300, 40, 256 << 10, 8 << 10, 20
MOST_DEPTH = 40  # text with more slashes is encoded data, and resolving it takes quadratic time
SOURCES = (".py", ".sh", ".bash", ".yaml", ".yml", ".toml", ".cfg", ".ini", ".gin", ".R", ".jl", "Makefile")
_MEDIA = (".png", ".jpg", ".jpeg", ".gif", ".wav", ".flac", ".mp3", ".mp4", ".pdf", ".gz", ".parquet", ".lock", ".md")
_LETTER = r"[\w.@+=/\udc80-\udcff-]"
_JOIN = r"""["']\s*[/,+]\s*f?["']"""  # between two strings that a program joins
_ABSOLUTE = re.compile(rf"/(?<![\w.)}}\]~/<*]/)(?!/){_LETTER}+")
_ABOVE = re.compile(rf"\.\./(?<![\w./]\.\./){_LETTER}+")
# Such as ~/x, ${HOME}/x, Path.home() / "x" and os.path.join(tempfile.gettempdir(), "x")
_BELOW_VARIABLE = re.compile(
    r"""(~|HOME(?<!\wHOME)|home\(\)|TMPDIR|gettempdir\(\))["'})\]]*(?:\s*[/,+]\s*f?["']|/)"""
    rf"((?:{_LETTER}|{_JOIN})+)"
)
_OF_CACHE = re.compile(r"(?i:cache)[\w-]*\W*(?:default\W*)?$|_HOME\W*$")  # the text before a path
_WORD = re.compile(r"""["'/]([A-Za-z]{3,})""")


class NamedPaths(NamedTuple):
    """Paths as the program would use them. A relative one starts at its current directory."""

    given: list[str]  # by the user, for this job
    others: list[str]
    texts: list[str]

    def words(self) -> set[str]:
        """The first words of strings and of file names."""
        return {word for text in self.texts for word in _WORD.findall(text)}


def find(job: LocalJob, home: str, temporary: str, effort: int) -> NamedPaths:
    """Call it on the job's behalf."""
    arguments = [*job.spec.command, *job.preparation.resume_arguments]
    settings = [" ".join(arguments), *map("=".join, job.spec.env.items())]
    texts = [*_output(job, OUTPUT_BYTES * effort), *_project_texts(job, effort)]

    def paths_in(some: list[str]) -> list[str]:
        return [path for text in some for path in islice(_paths(text, home, temporary), MOST_IN_TEXT * effort)]

    whole = [  # these may have spaces, or lead through a link
        argument.rpartition("=")[2]
        for before, argument in pairwise(arguments)
        if argument.count("/") <= MOST_DEPTH and "cache" not in f"{before} {argument}".lower()
    ]
    whole = [home + path[1:] if path.partition("/")[0] == "~" else path for path in whole[: MOST_IN_TEXT * effort]]
    links = [str(job.work / path) for path in job.spec.links]
    return NamedPaths([*whole, *paths_in(settings)], [*links, *paths_in(texts)], [*settings, *texts])


def _paths(text: str, home: str, temporary: str) -> Iterator[str]:
    text = re.sub(":///+", " /", text)
    for pattern in (_BELOW_VARIABLE, _ABSOLUTE, _ABOVE):
        for found in pattern.finditer(text):
            if found[0].count("/") > MOST_DEPTH or _OF_CACHE.search(text, max(found.start() - 40, 0), found.start()):
                continue
            if pattern is _BELOW_VARIABLE:
                top = temporary if found[1] in ("TMPDIR", "gettempdir()") else home
                yield f"{top}/{re.sub(_JOIN, '/', found[2])}"
            else:
                yield found[0].rstrip(".")


def _output(job: LocalJob, size: int) -> Iterator[str]:
    """Programs name their output folder when they start, or when they finish."""
    for name in ("stdout", "stderr"):
        with suppress(OSError), open_quietly(os.fsencode(job.folder / name)) as handle:
            if (total := os.fstat(handle).st_size) > size:
                yield os.fsdecode(os.pread(handle, size, max(total - size, size)))
            yield os.fsdecode(os.pread(handle, size, 0))


def _project_texts(job: LocalJob, effort: int) -> Iterator[str]:
    """The start of the scripts in the command, then of other sources, then of any file.

    A read of a restored file would be taken for the job's resuming from it, and trainers also save their settings under
    the names of sources. So nothing is read while a later attempt runs, and only sources while the first does.
    """
    if job.attempt > 1 and not job.ended:
        return
    scripts = [str(job.cwd / word) for word in " ".join(job.spec.command).split() if word.endswith(SOURCES)]
    files = list(_project_files(job, MOST_ENTRIES * effort))
    sources = [path for path in files if path.endswith(SOURCES)]
    others = [path for path in files if job.ended and not path.endswith(SOURCES + _MEDIA)]
    for paths in ([*scripts, *sources], [path for path in others if not is_weights(os.fsencode(path))]):
        left = MOST_BYTES * effort // 2
        for path in islice(dict.fromkeys(paths), MOST_FILES * effort // 2):
            with suppress(OSError, ValueError), open_quietly(os.fsencode(path)) as handle:
                data = os.read(handle, left // 2)
                left -= len(data)
                yield os.fsdecode(data)


def _project_files(job: LocalJob, most_entries: int) -> Iterator[str]:
    """The files nearest to the start first. A large directory takes at most half of what is left of the limit."""
    waiting, seen = deque([job.cwd, job.work]), {job.work / path for path in job.spec.inputs}
    while waiting and most_entries > 1:
        if (folder := waiting.popleft()) in seen:
            continue
        seen.add(folder)
        with suppress(OSError), os.scandir(folder) as listed:
            entries = list(islice(listed, most_entries // 2))
            most_entries -= len(entries) + 1
            if MARKS.isdisjoint(entry.name for entry in entries):
                entries = [entry for entry in entries if entry.name not in NEVER_SENT]
                waiting.extend(Path(entry.path) for entry in entries if entry.is_dir(follow_symlinks=False))
                yield from (entry.path for entry in entries if entry.is_file(follow_symlinks=False))
