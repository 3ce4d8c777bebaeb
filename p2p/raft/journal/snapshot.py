"""Snapshots: verified copies of the applied state, for compaction and lagging followers. The newest two are kept.

``state-<index>-<term>.db`` is an SQLite backup of ``state.db``, taken in one read transaction while the queue runs. It
is made durable before the journal is compacted. Beside it are its ``.sha256`` and a ``.meta`` file, without which it
can be restored locally but not offered to followers.

A follower downloads a snapshot (`Incoming`), then replaces its state and its log. Two files cannot change atomically,
so a marker file lets the next start finish the job: `resume_install`, `LogStore.reset`, then `finish_install`.
"""

from __future__ import annotations

import errno
import hashlib
import json
import os
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, cast

import apsw

from config.atomic_files import sync
from p2p.raft.effects import Config, SnapshotMeta
from p2p.system.ids import Index, Term

KEEP = 2
PAGES_A_STEP = 2_000
CHUNK_BYTES = 1 << 20  # the most that is read for a follower at a time
META_FORMAT = 1
_NAME = re.compile(r"state-([0-9]{1,19})-([0-9]{1,19})\.db")
_SHA256 = re.compile(r"[0-9a-f]{64}")
_MARKER = "installing.json"


class SnapshotError(Exception):
    """Base class of errors in snapshot transfers."""


class BadSnapshot(SnapshotError):
    """The downloaded file is corrupt or differs from the offer."""


class NoSuchSnapshot(SnapshotError):
    """No snapshot has that name, possibly because a newer one replaced it."""


class SnapshotAbandoned(Exception):
    """The snapshot was abandoned because the node stops."""


class Snapshot(NamedTuple):
    """A finished snapshot file: the state after applying `at_index` of `term`."""

    path: Path
    at_index: int
    term: int


def listed(directory: Path) -> list[Snapshot]:
    """The finished snapshots in a directory, newest first."""
    found = []
    for path in directory.glob("state-*.db") if directory.is_dir() else ():
        match = _NAME.fullmatch(path.name)
        if match and path.with_suffix(".sha256").exists():
            found.append(Snapshot(path, int(match[1]), int(match[2])))
    return sorted(found, key=lambda snapshot: snapshot.at_index, reverse=True)


# -- making and restoring ---------------------------------------------------------------------------------------------


def _unknown(_index: int) -> tuple[bytes, Config] | None:
    return None


def take(
    state: Path,
    directory: Path,
    *,
    give_up: Callable[[], bool] = lambda: False,
    describe: Callable[[int], tuple[bytes, Config] | None] = _unknown,
) -> Snapshot:
    """Copies the state database. Blocks. `describe` returns the log's hash and configuration at an index.

    Raises SnapshotAbandoned soon after `give_up` returns true, and OSError if the disk is full.
    """
    directory.mkdir(parents=True, exist_ok=True)
    unfinished = directory / "unfinished.db"
    _remove(unfinished)
    try:
        return _take(state, unfinished, give_up, describe)
    except BaseException as error:
        _remove(unfinished)  # free the space for other writes
        if isinstance(error, apsw.FullError):
            raise OSError(errno.ENOSPC, "no room for a snapshot", str(unfinished)) from error
        raise


def _take(
    state: Path, unfinished: Path, give_up: Callable[[], bool], describe: Callable[[int], tuple[bytes, Config] | None]
) -> Snapshot:
    source = apsw.Connection(str(state), flags=apsw.SQLITE_OPEN_READONLY)
    target = apsw.Connection(str(unfinished))
    try:
        source.execute("BEGIN")
        found = source.execute("SELECT key, value FROM meta WHERE key IN ('applied', 'term')").fetchall()
        meta = {str(key): int(cast(int, value)) for key, value in found}
        with target.backup("main", source, "main") as backup:
            while not backup.done:
                if give_up():
                    raise SnapshotAbandoned
                backup.step(PAGES_A_STEP)
    finally:
        target.close()
        source.close()
    digest = _sha256(unfinished)
    final = unfinished.with_name(f"state-{meta['applied']}-{meta['term']}.db")
    known = describe(meta["applied"])
    offer = None
    if known is not None:
        chain, config = known
        index, term, size = Index(meta["applied"]), Term(meta["term"]), unfinished.stat().st_size
        offer = SnapshotMeta(index, term, config, chain, final.name, size, digest)
    _publish(unfinished, final, digest, offer)
    return Snapshot(final, meta["applied"], meta["term"])


def _remove(database: Path) -> None:
    for side in ("", "-journal", "-wal", "-shm"):
        Path(f"{database}{side}").unlink(missing_ok=True)


def _publish(unfinished: Path, final: Path, digest: str, offer: SnapshotMeta | None) -> None:
    """Makes the file and its sidecars durable, renames it into place and deletes old snapshots."""
    _write_durably(final.with_suffix(".sha256"), digest)
    if offer is not None:
        _write_durably(final.with_suffix(".meta"), _pack(offer))
    else:
        final.with_suffix(".meta").unlink(missing_ok=True)
    sync(unfinished)
    unfinished.replace(final)
    sync(final.parent)
    for old in listed(final.parent)[KEEP:]:
        if old.path == final:
            continue  # it was fetched to be installed, although newer ones are here
        old.path.unlink()
        old.path.with_suffix(".meta").unlink(missing_ok=True)
        old.path.with_suffix(".sha256").unlink(missing_ok=True)


def restore(directory: Path, state: Path) -> Snapshot | None:
    """Puts a snapshot in place of `state`: the newest that passes its hash and SQLite's integrity check."""
    for snapshot in listed(directory):
        if _sha256(snapshot.path).encode() != snapshot.path.with_suffix(".sha256").read_bytes().strip():
            continue
        incoming = _copy(snapshot.path, state)
        if not _is_sound(incoming):
            incoming.unlink()
            continue
        _put_in_place(incoming, state)
        return snapshot
    return None


# -- offering to a follower -------------------------------------------------------------------------------------------


def offerable(directory: Path) -> SnapshotMeta | None:
    """The newest snapshot that can be offered to a follower."""
    for snapshot in listed(directory):
        try:
            offer = _unpack(snapshot.path.with_suffix(".meta").read_bytes())
            if offer.name == snapshot.path.name and offer.size == snapshot.path.stat().st_size:
                return offer
        except (OSError, BadSnapshot):
            continue  # its .meta file is missing or corrupt, so try an older one
    return None


def read_chunk(directory: Path, name: str, offset: int, length: int) -> bytes:
    """Reads up to `length` bytes, capped at CHUNK_BYTES. The arguments are untrusted. Raises NoSuchSnapshot."""
    path = directory / name if _NAME.fullmatch(name) else None
    if path is None or offset < 0 or length < 0 or not path.with_suffix(".sha256").exists():
        raise NoSuchSnapshot(f"there is no snapshot {name[:60]!r} here")
    try:
        if offset >= path.stat().st_size:
            return b""
        with path.open("rb") as file:
            file.seek(offset)
            return file.read(min(length, CHUNK_BYTES))
    except FileNotFoundError:
        raise NoSuchSnapshot(f"the snapshot {name} is not here any more") from None


# -- fetching one -----------------------------------------------------------------------------------------------------


class Incoming:
    """A download that can resume at `offset` after a restart. Other partial downloads are deleted."""

    def __init__(self, directory: Path, meta: SnapshotMeta) -> None:
        """Raises BadSnapshot if the offer describes no snapshot."""
        named = f"state-{meta.index}-{meta.term}.db"
        if meta.name != named or not _NAME.fullmatch(named) or not _SHA256.fullmatch(meta.sha256) or meta.size <= 0:
            raise BadSnapshot(f"no snapshot was offered: {meta.name[:60]!r}, {meta.size} bytes")
        directory.mkdir(parents=True, exist_ok=True)
        self.meta, self._directory = meta, directory
        self._partial = directory / f"incoming-{meta.index}-{meta.term}-{meta.sha256[:16]}.partial"
        for other in directory.glob("incoming-*.partial*"):
            if other != self._partial:
                other.unlink()
        if self.offset > meta.size:
            self._partial.unlink()

    @property
    def offset(self) -> int:
        return self._partial.stat().st_size if self._partial.exists() else 0

    def write(self, chunk: bytes) -> None:
        """Appends the next bytes. Raises BadSnapshot for more than was offered."""
        if self.offset + len(chunk) > self.meta.size:
            self._refuse("more bytes came than were offered")
        with self._partial.open("ab") as file:
            file.write(chunk)

    def finish(self) -> Path:
        """Verifies and publishes the received file. On BadSnapshot the file is deleted."""
        meta = self.meta
        if self.offset != meta.size:
            self._refuse(f"{self.offset} bytes came of {meta.size}")
        if _sha256(self._partial) != meta.sha256:
            self._refuse("its hash differs from the offer")
        if not _is_sound(self._partial):
            self._refuse("SQLite's own check of it fails")
        if _applied(self._partial) != (meta.index, meta.term):
            self._refuse(f"it is the state at another index than {meta.index} of term {meta.term}")
        final = self._directory / meta.name
        _publish(self._partial, final, meta.sha256, meta)
        return final

    def _refuse(self, why: str) -> None:
        self._partial.unlink(missing_ok=True)
        raise BadSnapshot(f"the fetched snapshot {self.meta.name} is not used: {why}")


# -- putting one in place ---------------------------------------------------------------------------------------------


class PendingInstall(NamedTuple):
    """An installation that has begun: the state and the log may each be the old one or the new one."""

    marker: Path
    incoming: Path
    meta: SnapshotMeta


def marker_in(directory: Path) -> Path:
    """The marker file that exists while a snapshot of this directory is being installed."""
    return directory / _MARKER


def install(incoming: Path, state: Path, marker: Path, meta: SnapshotMeta) -> None:
    """Steps 1 and 2 of 4: writes the marker, and replaces the closed state with a copy of the snapshot.

    The caller must reset the log (3) and call `finish_install` (4) before using either.
    """
    new_marker = marker.with_suffix(".unfinished")
    _write_durably(new_marker, _pack(meta._replace(name=incoming.name)))
    new_marker.replace(marker)
    sync(marker.parent)
    _replace_state(incoming, state)


def finish_install(marker: Path) -> None:
    """Step 4: deletes the marker, durably. If it came back after a power cut, the log would be emptied again."""
    marker.unlink(missing_ok=True)
    sync(marker.parent)


def pending_install(directory: Path) -> PendingInstall | None:
    """The installation that was begun and not finished. Raises BadSnapshot if its marker cannot be read."""
    marker = marker_in(directory)
    if not marker.exists():
        return None
    meta = _unpack(marker.read_bytes())
    return PendingInstall(marker, directory / meta.name, meta)


def resume_install(directory: Path, state: Path) -> SnapshotMeta | None:
    """Repeats step 2 at startup, and returns the snapshot for steps 3 and 4, if any. Raises BadSnapshot."""
    pending = pending_install(directory)
    if pending is None:
        return None
    if not pending.incoming.exists() or _sha256(pending.incoming) != pending.meta.sha256:
        raise BadSnapshot(
            f"the installation of {pending.meta.name} was interrupted and the file is gone or damaged: nothing was "
            f"changed. Move this data directory aside to start an empty node"
        )
    _replace_state(pending.incoming, state)
    return pending.meta


def _replace_state(snapshot: Path, state: Path) -> None:
    _put_in_place(_copy(snapshot, state), state)


def _copy(snapshot: Path, state: Path) -> Path:
    """Copies a snapshot next to the state. Reserves space first, because callers retry a full disk every second."""
    incoming = state.with_suffix(".incoming")
    try:
        with incoming.open("wb") as file:
            reserve(file.fileno(), snapshot.stat().st_size)
        shutil.copyfile(snapshot, incoming)
    except OSError:
        incoming.unlink(missing_ok=True)
        raise
    return incoming


def reserve(file: int, size: int) -> None:
    """Preallocates `size` bytes if the file system supports it. Raises OSError if the disk is full."""
    try:
        os.posix_fallocate(file, 0, size)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP, errno.ENOSYS):
            raise


def _put_in_place(incoming: Path, state: Path) -> None:
    """Deletes the old state's write-ahead log first, and durably: SQLite would apply it to the new state."""
    sync(incoming)
    for side in ("-wal", "-shm"):
        Path(f"{state}{side}").unlink(missing_ok=True)
        Path(f"{incoming}{side}").unlink(missing_ok=True)
    sync(state.parent)
    incoming.replace(state)
    sync(state.parent)


# -- files ------------------------------------------------------------------------------------------------------------


def _pack(meta: SnapshotMeta) -> str:
    return json.dumps(
        {
            "format": META_FORMAT,
            "index": meta.index,
            "term": meta.term,
            "config": meta.config.encode().decode(),
            "chain": meta.chain.hex(),
            "name": meta.name,
            "size": meta.size,
            "sha256": meta.sha256,
        }
    )


def _unpack(raw: bytes) -> SnapshotMeta:
    """Raises BadSnapshot for malformed input."""
    try:
        found = json.loads(raw)
        if found["format"] != META_FORMAT or not _NAME.fullmatch(found["name"]):
            raise ValueError("another format, or no snapshot's name")
        config, chain = Config.decode(found["config"].encode()), bytes.fromhex(found["chain"])
        index, term, size = Index(int(found["index"])), Term(int(found["term"])), int(found["size"])
        return SnapshotMeta(index, term, config, chain, found["name"], size, str(found["sha256"]))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise BadSnapshot(f"{len(raw)} bytes do not describe a snapshot: {error}") from None


def _is_sound(path: Path) -> bool:
    try:
        check = _opened(path)
        try:
            return check.execute("PRAGMA integrity_check(1)").fetchone() == ("ok",)
        finally:
            check.close()
    except apsw.Error:
        return False


def _applied(path: Path) -> tuple[int, int] | None:
    """(index, term) of the state in a sound database; None if it is no state."""
    check = _opened(path)
    try:
        found = check.execute("SELECT key, value FROM meta WHERE key IN ('applied', 'term')").fetchall()
        meta = {str(key): int(cast(int, value)) for key, value in found}
        return meta["applied"], meta["term"]
    except (apsw.Error, KeyError, TypeError, ValueError):
        return None
    finally:
        check.close()


def _opened(path: Path) -> apsw.Connection:
    """Opens a file as immutable: SQLite reads it alone, and creates nothing beside it."""
    flags = apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
    return apsw.Connection(f"{path.resolve().as_uri()}?immutable=1", flags=flags)


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _write_durably(path: Path, text: str) -> None:
    path.write_text(text, encoding="ascii")
    sync(path)
