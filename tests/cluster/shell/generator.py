"""Draws programs and a user's edits, as lines of Python that call `operations`.

Each line is tried on a scratch copy of the project before the next is drawn, so most lines act on paths that exist.
"""

from __future__ import annotations

import contextlib
import io
import os
import posixpath
import random
import re
import shutil
import tempfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from tests.cluster.shell import operations
from tests.cluster.shell.operations import FILE, FOLDER, LINK, is_program_data, survey

IGNORE_RULES = "ckpts/\n*.log\n*.db\n"
# No name is an English word, which a message might contain by chance.
FOLDERS = ("ckpts", "ckpts", "exps", "dsets", "src", "my results", "checkpoint-10", "é")
FILES = ("best.pt", "last.ckpt", "model.pt.tmp", "results.csv", "train.log", "config.json", "Best.pt", ".hidden")
AWKWARD = (
    *("a b.txt", "-rf", "naïve 模型", 'it\'s "q"', "two\nlines", "*", "[x]", "{rate}", "$HOME", "back\\slash"),
    *("#1", "!not", "trailing ", "a, b", os.fsdecode(b"latin-\xe9"), "long" * 50),
)
MODES = ("644", "755", "600", "444", "664")
SET_TIMES = (range(10**18, 15 * 10**17), range(7 * 10**18, 8 * 10**18))  # 2001 to 2017, and around 2200
MOST_DEPTH = 3
Area = Callable[[str], bool]


def everywhere(_: str) -> bool:
    return True


def is_ignored(path: str) -> bool:
    return any(name == "ckpts" or name.endswith((".log", ".db")) for name in path.split("/"))


def perform(lines: Sequence[str], folder: Path) -> None:
    with contextlib.chdir(folder), contextlib.redirect_stdout(io.StringIO()):
        exec("\n".join(lines), dict(vars(operations)))


@dataclass(frozen=True)
class Program:
    """`start` is relative to the top of the project."""

    name: str
    start: str
    lines: Sequence[str]
    arguments: Sequence[str] = ()

    @property
    def crashes(self) -> bool:
        return self.lines[-1].startswith("crash")

    @property
    def text(self) -> str:
        return "\n".join(["from operations import *", "show_project()", *self.lines, ""])

    def as_trial(self, count: int | None = None) -> Program:
        """It takes the first `count` steps, and writes other contents."""
        lines = [re.sub(r"'v(\d+);'", r"'t\1;'", line) for line in self.lines[:count]]
        return replace(self, name="trial.py", lines=lines)


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self._versions = 0

    def text(self) -> str:
        """A content that no other file has."""
        self._versions += 1
        return f"v{self._versions};"

    def areas(self, count: int) -> list[Area]:
        """Divides the top folder's names among parties that must not affect each other."""
        salt = self.random.getrandbits(32)

        def area(number: int) -> Area:
            return lambda path: path != "." and zlib.crc32(os.fsencode(path.split("/")[0]), salt) % count == number

        return [area(number) for number in range(count)] if count > 1 else [everywhere]

    def program(
        self, top: Path, name: str, area: Area = everywhere, *, has_git: bool, may_crash: bool = True
    ) -> Program:
        """Without git, or in an ignored folder, the project would be the folder where the command starts."""
        entries = {path: entry for path, entry in survey(top).items() if is_program_data(path) and area(path)}
        folders = [path for path in entries if entries[path].kind == FOLDER and not is_ignored(path)]
        starts = [path for path in folders if path.isprintable() and has_git]
        start = self.random.choice(starts) if starts and self.random.random() < 0.5 else "."
        with _copy_of(top) as scratch:
            lines = _Draw(self, scratch, start, area).lines(_Draw.BY_PROGRAM, self.random.randint(5, 14))
        model = f"{Path(name).stem}-{self.random.randint(1, 2)}.pt"
        if may_crash and self.random.random() < 0.25:
            lines = [f"save_half({model!r}, {self.text()!r})", *lines, self.crash()]
        else:
            lines = [f"save({model!r}, {self.text()!r})", *lines]
        files = [path for path in entries if entries[path].kind == FILE and path.isprintable() and "{" not in path]
        if files and self.random.random() < 0.15:
            return Program(name, start, lines, ["--resume", posixpath.relpath(self.random.choice(files), start)])
        return Program(name, start, lines)

    def crash(self) -> str:
        return f"crash({self.random.choice([1, 3, 'kill'])!r})"

    def first_files(self, top: Path) -> list[str]:
        with _copy_of(top) as scratch:
            return _Draw(self, scratch, ".", everywhere, adds_ignored=False).lines(_Draw.AT_FIRST, 12)

    def edits(
        self, top: Path, count: int, area: Area = everywhere, *, favoured: Sequence[str] = (), adds_ignored: bool
    ) -> list[str]:
        """What the user does at the top. Half of the edits concern the `favoured` paths."""
        with _copy_of(top) as scratch:
            draw = _Draw(self, scratch, ".", area, favoured, adds_ignored=adds_ignored)
            return draw.lines(_Draw.BY_USER, count)


@contextlib.contextmanager
def _copy_of(top: Path) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as folder:
        yield shutil.copytree(top, Path(folder, "copy"), symlinks=True, ignore=shutil.ignore_patterns(".git"))


class _NothingFits(Exception):
    pass


class _Draw:
    """The lines of one program, or of one series of edits."""

    def __init__(
        self,
        generator: Generator,
        top: Path,
        start: str,
        area: Area,
        favoured: Sequence[str] = (),
        *,
        adds_ignored: bool = True,
    ) -> None:
        self._random, self._text = generator.random, generator.text
        self._top, self._start, self._area = top, start, area
        self._favoured, self._adds_ignored = favoured, adds_ignored
        self._entries: dict[str, operations.Entry] = {}

    def lines(self, kinds: Sequence[Callable[[_Draw], list[str]]], count: int) -> list[str]:
        lines: list[str] = []
        for _ in range(20 * count):
            self._entries = {path: entry for path, entry in survey(self._top).items() if is_program_data(path)}
            with contextlib.suppress(_NothingFits):
                more = self._random.choice(kinds)(self)
                perform(more, self._top / self._start)
                lines += more
            if len(lines) >= count:
                break
        return lines or ["tick()"]

    # -- paths, relative to the top ------------------------------------------------------------------------------------

    def _choice(self, paths: Sequence[str]) -> str:
        if not (paths := [path for path in paths if self._area(path)]):
            raise _NothingFits
        favoured = [path for path in paths if path in self._favoured]
        return self._random.choice(favoured if favoured and self._random.random() < 0.5 else paths)

    def _existing(self, *kinds: str) -> str:
        """Never the folder where the program runs, or one above it."""
        paths = [path for path, entry in self._entries.items() if entry.kind in kinds]
        return self._choice([path for path in paths if not f"{self._start}/".startswith(f"{path}/")])

    def _readable(self) -> str:
        """A link might lead into the area of another party."""
        return self._existing(FILE, LINK) if self._area is everywhere else self._existing(FILE)

    def _folder(self) -> str:
        return self._choice([".", *(path for path, entry in self._entries.items() if entry.kind == FOLDER)])

    def _new(self, names: Sequence[str] = (*FILES, *FILES, *FOLDERS, *AWKWARD)) -> str:
        folders = [path for path, entry in self._entries.items() if entry.kind == FOLDER]
        parent = self._random.choice([".", self._start, *FOLDERS[:3], *folders])
        below = [self._random.choice(FOLDERS)] if self._random.random() < 0.25 else []
        path = posixpath.normpath(posixpath.join(parent, *below, self._random.choice(names)))
        if self._favoured and self._random.random() < 0.5:
            path = self._random.choice(self._favoured)
        in_the_way = (self._entries[above] for above in map(str, Path(path).parents) if above in self._entries)
        if path in self._entries or path.count("/") > MOST_DEPTH or any(entry.kind != FOLDER for entry in in_the_way):
            raise _NothingFits
        return self._added(path)

    def _added(self, path: str) -> str:
        if is_ignored(path) and not self._adds_ignored:
            raise _NothingFits
        return self._choice([path])

    def _call(self, operation: str, path: str, *arguments: object) -> list[str]:
        return [f"{operation}({', '.join(map(ascii, [self._relative(path), *arguments]))})"]

    def _relative(self, path: str) -> str:
        return posixpath.relpath(f"/{path}", f"/{self._start}")

    # -- the kinds of steps --------------------------------------------------------------------------------------------

    def create(self) -> list[str]:
        return self._call("write", self._new(), self._text() if self._random.random() < 0.9 else "")

    def overwrite(self) -> list[str]:
        return self._call("write", self._existing(FILE), self._text())

    def overwrite_keeping_time(self) -> list[str]:
        return self._call("write_keeping_time", self._existing(FILE), self._text())

    def write_same_content(self) -> list[str]:
        """A long file gets a new content, which a survey must not take for the old one."""
        content = self._entries[path := self._existing(FILE)].content
        return self._call("write", path, content.removeprefix(operations.DIGEST))

    def append(self) -> list[str]:
        return self._call("append", self._readable() if self._adds_ignored else self._existing(FILE), self._text())

    def delete(self) -> list[str]:
        return self._call("delete", self._existing(FILE, LINK, FOLDER))

    def rename(self) -> list[str]:
        old, new = self._existing(FILE, LINK, FOLDER), self._new()
        for path in self._entries:
            if path.startswith(f"{old}/"):
                self._added(new + path.removeprefix(old))
        return self._call("rename", old, self._relative(new))

    def rename_over_file(self) -> list[str]:
        old, new = self._existing(FILE), self._added(self._existing(FILE))
        if old == new:
            raise _NothingFits
        return self._call("rename", old, self._relative(new))

    def swap(self) -> list[str]:
        first, second, spare = self._existing(FILE, LINK), self._existing(FILE, FOLDER), self._new()
        if f"{first}/".startswith(f"{second}/") or spare.startswith(f"{second}/"):
            raise _NothingFits
        moves = ((first, spare), (second, first), (spare, second))
        return [line for old, new in moves for line in self._call("rename", old, self._relative(new))]

    def file_to_folder(self) -> list[str]:
        path = self._existing(FILE, LINK)
        inner = self._added(f"{path}/{self._random.choice(FILES)}")
        return [*self._call("delete", path), *self._call("write", inner, self._text())]

    def folder_to_file(self) -> list[str]:
        path = self._added(self._existing(FOLDER))
        return [*self._call("delete", path), *self._call("write", path, self._text())]

    def symlink(self) -> list[str]:
        path = self._added(self._existing(LINK)) if self._random.random() < 0.3 else self._new()
        target = self._existing(FILE, FOLDER) if self._random.random() < 0.8 else self._new()
        return self._call("symlink", path, posixpath.relpath(f"/{target}", posixpath.dirname(f"/{path}")))

    def hard_link(self) -> list[str]:
        return self._call("hard_link", self._existing(FILE), self._relative(self._new()))

    def chmod(self) -> list[str]:
        return self._call("chmod", self._existing(FILE), self._random.choice(MODES))

    def chmod_folder(self) -> list[str]:
        return self._call("chmod", self._existing(FOLDER), self._random.choice(["700", "755", "775"]))

    def touch(self) -> list[str]:
        times = [None, None, *map(self._random.choice, SET_TIMES)]
        return self._call("touch", self._existing(FILE), self._random.choice(times))

    def make_folder(self) -> list[str]:
        return self._call("make_folder", self._new((*FOLDERS, *AWKWARD[:4])))

    def remove_empty_folder(self) -> list[str]:
        path = self._existing(FOLDER)
        if any(inner.startswith(f"{path}/") for inner in self._entries):
            raise _NothingFits
        return self._call("remove_empty_folder", path)

    def read(self) -> list[str]:
        return self._call("read", self._readable())

    def list_folder(self) -> list[str]:
        return self._call("list_folder", self._folder())

    def write_next_version(self) -> list[str]:
        folder = self._choice(["exps", "ckpts"])
        if folder in self._entries and self._entries[folder].kind != FOLDER:
            raise _NothingFits
        return self._call("write_next_version", folder, self._text())

    def delete_oldest_file(self) -> list[str]:
        return self._call("delete_oldest_file", self._folder())

    def write_into_newest_folder(self) -> list[str]:
        return self._call("write_into_newest_folder", self._folder(), self._text())

    def insert_row(self) -> list[str]:
        known = [path for path, entry in self._entries.items() if entry.kind == FILE and path.endswith(".sqlite")]
        known += [path for path, entry in self._entries.items() if entry.kind == FILE and path.endswith(".db")]
        path = self._choice(known) if known and self._random.random() < 0.7 else self._new(["study.db", "runs.sqlite"])
        return self._call("insert_row", path, self._text(), self._random.choice(["DELETE", "WAL"]))

    AT_FIRST = (create, create, create, create, symlink, chmod, touch, make_folder)
    BY_USER = (
        *(create, create, create, overwrite, append, delete, rename, rename_over_file, file_to_folder, folder_to_file),
        *(symlink, chmod, touch, make_folder, remove_empty_folder),
    )
    BY_PROGRAM = (
        *BY_USER,
        *(create, create, create, append, append, overwrite, write_next_version),
        *(overwrite_keeping_time, write_same_content, swap, hard_link, chmod_folder, read, list_folder),
        *(write_next_version, delete_oldest_file, write_into_newest_folder, insert_row, insert_row),
    )
