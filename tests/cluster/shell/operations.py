"""What generated programs and their user do to a project. Each project has a copy in ``code/``, so this module uses
only the standard library.

An operation that fails prints its error, and the program continues. Each operation waits for the next tick of the clock
that stamps files, so the order of modification times is always the order of the operations.
"""

from __future__ import annotations

import errno
import functools
import hashlib
import json
import os
import shutil
import signal
import sqlite3
import stat
import sys
import time
from contextlib import closing
from typing import NamedTuple

CODE, RUNS = "code", "p2p-runs"
ANSWERS = ".p2pignore"
MODELS = f"{CODE}/ckpts"
FILE, LINK, FOLDER = "file", "link", "folder"
CLOCK_REALTIME_COARSE = 5
SHORT_BYTES = 200  # a longer content is represented by its digest, after `DIGEST`
DIGEST = "sha256:"


class Entry(NamedTuple):
    kind: str
    mode: str
    content: str
    mtime_ns: int


def survey(folder):
    """Everything below a folder except git's data and the user's answers, by relative path."""
    found = {}
    for parent, folders, files in os.walk(folder):
        folders[:] = [name for name in folders if name != ".git"]
        for path in (os.path.join(parent, name) for name in (*folders, *files) if name != ANSWERS):
            found[os.path.relpath(path, folder)] = _entry(path)
    return dict(sorted(found.items()))


def _entry(path):
    status = os.lstat(path)
    mode = f"{stat.S_IMODE(status.st_mode):o}"
    if stat.S_ISLNK(status.st_mode):
        return Entry(LINK, "", os.readlink(path), status.st_mtime_ns)
    if stat.S_ISDIR(status.st_mode):
        return Entry(FOLDER, mode, "", status.st_mtime_ns)
    with open(path, "rb") as file:
        data = file.read()
    if len(data) > SHORT_BYTES:
        return Entry(FILE, mode, DIGEST + hashlib.sha256(data).hexdigest(), status.st_mtime_ns)
    return Entry(FILE, mode, data.decode(errors="backslashreplace"), status.st_mtime_ns)


def is_program_data(path):
    """Whether operations may touch this path, which is relative to the top."""
    parts = path.split("/")
    return parts[0] not in (CODE, ".git", ".gitignore", ANSWERS, "..") and RUNS not in parts


def tick():
    now = time.time_ns()
    while time.clock_gettime_ns(CLOCK_REALTIME_COARSE) <= now:
        time.sleep(0.001)


def _top():
    folder = os.getcwd()
    while not os.path.exists(os.path.join(folder, CODE, "operations.py")):
        assert folder != "/", "the current folder is not in a project"
        folder = os.path.dirname(folder)
    return folder


def _operation(function):
    @functools.wraps(function)
    def attempt(path, *arguments):
        try:
            if not is_program_data(os.path.relpath(os.path.realpath(path), _top())):
                raise PermissionError(errno.EACCES, "a link leads out of the project's data")
            function(path, *arguments)
        except OSError as error:
            print(function.__name__, ascii(path), errno.errorcode.get(error.errno))
        except sqlite3.Error as error:
            print(function.__name__, ascii(path), error)
        tick()

    return attempt


def _make_parent(path):
    os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
    tick()  # so that the order of the folders does not depend on the speed of the volume


def _separate(path):
    """Hard links come back as separate files, so a file is copied before it is changed in place."""
    if os.path.isfile(real := os.path.realpath(path)) and os.stat(real).st_nlink > 1:
        parent = os.stat(os.path.dirname(real))
        os.replace(shutil.copy2(real, f"{real}~"), real)
        os.utime(os.path.dirname(real), ns=(parent.st_atime_ns, parent.st_mtime_ns))


def _remove_links_that_lead_out():
    """A move can make a link lead out of the project. Such a link does not come back."""
    top = _top()
    for path, entry in survey(top).items():
        if entry.kind == LINK and is_program_data(path):
            as_written = os.path.normpath(os.path.join(os.path.dirname(path), entry.content))
            resolved = os.path.relpath(os.path.realpath(os.path.join(top, path)), top)
            if ".." in (as_written.split("/")[0], resolved.split("/")[0]):
                tick()
                os.unlink(os.path.join(top, path))


def _write(path, text, mode):
    _make_parent(path)
    _separate(path)
    with open(path, mode) as file:
        file.write(text)


@_operation
def write(path, text):
    _write(path, text, "w")


@_operation
def append(path, text):
    _write(path, text, "a")


@_operation
def write_keeping_time(path, text):
    """Changes neither the size nor the time, as ``cp -p`` of a similar file may."""
    status = os.stat(path)
    _write(path, text.ljust(status.st_size, "."), "w")
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


@_operation
def delete(path):
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    else:
        os.unlink(path)


@_operation
def rename(path, new):
    os.lstat(path)
    _make_parent(new)
    os.replace(path, new)
    tick()
    os.utime(os.path.dirname(new) or ".")  # or both folders might get the same time
    _remove_links_that_lead_out()


@_operation
def symlink(path, target):
    _make_parent(path)
    if os.path.islink(path):
        os.unlink(path)
    os.symlink(target, path)
    _remove_links_that_lead_out()


@_operation
def hard_link(path, new):
    os.stat(path)
    _make_parent(new)
    os.link(os.path.realpath(path), new)
    os.chown(path, -1, -1)  # FUSE would show the old number of links for a second


@_operation
def chmod(path, mode):
    _separate(path)
    os.chmod(path, int(mode, 8))


@_operation
def touch(path, time_ns=None):
    _separate(path)
    os.utime(path, **({} if time_ns is None else {"ns": (time_ns, time_ns)}))


@_operation
def make_folder(path):
    os.makedirs(path)


@_operation
def remove_empty_folder(path):
    os.rmdir(path)


@_operation
def read(path):
    print(ascii(path), "has", ascii(_entry(os.path.realpath(path)).content))


def _inside(folder):
    top, paths = _top(), (os.path.join(folder, name) for name in sorted(os.listdir(folder)))
    return [path for path in paths if is_program_data(os.path.relpath(path, top))]


@_operation
def list_folder(path):
    print(ascii(path), "lists", ascii([os.path.basename(inner) for inner in _inside(path)]))


@_operation
def write_next_version(path, text):
    """Takes the first free number, as Lightning does."""
    number = 0
    while os.path.lexists(folder := os.path.join(path, f"version_{number}")):
        number += 1
    _write(os.path.join(folder, "last.ckpt"), text, "w")


def _by_time(folder, kind):
    entries = {path: _entry(path) for path in _inside(folder)}
    return sorted((path for path in entries if entries[path].kind == kind), key=lambda path: entries[path].mtime_ns)


@_operation
def delete_oldest_file(path):
    for oldest in _by_time(path, FILE)[:1]:
        print("deleting", ascii(oldest))
        os.unlink(oldest)


@_operation
def write_into_newest_folder(path, text):
    for newest in _by_time(path, FOLDER)[-1:]:
        print("chose", ascii(newest))
        _write(os.path.join(newest, "scores.csv"), text, "a")


@_operation
def insert_row(path, text, journal_mode):
    _make_parent(path)
    _separate(path)
    with closing(sqlite3.connect(os.path.abspath(path), isolation_level=None)) as database:
        database.execute(f"PRAGMA journal_mode = {journal_mode}")
        database.execute("CREATE TABLE IF NOT EXISTS rows (text)")
        database.execute("INSERT INTO rows VALUES (?)", [text])
        print(ascii(path), "has", database.execute("SELECT text FROM rows").fetchall())


def show_project():
    """Prints the first line of a program's output, from which the test learns what the job was given."""
    print(json.dumps(survey(_top())))


def save(name, text):
    """Writes a model into an ignored folder that no other operation reads."""
    _write(os.path.join(_top(), MODELS, name), text, "w")
    tick()


def save_half(name, text):
    """As `save`, but the file stays open. The node then takes no further snapshot of a short program."""
    _make_parent(path := os.path.join(_top(), MODELS, name))
    os.write(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o666), text.encode())
    tick()


def wait_for(path):
    while not os.path.exists(path):
        tick()


def crash(how):
    sys.stdout.flush()
    if how == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    os._exit(how)
