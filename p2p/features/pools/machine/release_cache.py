"""The virtual environments of releases, which the machines of pools share if they have a common file system.

    CACHE/KEY           a link to a complete environment; KEY identifies the release and the Python
    CACHE/KEY.RANDOM/   one installation
    CACHE/KEY.lock      makes other machines wait for an installation instead of repeating it

Many network file systems have no locks, or only local ones. Each installation therefore has its own directory, and the
first to finish creates the link. An installation that no machine has used for `KEPT_SECONDS` is deleted.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import os
import platform
import re
import shutil
import sys
import tempfile
import time
import zipfile
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from p2p.deploy.onhost import installation
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import OrderError, report_progress
from p2p.system import locks

KEPT_SECONDS = 30 * 86_400
LOCK_SECONDS = 600.0  # after this wait, a machine installs the release itself
RELEASE = "current"
_ONLY_FOR_URLS = re.compile(r"(huggingface[-_]hub|fsspec)\b")  # a node runs without these requirements
_ENTRY = re.compile(r"[0-9a-f]{16}\.\w+")


def environment(wheel: bytes, extras: list[str], *, cache: Path | None, fallback: Path) -> Path:
    """Returns the environment of this release, and installs it if necessary. Raises OrderError and OSError.

    `fallback` is the node's own directory, for a machine on which the cache is unusable.
    """
    file_name, requirements = _described(wheel)
    missing = [requirement for requirement in [*requirements, "pip"] if not _is_installed(requirement)]
    can_reuse = not extras and all(_ONLY_FOR_URLS.match(requirement) for requirement in missing)
    reuse = can_reuse and not missing
    python = (sys.executable, sys.version, platform.machine(), platform.libc_ver())
    key = hashlib.sha256(wheel + repr((python, sorted(extras), reuse)).encode()).hexdigest()[:16]
    link = _usable(cache, fallback) / key
    if not _is_complete(link):
        with _locked(link.with_suffix(".lock")):
            if not _is_complete(link):
                built = _install(link, wheel, file_name, extras, reuse=reuse, can_reuse=can_reuse)
                _publish(built, link)
                _prune(link.parent)
    found = link.resolve()
    mark_used(found)
    return found


def mark_used(environment: Path) -> None:
    with contextlib.suppress(OSError):
        os.utime(environment.parent.parent)


def _described(wheel: bytes) -> tuple[str, list[str]]:
    """The file name of the wheel, and its requirements without those of extras."""
    archive = zipfile.ZipFile(io.BytesIO(wheel))
    info = next(name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
    header = archive.read(info).decode().partition("\n\n")[0]
    requirements = re.findall(r"^Requires-Dist: ([^;\n]+)$", header, re.MULTILINE)
    return f"{info.removesuffix('.dist-info/METADATA')}-py3-none-any.whl", requirements


def _is_installed(requirement: str) -> bool:
    """Whether this Python meets a requirement. The project's requirements have only the bounds ``>=`` and ``<``."""
    try:
        found = _numbers(metadata.version(re.split(r"[^\w.-]", requirement)[0]) or "")
    except metadata.PackageNotFoundError:
        return False
    bounds = re.findall(r"([<>=!~]+)\s*([^,\s]+)", requirement)
    return all(sign in (">=", "<") and (found >= _numbers(bound)) == (sign == ">=") for sign, bound in bounds)


def _numbers(version: str) -> list[int]:
    numbers = [int(part) for part in re.findall(r"\d+", re.split(r"[^\d.]", version)[0])]
    return numbers + [0] * (4 - len(numbers))


def _usable(cache: Path | None, fallback: Path) -> Path:
    """A directory that only this user controls, since the node runs what is in it."""
    base = cache or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute()
    folder = base / f"p2p-releases-{os.geteuid()}"
    try:
        folder.mkdir(mode=0o755, parents=True, exist_ok=True)
        if folder.lstat().st_uid == os.geteuid() and os.access(folder, os.W_OK):
            return folder
        problem = "it belongs to another user, or is read-only"
    except OSError as error:
        problem = error.strerror or str(error)
    report_progress(f"cannot use the cache {folder} ({problem}); installing in {fallback}")
    (fallback / "cache").mkdir()
    return fallback / "cache"


def _is_complete(link: Path) -> bool:
    return (link / ".complete").exists() and (link / "bin/python").exists()


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    file = None
    with contextlib.suppress(locks.CannotLock):  # the lock only saves work
        for attempt in range(round(LOCK_SECONDS * 5)):
            if file := locks.take(path):
                break
            if not attempt:
                report_progress("waiting for another machine, which installs the same release")
            time.sleep(0.2)
    with file or contextlib.nullcontext():
        yield


def _install(link: Path, wheel: bytes, file_name: str, extras: list[str], *, reuse: bool, can_reuse: bool) -> Path:
    """With `can_reuse`, each way to install falls back to the other. An offline machine thus joins without drivers."""
    folder = Path(tempfile.mkdtemp(prefix=f"{link.name}.", dir=link.parent))
    spec = {"dir": folder, "data_dir": folder, "node_id": "", "address": "", "port": 0, "service": "", "unit": ""}
    host = LocalHost(spec, 0o022)
    try:
        with _own_packages_only():
            folder.chmod(0o755)  # jobs that run as `work.job_user` use its p2pctl
            (folder / file_name).write_bytes(wheel)
            try:
                installation.install(host, RELEASE, str(folder / file_name), extras, reuse, None)
            except OrderError as error:
                if not can_reuse:
                    raise
                outcome = "cannot be reused" if reuse else "are used instead"
                report_progress(f"the packages of {sys.executable} {outcome}: {error.sentence}")
                installation.install(host, RELEASE, str(folder / file_name), extras, not reuse, None)
    except BaseException:
        shutil.rmtree(folder, ignore_errors=True)
        raise
    return host.releases / RELEASE


@contextlib.contextmanager
def _own_packages_only() -> Iterator[None]:
    """Hides PYTHONPATH, whose packages pip would take as installed, and makes the new files readable by all."""
    hidden, umask = os.environ.pop("PYTHONPATH", None), os.umask(0o022)
    try:
        yield
    finally:
        os.umask(umask)
        if hidden is not None:
            os.environ["PYTHONPATH"] = hidden


def _publish(built: Path, link: Path) -> None:
    if link.is_symlink() and not _is_complete(link):  # a scratch file system deletes old files
        link.unlink(missing_ok=True)
    try:
        link.symlink_to(built.relative_to(link.parent))
    except FileExistsError:
        shutil.rmtree(built.parent.parent, ignore_errors=True)


def _prune(cache: Path) -> None:
    for entry in cache.iterdir():
        with contextlib.suppress(OSError):
            if _ENTRY.fullmatch(entry.name) and entry.is_dir() and time.time() - entry.stat().st_mtime > KEPT_SECONDS:
                (entry / "releases" / RELEASE / ".complete").unlink(missing_ok=True)
                shutil.rmtree(entry)
