"""Finds local copies of the declared outputs of a job file's steps, which must not count as a change of its code.

A path that may be input is never among them. Blocks.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from coordination.jobs.values.output_paths import contains, outermost
from p2p.transfer.sending import git
from p2p.transfer.sending.choose import Chosen

_PLACEHOLDERS = frozenset({".gitkeep", ".keep", ".gitignore"})  # files that only keep a directory in git
_WORD = re.compile(r"""[^\s"'=<>|;&(),]+""")


def find(top: Path, chosen: Chosen, steps: Sequence[Mapping[str, Any]]) -> dict[str, list[bytes]]:
    """The chosen paths by the output that they belong to. The name of a directory ends with a slash."""
    starts = {_in_folder(step, ".") for step in steps}
    declared = {_in_folder(step, path) for step in steps for path in step.get("outputs", ())}
    outputs = outermost(sorted(path for path in declared if not any(contains(path, start) for start in starts)))
    present = [path for path in outputs if (top / path).exists() and not (top / path).is_symlink()]
    if not present or (tracked := _tracked(top)) is None:
        return {}
    # A step without sources can only have got the files that its command names from the upload.
    texts = [(step, text) for step in steps if not step.get("from") for text in step.get("command") or ()]
    named = {_in_folder(step, word) for step, text in texts for word in _WORD.findall(text)}
    kept = chosen.included | chosen.included_by_folder | set(map(os.fsencode, chosen.links))
    paths = {os.fsdecode(path): path for path in chosen.sizes if path not in kept}
    found = {}
    for output in present:
        if any(contains(output, path) for path in tracked):
            continue
        inputs = [path for path in named if path.startswith(f"{output}/")]
        own = [
            raw
            for path, raw in paths.items()
            if path == output
            or (contains(output, path) and _is_result(top, path) and not any(contains(one, path) for one in inputs))
        ]
        if own:
            found[output + "/" * (top / output).is_dir()] = own
    return found


def _in_folder(step: Mapping[str, Any], path: str) -> str:
    return posixpath.normpath(posixpath.join(step.get("cwd") or ".", path))


def _is_result(top: Path, path: str) -> bool:
    """A program may expect to find an empty directory."""
    return posixpath.basename(path) not in _PLACEHOLDERS and not (top / path).is_dir()


def _tracked(top: Path) -> list[str] | None:
    """The files that git tracks, without placeholders. None if git fails."""
    try:
        paths = git.output(top, ["ls-files", "-z"]).split("\0")[:-1] if git.checkout_of(top) else []
    except git.GitFails:
        return None
    return [path for path in paths if posixpath.basename(path) not in _PLACEHOLDERS]
