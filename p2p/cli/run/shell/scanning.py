"""Reads a project's code and configuration for its `mentions`. Blocks, for a bounded time.

The same project and command always give the same result. A file is read again when its size or time has changed.
"""

from __future__ import annotations

import os
import posixpath
import re
import stat
from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

import msgpack

from config.atomic_files import write_atomically
from p2p.cli.run.shell import mentions
from p2p.cli.run.shell.mentions import REPOSITORY, Mentions, Syntax
from p2p.merge.ledger import memory_of
from p2p.transfer.content import read_start
from p2p.transfer.sending.choose import Chosen

VERSION = 2  # of the cache, and of the patterns that filled it
MAX_FILES, MAX_FILE_BYTES, MAX_READ_BYTES = 2_000, 256 << 10, 8 << 20
MAX_SETTINGS_BYTES = 32 << 10  # a larger file of that kind is data
MAX_NAMED_FILES = 50
_PROGRAMS = (".py", ".ipynb", ".R", ".r", ".jl", ".js", ".ts", ".lua", ".pl", ".rb", ".c", ".cc", ".cpp", ".cu", ".rs",
             ".go", ".java", ".scala", ".m", ".awk", ".smk", "Snakefile", ".nf")  # fmt: skip
_SCRIPTS = (".sh", ".bash", ".zsh", ".sbatch", ".slurm", "akefile", ".mk", "ustfile")
_SETTINGS = (".yaml", ".yml", ".toml", ".json", ".jsonnet", ".ini", ".cfg", ".conf", ".gin", ".args")
# These describe the project to other tools, and name folders such as build/ in order to exclude them.
_OF_TOOLS = re.compile(
    r"(?:^|/)(?:\.[^/]+/|p2p-runs/|(?:\.[^/]+|p2p\.yaml|pyproject\.toml|setup\.(?:cfg|py)|(?:tox|mypy|pytest)\.ini"
    r"|ruff\.toml|mkdocs\.yml|(?:docker-)?compose\.ya?ml|(?:package|tsconfig|pyrightconfig)\.json)$)"
)
_RUN_BY = {"Makefile": "make", "makefile": "make", "justfile": "just", "Snakefile": "snakemake"}
_RARELY_RUN = re.compile(r"(?:^|/)(?:tests?|docs?|third_party|vendor)/")
_Cache = dict[bytes, tuple[tuple[int, int], tuple[str, ...], tuple[str, ...]]]


def of_project(
    top: Path, chosen: Chosen, near: Collection[str], results: Collection[str], named: Iterable[str]
) -> Mentions:
    """Of the uploaded files that are not `results` of runs. A large project is read outwards from the files `near`.
    Most projects have some script that runs git, so the repository counts only if the `named` paths lead to one."""
    cache = memory_of(top) / "variables"
    known, searched, left = _read(cache), _Cache(), MAX_READ_BYTES
    for path in _code(chosen, near, results):
        raw = os.fsencode(path)
        stamp = chosen.sizes[raw], chosen.times[raw]
        if (left := left - min(stamp[0], MAX_FILE_BYTES)) < 0:
            break
        if raw in known and known[raw][0] == stamp:
            searched[raw] = known[raw]
        else:
            variables, paths = of_file(top / path)
            searched[raw] = stamp, tuple(variables), tuple(paths)
    if searched != known:
        with suppress(OSError):
            cache.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(cache, msgpack.packb([VERSION, searched]))
    rows = searched.values()
    found = Mentions({name for row in rows for name in row[1]}, {path for row in rows for path in row[2]})
    if REPOSITORY in found.paths and REPOSITORY not in _reached(searched, named):
        found.paths.remove(REPOSITORY)
    return found


def _reached(searched: _Cache, named: Iterable[str]) -> set[str]:
    """The `named` paths, those that the files of these names mention, and so on."""
    by_name = defaultdict[str, list[str]](list)
    for raw, (_, _, paths) in searched.items():
        folder, name = posixpath.split(os.fsdecode(raw))
        name = f"{posixpath.basename(folder)}.py" if name in ("__init__.py", "__main__.py") else name
        by_name[_RUN_BY.get(name, name)] += paths
    reached = set(waiting := list(named))
    while waiting:
        mentioned = by_name.pop(posixpath.basename(waiting.pop()), [])
        reached.update(mentioned)
        waiting += mentioned
    return reached


def of_file(file: Path) -> Mentions:
    """Nothing, unless it is code or configuration."""
    text = text_of(file)
    if file.suffix == ".ipynb":
        text = mentions.code_of_notebook(text)
    is_program = file.name.endswith(_PROGRAMS) or re.match(r"#!.*(python|perl|ruby|node|Rscript|julia)", text)
    return mentions.in_code(text, Syntax.PROGRAM if is_program else Syntax.WORDS)


def text_of(file: Path) -> str:
    """The start of a file of code or configuration, and "" for any other."""
    with suppress(OSError, ValueError):
        status = file.stat()
        is_known = _is_code(file.name, status.st_size)
        if stat.S_ISREG(status.st_mode) and (is_known or read_start(file, 2) == b"#!"):
            return read_start(file, MAX_FILE_BYTES).decode(errors="replace")
    return ""


def files_among(paths: Iterable[str], start: Path) -> list[Path]:
    """The files that a command names, if it starts in `start`. ``-m a.b`` names ``a/b.py``."""
    spellings = (name for path in sorted(paths) for name in (path, path.replace(".", "/") + ".py"))
    files = (Path(os.path.normpath(start / name)) for name in spellings)
    return [file for file in files if os.path.isfile(file)][:MAX_NAMED_FILES]  # noqa: PTH113 - accepts any text


def _is_code(path: str, size: int) -> bool:
    return path.endswith(_PROGRAMS + _SCRIPTS) or (path.endswith(_SETTINGS) and size <= MAX_SETTINGS_BYTES)


def _code(chosen: Chosen, near: Collection[str], results: Collection[str]) -> list[str]:
    """The most relevant files first. One without an extension may be a script."""
    folders = tuple({posixpath.dirname(path) + "/" for path in near})
    found = []
    for raw in chosen.times:
        path, size = os.fsdecode(raw), chosen.sizes.get(raw, 0)
        is_code = _is_code(path, size)
        may_be_script = size <= MAX_SETTINGS_BYTES and "." not in path.rpartition("/")[2]
        if size and (is_code or may_be_script) and path not in results and not _OF_TOOLS.search(path):
            is_far = not path.startswith(folders)
            is_rare = is_far and _RARELY_RUN.search(path) is not None
            depth = path.count("/")
            found.append(
                (is_rare, depth > 1 and (not is_code or path.endswith(".json")), is_far and depth > 0, depth, path)
            )
    return [row[-1] for row in sorted(found)[:MAX_FILES]]


def _read(cache: Path) -> _Cache:
    with suppress(OSError, ValueError, TypeError, msgpack.UnpackException):
        version, known = msgpack.unpackb(cache.read_bytes(), use_list=False)
        return dict(known) if version == VERSION else {}
    return {}
