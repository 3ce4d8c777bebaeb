"""The package to install on hosts: the one named by ``--package``, or else the running ``p2pctl``.

A release is named by version and content hash, such as ``1.2.3-1f2e3d4c5b``, so a host that has it is skipped. An exact
requirement is named by its version alone, and each host fetches it. That needs a private index, so no message suggests
it.

A checkout may be of another release, so its own build backend makes its wheel. The backend gets a copy of the shipped
files, so that ``config/hosts.yaml`` and tokens are never uploaded.
"""

from __future__ import annotations

import atexit
import hashlib
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
import zipfile
from dataclasses import dataclass, field
from pathlib import Path

from coordination.releases import is_too_old, why_too_old
from p2p.deploy import wheels
from p2p.system.errors import CommandFailed, Usage

NAME = "p2p-orchestrator"
BUILD_SECONDS = 300.0
_PACKAGE_HINT = "give the path of a wheel or a checkout, or omit --package to install the running version"
_EXACT = re.compile(rf"^{NAME}\s*==\s*([A-Za-z0-9][A-Za-z0-9.+!_-]*)$", re.IGNORECASE)
_WHEEL = re.compile(r"^p2p_orchestrator-([^-]+)-.*\.whl$")


@dataclass(frozen=True, slots=True, kw_only=True)
class Package:
    """A release: either a `requirement` that hosts fetch, or the file that `wheel` returns."""

    release: str
    version: str
    requirement: str | None = None
    file: Path | None = None
    root: Path | None = None
    _built: list[Path] = field(default_factory=list)

    def wheel(self) -> Path:
        """The file to send, built at the first call. Blocks for seconds. Raises Failed."""
        if self.file is not None:
            return self.file
        assert self.root is not None
        if not self._built:
            self._built.append(_build(self.root))
        return self._built[0]


def find(named: str | None) -> Package:
    """The package that ``--package`` names, or the one that is running. Raises Usage, Failed."""
    if named is None:
        return of_tree(wheels.ROOT) if wheels.is_checkout() else _of_installation()
    exact = _EXACT.fullmatch(named.strip())
    if exact:
        _check_release(exact[1])
        return Package(release=exact[1], version=exact[1], requirement=f"{NAME}=={exact[1]}")
    path = Path(named).expanduser()
    if path.is_dir() and (path / "pyproject.toml").exists():
        return of_tree(path.resolve())
    if path.suffix == ".whl" and path.is_file():
        return of_wheel(path.resolve())
    if path.exists() or "/" in named or named.endswith(".whl"):
        why = "is neither a wheel nor a checkout" if path.exists() else "does not exist"
        raise Usage(f"--package: {named} {why}", _PACKAGE_HINT)
    raise Usage(f"--package: {named!r} is not an exact requirement", _PACKAGE_HINT)


def of_tree(root: Path) -> Package:
    try:
        version = str(tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]["version"])
        _check_release(version)
        sources = list(wheels.sources(root))
    except (OSError, KeyError, tomllib.TOMLDecodeError) as error:
        raise Usage(f"--package: {root}/pyproject.toml: {error}") from None
    digest = hashlib.sha256()
    for name in sources:
        digest.update(f"{name}\0".encode() + hashlib.sha256((root / name).read_bytes()).digest())
    return Package(release=f"{version}-{digest.hexdigest()[:10]}", version=version, root=root)


def _check_release(version: str) -> None:
    if is_too_old(version):
        raise Usage(f"--package: {why_too_old(version)}", "install it with the p2pctl of that release")


def _of_installation() -> Package:
    """The installed distribution, as a wheel. Its release name is that of the wheel it was installed from."""
    try:
        wheel = wheels.running()
        (file := _temporary_folder() / wheel.file_name).write_bytes(wheel.content)
        return of_wheel(file)
    except OSError as error:
        raise CommandFailed(
            f"cannot build a wheel from the installed p2pctl: {error}",
            "reinstall it, or pass a wheel or a checkout with --package",
        ) from None


def of_wheel(path: Path) -> Package:
    named = _WHEEL.fullmatch(path.name)
    if named is None:
        raise Usage(f"--package: {path.name} is not a wheel of {NAME}")
    _check_release(named[1])
    digest = hashlib.sha256()
    try:
        with zipfile.ZipFile(path) as wheel:  # hash only the content, since dates differ between builds
            for entry in sorted(wheel.namelist()):
                if not entry.endswith(".dist-info/RECORD"):  # it lists the other files, in any order
                    digest.update(f"{entry}\0".encode() + hashlib.sha256(wheel.read(entry)).digest())
    except (OSError, zipfile.BadZipFile) as error:
        raise Usage(f"--package: {path} cannot be read: {error}") from None
    return Package(release=f"{named[1]}-{digest.hexdigest()[:10]}", version=named[1], file=path)


def wheelhouse(folder: Path) -> list[Path]:
    found = sorted(folder.glob("*.whl")) if folder.is_dir() else []
    if not found:
        raise Usage(
            f"--wheelhouse: there are no wheels in {folder}", f"to fill it: python -m pip download -d {folder} ."
        )
    return found


def _temporary_folder() -> Path:
    """A new folder that is deleted when this process exits."""
    folder = Path(tempfile.mkdtemp(prefix="p2p-fleet-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return folder


def _build(root: Path) -> Path:
    """Builds the wheel in a temporary folder. Needs no network if this Python has the build system."""
    folder = _temporary_folder()
    tree = folder / "tree"
    for name in wheels.sources(root):
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(root / name, tree / name)
    try:
        done = subprocess.run(
            _build_command(folder, tree),
            cwd=tree,
            capture_output=True,
            text=True,
            timeout=BUILD_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise CommandFailed(
            f"building a wheel of {root} took longer than {BUILD_SECONDS:g} s", "build one and pass it with --package"
        ) from None
    wheel = next(iter(folder.glob("*.whl")), None)
    if done.returncode or wheel is None:
        lines = [line for line in (done.stdout + done.stderr).splitlines() if line.strip()]
        raise CommandFailed(
            f"cannot build a wheel of {root}: {lines[-1].strip() if lines else 'no reason was given'}",
            f"to build offline: pip install '{_build_system(tree)[1]}', or pass a wheel with --package",
        )
    return wheel


def _build_command(folder: Path, tree: Path) -> list[str]:
    """Calls the build backend directly if it is installed. pip is slower and needs a network."""
    module, requirement = _build_system(tree)
    if _is_installed(requirement):
        program = f"import sys; from {module} import build_wheel; build_wheel(sys.argv[1])"
        return [sys.executable, "-c", program, str(folder)]
    quiet = ["--quiet", "--disable-pip-version-check", "--no-input"]
    return [sys.executable, "-m", "pip", "wheel", *quiet, "--no-deps", "--wheel-dir", str(folder), str(tree)]


def _build_system(tree: Path) -> tuple[str, str]:
    """The checkout's build backend and the requirement that provides it."""
    system = tomllib.loads((tree / "pyproject.toml").read_text(encoding="utf-8")).get("build-system", {})
    return system.get("build-backend", "setuptools.build_meta"), system.get("requires", ["setuptools>=70.1"])[0]


def _is_installed(requirement: str) -> bool:
    from importlib import metadata

    name, _, least = requirement.partition(">=")
    try:
        return [int(part) for part in metadata.version(name).split(".")[:2]] >= [int(part) for part in least.split(".")]
    except (metadata.PackageNotFoundError, ValueError):
        return False
