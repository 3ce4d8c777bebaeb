"""Chooses the host's files that every confined job may use. Blocks.

Landlock can only allow, and a rule covers all that is below its path. A folder that contains something private is
therefore replaced by its other entries.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from config.settings import WRITABLE, Settings
from p2p.system.packages import pip_config
from p2p.system.reach import is_within
from p2p.worker.confinement import layout
from p2p.worker.machine import job_environment
from p2p.worker.machine.job_environment import ROOT

# Not all of /run and /var, which have credentials such as that of a Kubernetes service account.
SYSTEM = (
    "/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/etc", "/opt", "/nix", "/gnu", "/var/cache/fontconfig",
    "/var/lib/dpkg", "/var/lib/sss/mc", "/var/lib/ca-certificates", "/run/nvidia", "/run/nvidia-topologyd",
    "/run/opengl-driver", "/run/systemd/resolve", "/run/resolvconf", "/etc/resolv.conf",
)  # fmt: skip
KERNEL = ("/proc", "/sys", "/dev")  # the policy has rules for these; the node never uses them on a job's behalf
DEV, RUN, RESOLVER = Path("/dev"), Path("/run"), "/etc/resolv.conf"
DEVICES = (
    "null", "zero", "full", "random", "urandom", "tty", "ptmx", "pts", "nvidia*", "dri", "kfd", "dxg", "accel*",
    "infiniband", "gdrdrv", "hfi1*", "cxi*", "xpmem", "knem", "nvmap", "nvhost-*", "nvgpu", "nvsciipc", "tegra*",
)  # fmt: skip
_PACKAGES = ("p2p", "coordination", "examples", "config/__pycache__", "config/jobs.yaml")
_SEARCH_PATHS = ("PATH", "LD_LIBRARY_PATH", "PYTHONPATH")
MOST_ENTRIES = 500  # of a folder that is replaced by them; each is a rule, and slows the start of a job


class AllowedPaths(NamedTuple):
    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    listed: tuple[str, ...] = ()  # folders whose names can be read, for Python's imports and to find devices
    devices: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()  # with `work.shared_paths`, for the operator
    given: tuple[str | Path, ...] = ()  # the names by which jobs know these paths, which may pass through links


def find(settings: Settings, storage: Path, own: Collection[Path]) -> AllowedPaths:
    """`own` are the node's files that jobs need, such as their commands."""
    sealed = _real([settings.data_dir, settings.log_dir, storage, settings.data_dir / "jobs", *KERNEL])
    private = [*sealed, *_real([job_environment.home(), f"/run/user/{os.getuid()}"]), *_credentials(settings)]
    private = [path for path in private if path != Path("/")]
    read: list[Path] = []
    write: list[Path] = []
    problems: list[str] = []
    shared = {Path(entry.removesuffix(WRITABLE)): entry.endswith(WRITABLE) for entry in settings.work.shared_paths}
    changeable = _real(given for given, is_writable in shared.items() if is_writable)
    for given, is_writable in shared.items():
        if layout.passes_through(given, changeable):  # a job could replace a part of it with a link
            continue
        (path,) = _real([given])
        # A job that could change the node's code could become the node.
        code = _real([sys.prefix, sys.base_prefix, ROOT]) if is_writable else []
        opened = [] if _is_within(path, [*sealed, *code]) else list(_without(path, [*private, *code]))
        (write if is_writable else read).extend(opened)
        if _is_within(path, map(Path, KERNEL)):
            why = "nothing below /proc, /sys or /dev can be shared"
            problems.append(f"work.shared_paths has {path}, which is ignored, because {why}")
        elif opened != [path] and os.path.exists(path):  # noqa: PTH110 - Path raises EACCES
            how = "open only in part, and takes no new entries" if opened else "not open"
            problems.append(f"work.shared_paths has {path}, which is {how}, because it overlaps the node's own files")
    named = [*SYSTEM, *_of_resolver(), *(folder for folder in _software() if not layout.passes_through(folder, write))]
    software = [path for path in _real(named) if not _is_within(path, sealed)]
    read += [folder for path in software for folder in _without(path, private)] + _real([*own, *_project()])
    listed = (os.path.realpath(ROOT), str(DEV))
    names = (*named, *own, *shared, ROOT, sys.executable, storage, settings.data_dir)
    return AllowedPaths(_outermost(read), _outermost(write), listed, devices(), tuple(problems), names)


def devices() -> tuple[str, ...]:
    return tuple(str(path) for name in DEVICES for path in sorted(DEV.glob(name)))


def _credentials(settings: Settings) -> list[Path]:
    """Settings, tokens and keys are usually in one folder, with that of the CA."""
    keys = [file for file in (settings.auth_token_file, settings.tls_key) if file]
    folders = [folder for folder in _real(file.parent for file in keys) if str(folder) not in SYSTEM]
    of_checkout = ROOT / "config" if (ROOT / "pyproject.toml").exists() else None
    others = (settings.smtp.password_file, settings.alerts.webhook_file, of_checkout)
    return folders + _real([*keys, *filter(None, others)])


def _of_resolver() -> list[Path]:
    """A rule for the file itself would end when a program such as NetworkManager replaces it."""
    return [folder for file in _real([RESOLVER]) if RUN in (folder := file.parent).parents]


def _project() -> list[Path]:
    """A checkout may hold the node's data, and its ``config`` the node's settings and token."""
    return [*(ROOT / name for name in _PACKAGES), *(ROOT / "config").glob("*.py")]


def _software() -> Iterator[str | Path]:
    """The node's Python, and the programs and libraries in the search paths of jobs, even if they are in its home."""
    yield from (sys.prefix, sys.base_prefix, Path(os.path.realpath(sys.executable)).parent)
    # An upgrade by `p2pctl fleet` changes the commands of running jobs to those of the next release.
    yield from (folder for folder in Path(os.path.realpath(sys.prefix)).parents[:2] if folder.name == "releases")
    for site in (path for path in sys.path if path.endswith("-packages")):
        yield site
        yield from (_installation(folder) for folder in Path(site).parents[2:3])
    env = job_environment.environment(os.environ)
    wheels = (pip_config.of_machine(env) | pip_config.of_variables(env)).get("find-links", "").split()
    yield from (folder for folder in (*wheels, *env.get("UV_FIND_LINKS", "").split(",")) if folder.startswith("/"))
    for name in _SEARCH_PATHS:
        for entry in (folder for folder in env.get(name, "").split(os.pathsep) if folder.startswith("/")):
            (folder,) = _real([entry])
            if not ROOT.is_relative_to(folder):
                yield entry
                yield folder.parent if folder.name == "shims" else _installation(folder.parent)  # as of pyenv
            if name == "PATH" and os.path.islink(folder / "python3"):  # noqa: PTH114 - Path raises EACCES
                yield _installation(Path(os.path.realpath(folder / "python3")).parent.parent)


def _installation(prefix: Path) -> str | Path:
    """`prefix` if it is a Python, a virtual environment or a conda environment. Otherwise a path that adds nothing."""
    with suppress(OSError):
        if (
            (prefix / "pyvenv.cfg").exists()
            or (prefix / "conda-meta").is_dir()
            or any(prefix.glob("lib/python*/os.py"))
        ):
            return prefix
    return SYSTEM[0]


def _without(path: Path, private: Collection[Path]) -> Iterator[Path]:
    """The paths that cover `path`, but nothing `private`. A link needs no rule, because that of its target applies."""
    if not any(_is_within(private_path, [path]) for private_path in private):
        yield path
    elif path not in private:
        with suppress(OSError):
            for entry in sorted(path.iterdir())[:MOST_ENTRIES]:
                if not entry.is_symlink():
                    yield from _without(entry, private)


def _outermost(paths: Iterable[Path]) -> tuple[str, ...]:
    existing = set(filter(os.path.exists, paths))
    return tuple(sorted(str(path) for path in existing if existing.isdisjoint(path.parents)))


def _is_within(path: Path, folders: Iterable[Path]) -> bool:
    return is_within(str(path), map(str, folders))  # `Path.is_relative_to` takes twenty times as long


def _real(paths: Iterable[str | Path]) -> list[Path]:
    return [Path(os.path.realpath(path)) for path in paths]
