"""A flat store of byte strings by key: a local folder, or any file system of fsspec. Blocks; thread-safe."""

from __future__ import annotations

import errno
import os
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from itertools import compress
from pathlib import Path
from typing import Any, Protocol

from config.atomic_files import write_private
from config.credentials import masked_text
from p2p.filestore.backup.parallel import in_parallel
from p2p.filestore.drivers import missing_driver_message
from p2p.filestore.remote_fetch import shown
from p2p.system import portable
from p2p.transfer.holes import LEAST_BYTES, write_end


class BucketError(Exception):
    """The store cannot be used: it is unreachable, full or misconfigured, or it belongs to something else."""


class Bucket(Protocol):
    """All methods raise BucketError. `name` is the location without credentials. `responded_at` is the monotonic
    time at which the last call returned or failed."""

    name: str
    responded_at: float

    def get(self, key: str) -> bytes | None:
        """Return the value, or None if the key does not exist."""

    def put(self, key: str, data: bytes) -> None:
        """Create or replace a value atomically."""

    def has(self, key: str) -> bool: ...

    def keys(self, folder: str) -> list[str]:
        """Return all keys below a folder; with "", all keys."""

    def is_empty(self) -> bool: ...

    def delete(self, keys: Sequence[str]) -> None:
        """Delete these keys. It is an error if one of them remains."""

    def flush(self) -> None:
        """Make everything that was written so far durable."""


def open_bucket(location: str, *, must_exist: bool = False) -> Bucket:
    """Return the store at a path or URL, without accessing it.

    A folder is created on the first write. With `must_exist`, every access fails while it is missing: its file system
    may not be mounted, and the data would land on the local disk.
    """
    if "://" in location and not location.startswith("file://"):
        return _Remote(location)
    return _Folder(Path(location.removeprefix("file://")).expanduser().absolute(), must_exist=must_exist)


class _Folder:
    """Only the owner can read what is written."""

    def __init__(self, path: Path, *, must_exist: bool) -> None:
        self._path, self.name, self._must_exist = path, str(path), must_exist
        self.responded_at = time.monotonic()

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            if self._must_exist and not self._path.exists():
                raise BucketError(f"{self.name} does not exist: mount its file system, or create the folder")
            yield
        except OSError as error:
            raise BucketError(f"{self.name}: {error.strerror or error}") from None
        finally:
            self.responded_at = time.monotonic()

    def get(self, key: str) -> bytes | None:
        with self._errors():
            try:
                return (self._path / key).read_bytes()
            except FileNotFoundError:
                return None

    def put(self, key: str, data: bytes) -> None:
        with self._errors():
            if not self._must_exist:
                self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
            for folder in reversed(Path(key).parents[:-1]):
                (self._path / folder).mkdir(mode=0o700, exist_ok=True)
            write_private(
                self._path / key, data, syncs_name=False, write=write_end if len(data) >= LEAST_BYTES else None
            )

    def has(self, key: str) -> bool:
        with self._errors():
            return (self._path / key).is_file()

    def keys(self, folder: str) -> list[str]:
        def fail(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError):
                raise error

        with self._errors():
            walk = os.walk(self._path / folder, onerror=fail)
            return [Path(place, name).relative_to(self._path).as_posix() for place, _, names in walk for name in names]

    def is_empty(self) -> bool:
        with self._errors():
            return not self._path.exists() or not {path.name for path in self._path.iterdir()} - {"lost+found"}

    def delete(self, keys: Sequence[str]) -> None:
        with self._errors():
            for key in keys:
                (self._path / key).unlink(missing_ok=True)

    def flush(self) -> None:
        if portable.WINDOWS:
            return  # it cannot flush a folder, and `put` has flushed each file
        from p2p.filestore.storing.flush import sync_file_system

        with self._errors():
            sync_file_system(self._path)


class _Remote:
    """The driver is imported on first use, so on the thread of the caller."""

    def __init__(self, url: str) -> None:
        self._url, self.name = url, shown(url).rstrip("/")
        self.responded_at = time.monotonic()

    @cached_property
    def _opened(self) -> tuple[Any, str]:
        try:
            from fsspec.core import url_to_fs

            system, top = url_to_fs(self._url, use_listings_cache=False)
        except ImportError:
            scheme = self._url.rpartition("://")[0].rpartition("::")[2]  # the last of a chain names the store
            raise BucketError(f"{self.name}: {missing_driver_message(scheme)}") from None
        return system, top.rstrip("/")

    @contextmanager
    def _system(self) -> Iterator[tuple[Any, str]]:
        try:
            yield self._opened
        except BucketError:
            raise
        except Exception as error:  # each driver has its own exceptions
            raise BucketError(masked_text(f"{self.name}: {type(error).__name__}: {error}", is_url=True)) from None
        finally:
            self.responded_at = time.monotonic()

    def get(self, key: str) -> bytes | None:
        with self._system() as (system, top):
            try:
                return bytes(system.cat_file(f"{top}/{key}"))
            except FileNotFoundError:
                return None

    def put(self, key: str, data: bytes) -> None:
        with self._system() as (system, top):
            path = f"{top}/{key}"
            if system.async_impl:  # an object store: no folders, and an upload is atomic
                system.pipe_file(path, data)
                return
            folder = path.rpartition("/")[0]
            system.makedirs(folder, exist_ok=True)
            system.pipe_file(draft := f"{folder}/.{secrets.token_hex(8)}", data)
            system.mv(draft, path)

    def has(self, key: str) -> bool:
        """Reads one byte. For a missing key, `exists` would make a second request to look for a folder."""
        with self._system() as (system, top):
            try:
                return bool(system.cat_file(f"{top}/{key}", start=0, end=1))
            except FileNotFoundError:
                return False
            except OSError as error:
                if error.errno != errno.EINVAL:
                    raise
                return False  # the range is invalid, so the object was truncated to nothing

    def keys(self, folder: str) -> list[str]:
        with self._system() as (system, top):
            try:
                paths = system.find(f"{top}/{folder}") if system.async_impl else _walk(system, f"{top}/{folder}")
            except FileNotFoundError:
                return []
            return [path.removeprefix(f"{top}/") for path in paths if not path.endswith("/")]

    def is_empty(self) -> bool:
        with self._system() as (system, top):
            try:
                return not [path for path in system.ls(top, detail=False) if path.rstrip("/") != top]
            except FileNotFoundError:
                return True

    def delete(self, keys: Sequence[str]) -> None:
        """S3 reports each refusal inside a successful response, and s3fs up to 2026.9.0 ignores those."""
        with self._system() as (system, top):
            if keys:
                system.rm([f"{top}/{key}" for key in keys])
        if left := list(compress(keys, in_parallel(self.has, keys))):
            raise BucketError(
                f"{self.name} refused to delete {len(left)} of {len(keys)} objects, such as {left[0]}; "
                "check that the credentials may delete there, and that the objects are not locked"
            )

    def flush(self) -> None:
        """An acknowledged upload is durable."""


def _walk(system: Any, folder: str) -> list[str]:
    """Return the files below a folder. fsspec's generic `find` would omit every folder that it fails to list."""
    paths = []
    for entry in system.ls(folder, detail=True):
        if entry["type"] != "directory":
            paths.append(entry["name"])
        elif entry["name"].rstrip("/") != folder.rstrip("/"):
            paths += _walk(system, entry["name"])
    return paths
