"""Ways to save work that survive ``kill -9`` at any moment.

A saver's files depend only on the number of its last step. It trusts them as real programs do, so a state that the
folder never had leads to a wrong result or a crash.
"""

from __future__ import annotations

import os
import sqlite3
import zlib
from pathlib import Path
from random import Random

from tests.unit.p2p.worker.snapshots.real_programs.contents import PAGE_BYTES, SPARSE_BYTES
from tests.unit.p2p.worker.snapshots.real_programs.states import rows_fingerprint

LARGE_SIZES = (9 << 20, 17 << 20)
NUMBER_BYTES = 8
WORDS = ("model", "last", "best", "ckpt", "games", "shard", "train", "config", "state", "results", "tmp", "xq")
SUFFIXES = ("", ".tmp", ".part", ".log", ".log", ".pt", ".ckpt", ".json", ".jsonl", ".npy", ".db", ".lock", ".tfevents")
DRAFTS = ("{}.tmp", "{}.tmp", "{}.part", "tmp-{}", "{}.log", "{}.pt", ".{}~")
MASKS = (0o022, 0o022, 0o027, 0o077, 0o002)
# Folders that tools leave out, each with a file by which they recognize it.
TOOL_FOLDERS = {
    ".git": "HEAD",
    ".ipynb_checkpoints": "train-checkpoint.ipynb",
    ".mypy_cache": ".gitignore",
    "cache": "CACHEDIR.TAG",
}


def packed(number):
    return b"%7d\n" % number


def number_in(data):
    return int(data[:NUMBER_BYTES] or 0)


class Saver:
    """Works below the folder `top`, in which `letter` keeps its names apart from those of other savers. Call `resume`
    before the first `step`."""

    VARIANTS = ("",)

    def __init__(self, random, top, letter, is_large=False):
        own = f"{letter}_{random.choice(WORDS)}{random.choice(SUFFIXES)}"
        self.folder = str(Path(top, random.choice([".", ".", own])))
        if top == "." and (letter == "a" or random.random() < 0.5):
            self.folder = str(Path("." if letter == "a" else own, random.choice(list(TOOL_FOLDERS))))
        names = [f"{word}_{letter}{random.choice(SUFFIXES)}" for word in random.sample(WORDS, 3)]
        self.name, self.other, self.counter = (str(Path(self.folder, name)) for name in names)
        self.draft_pattern = random.choice(DRAFTS)
        self.is_text = random.random() < 0.5
        self.stays_open = random.random() < 0.6
        self.flags = random.choice([0, os.O_APPEND])
        self.counts_in_log = random.random() < 0.5
        self.record_bytes = random.choice([24, 200, 5000])
        self.file_bytes = random.choice(LARGE_SIZES if is_large else (64, 3000, 100_000))
        self.kept = random.randint(1, 3)
        self.mask = random.choice(MASKS)
        self.variant = random.choice(self.VARIANTS)

    def __repr__(self):
        return f"{type(self).__name__}({vars(self)})"

    @property
    def tool_folder(self):
        """The name of its folder, if that is one of `TOOL_FOLDERS`."""
        return Path(self.folder).name if Path(self.folder).name in TOOL_FOLDERS else ""

    def resume(self, disk):
        """Returns the number of the last saved step."""
        self.disk = disk
        disk.make_folder(self.folder)
        if (mark := TOOL_FOLDERS.get(self.tool_folder)) and not Path(self.folder, mark).exists():
            self.replace(f"{self.folder}/{mark}", b"Signature: 8a477f597d28d172789f06886806bc55\n")
        return self.recover()

    def recover(self):
        return number_in(self.disk.read(self.counter)[-NUMBER_BYTES:])

    def data(self, step, size, previous=b""):
        block = Random(zlib.crc32(previous, step)).randbytes(min(size, 5003))
        if self.is_text:
            block = block.hex().encode()
        return (packed(step) + block * (size // len(block) + 1))[: size - 1] + b"\n"

    def numbered(self, number):
        path = Path(self.name)
        return str(path.with_stem(f"{path.stem}-{number}"))

    def numbers(self):
        """Those of the numbered paths that exist."""
        prefix, suffix = self.numbered("*").split("*")
        found = (str(path).removeprefix(prefix).removesuffix(suffix) for path in Path().glob(self.numbered("*")))
        return sorted(map(int, filter(str.isdigit, found)))

    def draft(self, name):
        return str(Path(name).with_name(self.draft_pattern.format(Path(name).name)))

    def replace(self, name, data):
        self.disk.save(self.draft(name), data)
        self.disk.rename(self.draft(name), name)

    def append(self, name, data, *, is_last=False):
        self.disk.open(name, self.flags)
        self.disk.append(name, data)
        if is_last or not self.stays_open:
            self.disk.close(name)

    def count(self, step):
        if self.counts_in_log:
            self.append(self.counter, packed(step))
        else:
            self.replace(self.counter, packed(step))


class Stream(Saver):
    """Appends records to one file. Its length, its header or a counter says how many are complete."""

    VARIANTS = ("length", "header", "counter", "counter")

    def recover(self):
        if not Path(self.name).exists():
            self.replace(self.name, self.data(0, self.file_bytes))
        if self.variant == "length":
            done = (len(self.disk.read(self.name)) - self.file_bytes) // self.record_bytes
        elif self.variant == "header":
            done = number_in(self.disk.read(self.name))
        else:
            done = super().recover()
        self.disk.shorten(self.name, self.file_bytes + done * self.record_bytes)
        return done

    def step(self, step):
        self.disk.open(self.name, 0 if self.variant == "header" else self.flags)
        self.disk.append(self.name, self.data(step, self.record_bytes))
        if self.variant == "header":
            self.disk.write(self.name, 0, packed(step))
        if not self.stays_open:
            self.disk.close(self.name)
        if self.variant == "counter":
            self.count(step)


class EditedLog(Saver):
    """Appends records to a text file, and edits what is already there. It "ticks" each record in a list in the middle,
    "revises" an old record, or sets a "flag" in the header while a record is incomplete."""

    VARIANTS = ("ticks", "revises", "flag")
    HEAD_BYTES = 96_000
    TICKS = range(40_000, 56_000, NUMBER_BYTES)

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.is_text = True
        self.file_bytes = max(self.file_bytes, self.HEAD_BYTES)

    def recover(self):
        if not Path(self.name).exists():
            self.replace(self.name, packed(0) * (self.file_bytes // NUMBER_BYTES))
        data = self.disk.read(self.name)
        done, rest = divmod(len(data) - self.file_bytes, self.record_bytes)
        if self.variant == "ticks":
            done = max(number_in(data[offset : offset + NUMBER_BYTES]) for offset in self.TICKS)
        elif self.variant == "flag":
            assert number_in(data) or not rest, "a record is incomplete, although the flag is clear"
        self.disk.shorten(self.name, self.file_bytes + done * self.record_bytes)
        if done and self.variant != "ticks":
            self._finish(done)
        elif number_in(data):
            self._finish(0)
        return done

    def step(self, step):
        record = self.data(step, self.record_bytes)
        if self.variant == "flag":
            self.disk.edit(self.name, 0, packed(1))
        self.append(self.name, record[: len(record) // 2 - 1] + b"\n")
        self.append(self.name, record[len(record) // 2 :])
        self._finish(step)

    def _finish(self, step):
        if self.variant == "flag":
            self.disk.edit(self.name, 0, packed(0))
        elif self.variant == "ticks":
            self.disk.edit(self.name, self.TICKS[step % len(self.TICKS)], packed(step))
        else:
            self.disk.edit(self.name, self.file_bytes + step // 2 * self.record_bytes, packed(-step))


class Shards(Saver):
    """Counts the records of a shard that has a draft's name until it is full."""

    VARIANTS = (5, 40, 10_000)  # records in a shard

    def recover(self):
        done = super().recover()
        shard, records = divmod(done, self.variant)
        self._publish(shard - 1)
        self.disk.shorten(self.draft(self.numbered(shard)), records * self.record_bytes)
        return done

    def step(self, step):
        shard = (step - 1) // self.variant
        is_full = step % self.variant == 0
        self.append(self.draft(self.numbered(shard)), self.data(step, self.record_bytes), is_last=is_full)
        self.count(step)
        if is_full:
            self._publish(shard)

    def _publish(self, shard):
        if Path(self.draft(self.numbered(shard))).exists():
            self.disk.rename(self.draft(self.numbered(shard)), self.numbered(shard))
        self.disk.delete(self.numbered(shard - 4 * self.kept))


class RotatedLog(Saver):
    """Moves a full log aside, or copies and truncates it as logrotate can. Continues after its last record."""

    VARIANTS = ("rename", "copy")

    def recover(self):
        size = len(self.disk.read(self.name))
        self.disk.shorten(self.name, size - size % self.record_bytes)
        records = self.disk.read(self.name) or self.disk.read(self.other)
        return number_in(records[-self.record_bytes :])

    def step(self, step):
        records = 7 * self.kept
        if len(self.disk.read(self.name)) == records * self.record_bytes:
            if self.variant == "rename":
                self.disk.rename(self.name, self.other)
            else:
                self.disk.save(self.other, self.disk.read(self.name))
                self.disk.shorten(self.name, 0)
        is_last = self.variant == "rename" and step % records == 0
        self.append(self.name, self.data(step, self.record_bytes), is_last=is_last)


class RenamedFile(Saver):
    """Replaces one checkpoint by renaming a draft."""

    def recover(self):
        return number_in(self.disk.read(self.name))

    def step(self, step):
        self.replace(self.name, self.data(step, self.file_bytes, self.disk.read(self.name)))


class TwoSlots(Saver):
    """Overwrites two checkpoints in turn. The counter says which one is complete."""

    VARIANTS = ("truncate", "in place")

    def step(self, step):
        old, new = (self.name, self.other) if step % 2 else (self.other, self.name)
        data = self.data(step, self.file_bytes, self.disk.read(old))
        if self.variant == "truncate":
            self.disk.save(new, data)
        else:
            self.disk.open(new)
            self.disk.write(new, 0, data)
            if not self.stays_open:
                self.disk.close(new)
        self.count(step)


class Folders(Saver):
    """Keeps the newest numbered folders. One is complete once it is renamed, or once it is counted."""

    VARIANTS = ("rename", "rename", "counter")

    def recover(self):
        done = super().recover() if self.variant == "counter" else max(self.numbers(), default=0)
        self.disk.delete(self.numbered(done - self.kept))
        return done

    def step(self, step):
        folder = self.draft(self.numbered(step)) if self.variant == "rename" else self.numbered(step)
        self.disk.delete(folder)
        self.disk.make_folder(folder)
        for name, size in ((Path(self.other).name, self.file_bytes), (Path(self.counter).name, self.record_bytes)):
            previous = self.disk.read(f"{self.numbered(step - 1)}/{name}")
            self.disk.save(f"{folder}/{name}", self.data(step, size, previous))
        if self.variant == "rename":
            self.disk.rename(folder, self.numbered(step))
        else:
            self.count(step)
        self.disk.delete(self.numbered(step - self.kept))


class Table(Saver):
    """Changes scattered cells of a file, and then the count in its first cell."""

    VARIANTS = ("map", "map", "map", "map for each step", "write")

    def recover(self):
        if not Path(self.name).exists():
            self.replace(self.name, self.data(0, self.file_bytes))
        return number_in(self.disk.read(self.name))

    def step(self, step):
        self.disk.open(self.name)
        if self.variant == "write":
            self._change(step, self.disk.write)
        else:
            self.disk.map(self.name)
        if not self.stays_open:
            self.disk.close(self.name)
        if self.variant != "write":
            self._change(step, self.disk.store)
        if self.variant == "map for each step":
            self.disk.unmap(self.name)

    def _change(self, step, write):
        """Returns to the same few pages, because only the first write to a mapped page changes a timestamp."""
        for offset in (*Random(step).sample(self.cells, 3), 0):
            write(self.name, offset, packed(step))

    @property
    def cells(self):
        return range(NUMBER_BYTES, self.file_bytes, self.file_bytes // 64 * NUMBER_BYTES)


class MappedTable(Table):
    """Cannot be captured without a pause while it runs."""

    VARIANTS = ("map",)


class SparseTable(Table):
    """Most of its file is a hole. It also makes holes of pages that had data."""

    VARIANTS = ("map", "write")

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.file_bytes = SPARSE_BYTES

    def recover(self):
        if not Path(self.name).exists():
            self.disk.save_hole(self.draft(self.name), self.file_bytes)
            self.disk.edit(self.draft(self.name), 0, packed(0))
            self.disk.rename(self.draft(self.name), self.name)
        return super().recover()

    def step(self, step):
        if step % 3 == 0:
            self.disk.open(self.name)
            self.disk.punch_hole(self.name, Random(-step).choice(self.cells[1:]) // PAGE_BYTES)
        super().step(step)

    @property
    def cells(self):
        return range(NUMBER_BYTES, self.file_bytes, self.file_bytes // 4)


class Database(Saver):
    """Inserts, updates and deletes rows. Its cache is so small that uncommitted pages reach the disk."""

    VARIANTS = ("DELETE", "TRUNCATE", "PERSIST", "WAL", "WAL", "WAL")

    def _connect(self):
        self._connection = sqlite3.connect(self.name, isolation_level=None)
        self._connection.executescript(f"""
            PRAGMA synchronous = OFF;
            PRAGMA journal_mode = {self.variant};
            PRAGMA cache_size = 2;
            PRAGMA wal_autocheckpoint = 50;
            CREATE TABLE IF NOT EXISTS games (id INTEGER PRIMARY KEY, moves BLOB);""")

    def recover(self):
        self._connect()
        [(done,)] = self._connection.execute("SELECT coalesce(max(id), 0) FROM games")
        return done

    def step(self, step):
        if self._connection is None:
            self._connect()
        run = self._connection.execute
        moves = self.data(step, self.record_bytes)
        run("BEGIN")
        if step == 1:
            run("INSERT INTO games VALUES (0, ?)", [self.data(0, self.file_bytes)])
        run("INSERT INTO games VALUES (?, ?)", [step, moves])
        run("UPDATE games SET moves = ? WHERE id = ?", [moves, max(step - 9, 1)])
        run("DELETE FROM games WHERE id BETWEEN 1 AND ?", [step - 50])
        self.disk.pause()
        with self.disk.operation({self.name: rows_fingerprint(self._connection)}, has_times=False):
            run("COMMIT")
        if not self.stays_open:
            self._connection.close()
            self._connection = None
