"""Keeps the folders in which jobs work away from the node's project and from its credentials. Blocks.

git, uv, pytest and many other tools search the parents of the current directory for their project. A job whose folder
is inside the node's checkout would find that checkout, and could install packages into the node's environment. So if
the data folder is inside a project, `FOLDERS` are stored in a *storage folder* elsewhere, and the data folder has
symbolic links to them. The queue and everything else stay in the data folder.

A node with a token does the same, so that a job that packs or uploads its parent directories finds no credentials.

A storage folder belongs to one data folder: it is named after that folder's path, which its file `OWNER` contains.
"""

from __future__ import annotations

import ctypes
import errno
import hashlib
import logging
import os
import re
import shutil
import stat
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from config.settings import ROOT
from p2p.system.job_user import JobUser
from p2p.transfer.durable import delete

log = logging.getLogger(__name__)

JOBS, SETUP, UV_CACHE, INPUTS = "jobs", "setup", "uv-cache", "files/folders"
BUILD_CACHES, BUILD_CACHES_LOCK = "caches", "caches.lock"  # in `SETUP`
FOLDERS = (JOBS, SETUP, UV_CACHE, INPUTS)
OWNER = "data"
OUTCOMES = ".outcomes"  # in `JOBS`: see `p2p.worker.folders.job_folders`
EARLIER_JOBS = "jobs.earlier"  # in the data folder: attempts that could not be moved to another file system
PROJECT_FILES = (
    ".git", ".hg", ".venv", "pyvenv.cfg", "pyproject.toml", "setup.py", "setup.cfg", "uv.toml", ".python-version",
    "conftest.py", "pytest.ini", "tox.ini",
)  # fmt: skip
LAST_RESORT = Path("/var/tmp")  # noqa: S108 - the owner of a storage folder is checked before it is used
SYSTEM_STATE = Path("/var/lib")
_REMEDY = "Set XDG_STATE_HOME to a folder on the disk of the data folder, or use another --data-dir"
_NAME = re.compile(r"\.?p2p-jobs-([0-9a-f]{16})")
_AT_FDCWD, _RENAME_EXCHANGE = -100, 2


def prepare(
    data_dir: Path,
    node_id: str,
    env: Mapping[str, str],
    *,
    credentials: Collection[Path] = (),
    user: JobUser | None = None,
) -> Path | None:
    """Moves `FOLDERS` out of the project around `data_dir`, away from the folders that hold `credentials`, and to where
    `user` can enter them. Returns the storage folder, if there is one. Running jobs keep working, because their paths
    lead through the links. A link that the user has made is left alone. Raises OSError."""
    key = hashlib.sha256(os.fsencode(f"{node_id}:{data_dir}")).hexdigest()[:16]
    linked = {name: found for name in FOLDERS if (found := _check_link(data_dir, name, key)) is not None}
    storage, project = next(iter(linked.values()), None), project_around(data_dir, env)
    private = _private_folders(data_dir, credentials, env) if credentials or user else []
    if project is None and not private:
        return storage
    if storage is None or not _suits(storage, private, user):
        around = min(
            filter(data_dir.is_relative_to, filter(None, [project, *private])), key=lambda folder: len(folder.parts)
        )
        places = [place for place in _places(around, key, env, user) if project_around(place.parent, env) is None]
        if project is None and user is None:  # the disk that was chosen for the jobs matters more
            places = [place for place in places if _device(place) == _device(data_dir)]
        storage = _choose(data_dir, places, private, user) or storage
    if storage is None:
        log.warning("job folders stay inside %s. %s", _drawback(data_dir, project), _REMEDY)
        return None
    if (storage / OWNER).is_symlink():
        _write_owner(storage, data_dir)
    moving = [name for name in FOLDERS if not (data_dir / name).is_symlink() or linked.get(name, storage) != storage]
    for name in moving:
        _move(data_dir, name, storage)
    if JOBS in moving:
        log.info("job folders are stored in %s, outside %s", storage, f"the project {project}" if project else data_dir)
        if not _same_mount(data_dir, storage):
            log.warning("job folders in %s are on another file system than %s. %s", storage, data_dir, _REMEDY)
    return storage


def _drawback(data_dir: Path, project: Path | None) -> str:
    if project is not None:
        return f"the project {project}, where git and uv in a job will find it: no folder outside it is writable"
    return f"{data_dir}, beside the node's credentials: no folder outside it on the same disk can be used"


def _private_folders(data_dir: Path, credentials: Collection[Path], env: Mapping[str, str]) -> list[Path]:
    """The folders that hold credentials, and the installation that they share with the data folder. The home folder
    and its parents do not count, because they hold everything."""
    folders = [*map(_real, credentials)]
    folders += [Path(os.path.commonpath([_real(data_dir), folder])) for folder in folders]
    return [data_dir, *(folder for folder in folders if not _home(env).is_relative_to(folder))]


def project_around(folder: Path, env: Mapping[str, str]) -> Path | None:
    """The outermost project that contains `folder`. The home folder and its parents count only if the node is installed
    there: other files in them, such as ``~/.python-version``, are meant for all of the user's programs."""
    home = _home(env)
    for parent in reversed((folder, *folder.parents)):
        if home.is_relative_to(parent):
            own = sys.prefix != sys.base_prefix and _real(sys.prefix) in (parent, _real(parent / ".venv"))
            if own or parent == ROOT:
                return parent
        elif any(os.path.lexists(parent / name) for name in PROJECT_FILES):
            return parent
    return None


# -- choosing a storage folder -----------------------------------------------------------------------------------------


def _choose(data_dir: Path, places: list[Path], private: list[Path], user: JobUser | None) -> Path | None:
    """Makes the storage folder. Prefers the file system of the data folder, which the user has chosen for its size and
    on which files can be hard-linked."""
    device = data_dir.stat().st_dev
    for place in sorted(places, key=lambda place: _device(place) != device):
        with suppress(OSError):
            if any(map(place.is_relative_to, private)):
                continue
            place.mkdir(mode=0o700, parents=True, exist_ok=True)
            status = place.lstat()
            if stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid():
                if _suits(place, private, user):
                    _write_owner(place, data_dir)
                    return place
                place.rmdir()
    return None


def _suits(storage: Path, private: list[Path], user: JobUser | None) -> bool:
    return not any(map(storage.is_relative_to, private)) and (user is None or user.can_reach(storage.parent))


def _write_owner(storage: Path, data_dir: Path) -> None:
    """Writes a file, because a link would lead from every job's folder to the node's credentials."""
    (storage / OWNER).unlink(missing_ok=True)
    (storage / OWNER).write_bytes(os.fsencode(data_dir))


def _owner(storage: Path) -> Path:
    with suppress(OSError):
        return Path(os.fsdecode((storage / OWNER).read_bytes()))
    return storage / OWNER  # it may be a link


def _places(around: Path, key: str, env: Mapping[str, str], user: JobUser | None) -> Iterator[Path]:
    name, home, state = f"p2p-jobs-{key}", _home(env), env.get("XDG_STATE_HOME", "")
    yield _real(state if state.startswith("/") else home / ".local/state") / name
    if not home.is_relative_to(around) and around.parent != Path("/"):
        yield around.parent / f".{name}"
    if user is not None:
        yield _real(SYSTEM_STATE) / name
    yield _real(LAST_RESORT) / name


def _device(path: Path) -> int | None:
    """The device on which `path` is, or would be made."""
    for parent in (path, *path.parents):
        with suppress(OSError):
            return parent.stat().st_dev
    return None


def _same_mount(folder: Path, storage: Path) -> bool:
    """Whether files can be hard-linked between the two. Equal devices do not prove that: one may be a bind mount."""
    try:
        (folder / ".absent").rename(storage / ".absent")
    except OSError as error:
        return error.errno != errno.EXDEV  # Linux compares the mounts before it looks for the file
    return True


def _home(env: Mapping[str, str]) -> Path:
    return _real(env.get("HOME") or os.path.expanduser("~"))  # noqa: PTH111 - a user need not have a home


def _real(path: str | Path) -> Path:
    return Path(os.path.realpath(path))


# -- moving folders ----------------------------------------------------------------------------------------------------


def _check_link(data_dir: Path, name: str, key: str) -> Path | None:
    """Returns the storage folder if `name` is a valid link to this node's. Removes a link that dangles, or that was
    made for another data folder: a copy must not share the job folders of its original, and a data folder that was
    moved takes its job folders with it."""
    link = data_dir / name
    target = link.readlink() if link.is_symlink() else link
    storage, found = target.parent, _NAME.fullmatch(target.parent.name)
    if not link.is_symlink() or found is None:
        return None
    if found[1] == key and target.is_dir():
        return storage
    was_moved = target.is_dir() and _real(_owner(storage) / name) != _real(target)
    link.unlink()
    if was_moved:
        if name == JOBS:
            _take_back(target, link)
        else:
            delete(target)
        if [path.name for path in storage.iterdir()] == [OWNER]:
            delete(storage)
    return None


def _take_back(target: Path, link: Path) -> None:
    try:
        shutil.move(target, link)
    except shutil.Error as error:  # jobs may leave sockets and unreadable files
        log.warning(
            "some files of finished jobs stay in %s, because they could not be moved to %s: %.500s", target, link, error
        )


def _move(data_dir: Path, name: str, storage: Path) -> None:
    """Moves a folder from the data folder, or from an earlier storage folder, which keeps a link for running jobs."""
    link = data_dir / name
    source = link.readlink() if link.is_symlink() else link
    if not source.is_symlink():
        _move_out(source, name, storage)
    if source != link and source.is_symlink():
        delete(draft := link.with_name(f"{link.name}.new"))
        draft.symlink_to(source.readlink())
        draft.replace(link)


def _move_out(source: Path, name: str, storage: Path) -> None:
    target = storage / Path(name).name
    source.parent.mkdir(mode=0o700, exist_ok=True)
    same_mount = _same_mount(source.parent, storage)
    if not same_mount and (name == INPUTS or (name == UV_CACHE and source.exists())):
        return  # inputs are hard links to the file store, and running jobs may have environments in the cache
    if name != JOBS or target.is_symlink():
        delete(target)  # a cache of an earlier data folder at this path, or what an interrupted `_rename` left
    if source.exists() and same_mount and not target.exists():
        _rename(source, target)
        return
    target.mkdir(mode=0o700, exist_ok=True)
    if name == JOBS and source.exists():
        _link_attempts(source, target)
    delete(source)
    source.symlink_to(target)


def _rename(source: Path, target: Path) -> None:
    """Renames a folder and leaves a link in its place. Where the system allows it, that is one atomic step, so that a
    running job never misses its folder."""
    target.symlink_to(target)
    exchange = getattr(ctypes.CDLL(None), "renameat2", None)
    if exchange is None or exchange(_AT_FDCWD, bytes(source), _AT_FDCWD, bytes(target), _RENAME_EXCHANGE) != 0:
        target.unlink()
        source.rename(target)
        source.symlink_to(target)


def _link_attempts(source: Path, target: Path) -> None:
    """Links the folders of existing attempts into `target`. They stay on their file system until they expire."""
    earlier = source.with_name(EARLIER_JOBS)
    number = 1
    while earlier.exists():
        earlier = source.with_name(f"{EARLIER_JOBS}.{(number := number + 1)}")
    if (source / OUTCOMES).is_dir():  # new attempts need the records too, so they must not stay behind
        shutil.copytree(source / OUTCOMES, target / OUTCOMES, dirs_exist_ok=True)
        delete(source / OUTCOMES)
    names = [path.name for path in source.iterdir()]
    for name in names:
        delete(target / name)
        (target / name).symlink_to(earlier / name)
    if names:
        source.rename(earlier)
