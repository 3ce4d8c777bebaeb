"""Installs, switches and prunes releases on this host.

A new release has every storage driver of the current one, however that was installed. Otherwise its installation fails,
before any node restarts. Other packages that were added by hand are not kept, and are named.
"""

from __future__ import annotations

import contextlib
import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from p2p.deploy.onhost import processes
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject, OrderError, report_progress
from p2p.system import locks

NEEDED_MB, NEEDED_MB_REUSING = 600, 40  # with dependencies; without
PIP_SECONDS = 900
OLDEST_GLIBC = (2, 28)  # of the wheels of apsw
KEPT_RELEASES = 2  # besides the current one
REUSED_PATHS = "p2p_reused_packages.pth"
HUB_DRIVER = "huggingface_hub"
# These repeat `p2p.filestore.drivers`, which is not sent to the host.
OLDEST_DRIVERS = {HUB_DRIVER: "0.25", "s3fs": "2024.2", "gcsfs": "2024.2", "adlfs": "2024.2"}
DRIVER_OF_EXTRA = {"s3": "s3fs", "gs": "gcsfs", "az": "adlfs"}


def free_mb(path: Path) -> int:
    while not path.exists():
        path = path.parent
    return shutil.disk_usage(path).free >> 20


def disk_full_error(folder: Path, free: int, *, reuse: bool) -> OrderError | None:
    needed = NEEDED_MB_REUSING if reuse else NEEDED_MB
    if free >= needed:
        return None
    sentence = f"its disk is full: {free} MB are free for {folder}, and {needed} MB are needed"
    return OrderError(sentence, "free some space, or choose another `dir`")


def complete_releases(host: LocalHost) -> Iterator[str]:
    if host.releases.is_dir():
        yield from (entry.name for entry in host.releases.iterdir() if (entry / ".complete").exists())


def extras_of(folder: Path) -> list[str]:
    """The extras that a release was installed with. Its marker may be empty."""
    try:
        return list(json.loads((folder / ".complete").read_bytes()).get("extras", []))
    except (OSError, ValueError):
        return []


def release_of(host: LocalHost, node_pid: int | None) -> str | None:
    """The release that the node was started from. `current` may have been switched since."""
    with contextlib.suppress(OSError, ValueError):
        program = Path(os.fsdecode((processes.PROC / str(node_pid) / "cmdline").read_bytes().split(b"\0")[0]))
        return program.relative_to(os.path.realpath(host.releases)).parts[0]
    return None


def install(
    host: LocalHost,
    release: str,
    requirement: str,
    extras: list[str],
    reuse: bool,
    wheelhouse: str | None,
) -> JsonObject:
    """Creates the release's virtual environment, and removes it again on failure. An existing one gains new extras."""
    folder = host.releases / release
    if (folder / ".complete").exists():
        if reuse or set(extras) <= set(extras_of(folder)):
            return {"changed": False}
        _add_extras(host, folder, requirement, extras, wheelhouse)
        return {"changed": True}
    error = disk_full_error(host.dir, free_mb(host.dir), reuse=reuse)
    if error is not None:
        raise error
    with _installation_lock(host):
        shutil.rmtree(folder, ignore_errors=True)  # left by an interrupted command
        try:
            _make_environment(folder, requirement, extras, reuse, wheelhouse)
            _keep_drivers(host.current, folder, reuse, wheelhouse)
            _mark_complete(folder, requirement, [] if reuse else extras)
        except BaseException:
            shutil.rmtree(folder, ignore_errors=True)
            raise
    _report_dropped_packages(host.current, folder)
    if reuse:
        _report_missing_drivers(folder, extras)
    return {"changed": True}


def _add_extras(host: LocalHost, folder: Path, requirement: str, extras: list[str], wheelhouse: str | None) -> None:
    """The node may be running from this folder. It imports a driver on first use, so it needs no restart."""
    with _installation_lock(host):
        report_progress(f"installing the extras {', '.join(extras)}")
        drivers = _driver_requirements(_packages(folder))
        _pip_install(folder, [*_index_options(wheelhouse), _with_extras(requirement, extras), *drivers])
        _mark_complete(folder, requirement, extras)
    if host.has_job_user:
        open_to_job_user(host)


def _keep_drivers(old: Path, new: Path, reuse: bool, wheelhouse: str | None) -> None:
    present = _packages(new)
    missing = sorted((_packages(old) - present).intersection(OLDEST_DRIVERS))
    if not missing:
        return
    names = " ".join(missing)
    report_progress(f"keeping the drivers of the current release: {names}")
    requirements = _driver_requirements(present.union(missing))  # together, since they must agree on fsspec's version
    try:
        _pip_install(new, [*_index_options(None if reuse else wheelhouse), *requirements])
    except OrderError as error:
        provide = f"install {names} for {sys.executable}" if reuse else f"provide the wheels of `pip download {names}`"
        remove = shlex.join([str(old / "bin/python"), "-m", "pip", "uninstall", "--yes", *missing])
        raise OrderError(
            f"the new release would lose {names}: {error.sentence}", f"{provide}, or run on this host: `{remove}`"
        ) from None


def _driver_requirements(packages: set[str]) -> list[str]:
    return [f"{name}>={version}" for name, version in OLDEST_DRIVERS.items() if name in packages]


def _packages(environment: Path, having: str = "METADATA") -> set[str]:
    """The environment's own packages that have this file in their metadata."""
    files = environment.glob(f"lib/python*/site-packages/*.dist-info/{having}")
    return {_package_name(file.parent) for file in files}


def _package_name(dist_info: Path) -> str:
    return dist_info.name.partition("-")[0].lower().replace(".", "_")


def _reused_packages(environment: Path) -> set[str]:
    packages: set[str] = set()
    for listing in environment.glob(f"lib/python*/site-packages/{REUSED_PATHS}"):
        for folder in listing.read_text().splitlines():
            packages.update(_package_name(info) for info in Path(folder).glob("*.*-info"))
    return packages


def _report_dropped_packages(old: Path, new: Path) -> None:
    """An installer marks the packages that a user has named with the file REQUESTED."""
    dropped = _packages(old, "REQUESTED") - _packages(new) - _reused_packages(new) - {"pip", "setuptools"}
    if dropped:
        report_progress(f"warning: packages that were added by hand are not in {new}: {', '.join(sorted(dropped))}")


def _report_missing_drivers(folder: Path, extras: list[str]) -> None:
    """Reusing packages installs no dependency, and the node starts without its drivers."""
    wanted = {HUB_DRIVER, *(DRIVER_OF_EXTRA[extra] for extra in extras if extra in DRIVER_OF_EXTRA)}
    reused = _reused_packages(folder)
    missing = ", ".join(sorted(wanted - reused - _packages(folder)))
    if reused and missing:
        report_progress(f"warning: {sys.executable} lacks {missing}, so this node cannot open the URLs that need it")


def _mark_complete(folder: Path, requirement: str, extras: list[str]) -> None:
    _flush(folder)
    (folder / ".complete").write_text(json.dumps({"requirement": requirement, "extras": extras, "at": time.time()}))


def open_to_job_user(host: LocalHost) -> None:
    """Lets other users run the current release, as jobs do for ``p2pctl``. The rest of the folder stays private."""
    host.logs.mkdir(exist_ok=True)
    for path in host.dir.iterdir():
        if path not in (host.releases, host.dir / "python") and not path.is_symlink():
            path.chmod(path.stat().st_mode & 0o700)
    _run(["chmod", "-R", "a+rX", f"{host.current}/", *map(str, host.dir.glob("python"))])
    for folder in (host.releases, host.dir):
        folder.chmod(folder.stat().st_mode | 0o011)


def _flush(folder: Path) -> None:
    """pip does not flush its files, so a power cut could leave a release that is marked complete with empty files."""
    with contextlib.suppress(OSError):
        if subprocess.run(["sync", "-f", str(folder)], capture_output=True, check=False).returncode == 0:
            return
    os.sync()  # all file systems, which takes longer


@contextlib.contextmanager
def _installation_lock(host: LocalHost) -> Iterator[None]:
    """Serializes installations, since pip can outlive a command that lost its connection and the host lock."""
    (host.dir / "run").mkdir(parents=True, exist_ok=True)
    file = None
    try:
        if (file := locks.take(host.dir / "run/installing")) is None:
            raise OrderError("an earlier installation is still running", "try again in a few minutes")
    except locks.CannotLock as error:
        report_progress(f"installing without a lock ({error})")
    with file or contextlib.nullcontext():
        yield


def _make_environment(folder: Path, requirement: str, extras: list[str], reuse: bool, wheelhouse: str | None) -> None:
    python = sys.executable
    report_progress("creating a virtual environment")
    folder.parent.mkdir(parents=True, exist_ok=True)
    _run([python, "-m", "venv", *(["--without-pip"] if reuse else []), str(folder)])
    new_python = folder / "bin/python"
    options = ["--no-deps", "--no-index", "--ignore-installed"] if reuse else _index_options(wheelhouse)
    if reuse:
        _see_packages_of(python, new_python)
    report_progress(f"installing {Path(requirement).name}")
    _pip_install(folder, [*options, _with_extras(requirement, extras)])
    report_progress("checking the installation")
    check = "import gc; gc.disable(); import p2p.main; gc.freeze()"  # faster without garbage collection
    _run([str(new_python), "-P", "-c", check])


def _with_extras(requirement: str, extras: list[str]) -> str:
    """`requirement` is the path of a wheel, or ``NAME==VERSION``."""
    if not extras:
        return requirement
    brackets = f"[{','.join(extras)}]"
    if requirement.endswith(".whl"):
        return requirement + brackets
    return requirement.replace("==", f"{brackets}==")


def _index_options(wheelhouse: str | None) -> list[str]:
    return [] if wheelhouse is None else ["--no-index", "--find-links", wheelhouse]


def _pip_install(environment: Path, arguments: list[str]) -> None:
    pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-input", "--no-cache-dir"]
    pip.append("--no-compile")  # Python compiles the modules that the node imports
    output = _run([str(environment / "bin/python"), *pip, *arguments])
    for extra in sorted(set(re.findall(r"orchestrator \S+ does not provide the extra '(.+)'", output))):
        report_progress(f"warning: this release has no extra {extra!r}")


def _see_packages_of(python: str, new_python: Path) -> None:
    """Lets the new environment import the packages of `python`, after its own: a .pth file names their folders. Unlike
    ``--system-site-packages`` this works for an interpreter of another virtual or conda environment too."""
    program = "import site, sys; print('\\n'.join(p for p in sys.path if p.rstrip('/').endswith('-packages')))"
    paths = subprocess.run([python, "-c", program], capture_output=True, text=True, check=True).stdout
    program = "import sysconfig; print(sysconfig.get_paths()['purelib'])"
    folder = subprocess.run([str(new_python), "-c", program], capture_output=True, text=True, check=True).stdout.strip()
    Path(folder, REUSED_PATHS).write_text(paths)


def _run(command: list[str]) -> str:
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=PIP_SECONDS, check=False)
    except subprocess.TimeoutExpired:
        raise OrderError(
            f"{' '.join(command[1:4])} took longer than {PIP_SECONDS} s", "check the host's network"
        ) from None
    if done.returncode:
        raise _explained(command, done.stdout + done.stderr)
    return done.stdout + done.stderr


def _explained(command: list[str], output: str) -> OrderError:
    """Translates the output of pip, venv or the import check into an error with a hint."""
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    last = next((line for line in reversed(lines) if line.startswith("ERROR")), lines[-1] if lines else "no reason")
    last = last.removeprefix("ERROR: ")[:300]
    if "No space left" in output:
        return OrderError("its disk is full", "free some space, then repeat the command")
    if "ensurepip" in output or "No module named venv" in output:
        version = f"{sys.version_info[0]}.{sys.version_info[1]}"
        return OrderError(
            f"its Python {version} cannot create virtual environments",
            f"on Debian and Ubuntu: apt install python3-venv (or python{version}-venv)",
        )
    if "No module named pip" in output:
        return OrderError(f"{command[0]} has no pip", "with reuse_packages, `python` must have pip too")
    if (glibc := _outdated_glibc()) and re.search("apsw|Failed (building|to build)", output):
        return OrderError(
            f"it has glibc {glibc}, and the dependencies need {'.'.join(map(str, OLDEST_GLIBC))} or newer: {last}",
            "use a newer system or container image, such as Ubuntu 20.04, Debian 10 or RHEL 8",
        )
    if "No matching distribution" in output or "Could not find a version" in output:
        return OrderError(
            f"pip cannot find a dependency: {last}",
            "without internet access, use --wheelhouse DIR with all wheels (pip download), or reuse_packages: true",
        )
    if "p2p.main" in command[-1]:
        return OrderError(
            f"the release does not work here: {last}", "with reuse_packages, `python` must have all dependencies"
        )
    return OrderError(f"{' '.join(command[1:4])} failed: {last}")


def _outdated_glibc() -> str | None:
    name, version = platform.libc_ver()
    return version if name == "glibc" and tuple(map(int, re.findall(r"\d+", version))) < OLDEST_GLIBC else None


def switch(host: LocalHost, release: str) -> JsonObject:
    """Atomically makes a release current. A running node keeps its release until it restarts."""
    before = host.release
    if not (host.releases / release / ".complete").exists():
        raise OrderError(f"release {release} is not installed here")
    if before != release:
        new = host.dir / "current.new"
        new.unlink(missing_ok=True)
        new.symlink_to(Path("releases") / release)
        new.replace(host.current)
    return {"before": before}


def prune(host: LocalHost, keep: int) -> JsonObject:
    """Removes releases except the current one, `keep` older ones, and those in use, as by a long-lived runner."""
    others = sorted(
        (entry for entry in host.releases.iterdir() if entry.name != host.release),
        key=lambda entry: entry.stat().st_mtime,
        reverse=True,
    )
    used = _used(others[keep:])
    unused = [entry for entry in others[keep:] if entry not in used]
    for entry in unused:
        shutil.rmtree(entry, ignore_errors=True)
    return {"removed": sorted(entry.name for entry in unused)}


def _used(folders: list[Path]) -> set[Path]:
    """Returns the folders that some process runs from."""
    prefixes = {folder: os.fsencode(os.path.realpath(folder)) + b"/" for folder in folders}
    used: set[Path] = set()
    for pid in processes.process_ids() if prefixes else ():
        for name in ("environ", "cmdline", "maps"):
            with contextlib.suppress(OSError):
                content = (processes.PROC / str(pid) / name).read_bytes()
                used |= {folder for folder, prefix in prefixes.items() if prefix in content}
    return used
