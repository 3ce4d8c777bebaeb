"""Boots the disk of a lab machine under QEMU, with Debian's own kernel. The guest has no network but its loopback."""

from __future__ import annotations

import json
import lzma
import re
import shlex
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self

from tests.lab import disk, packages
from tests.lab.machine import COMMAND_SECONDS, Machine
from tests.lab.spec import Spec
from tests.support.platforms.programs import lack, needs

LINUX = "6.1"
XZ_MAGIC = b"\xfd7zXZ\0"
MODULES = ("virtio_pci", "virtio_blk", "virtio_console", "9pnet_virtio", "9p", "crc32c_generic", "ext4", "overlay")
# Software emulation works on every machine. Nested KVM can hang, although /dev/kvm exists. This processor has all that
# NumPy and PyTorch need, and no AVX, which is slow to emulate.
HARDWARE = ("-accel", "tcg", "-cpu", "Westmere", "-m", "3G", "-nic", "none")
# The guest's clock advances by 1 ns for each instruction, so a busy host does not trigger the node's timeouts.
CLOCK = ("-icount", "shift=0")


class VirtualMachine:
    """Its methods are those of `Machine`. The `image` does not change, so several can start from it."""

    run, start_node = Machine.run, Machine.start_node

    def __init__(self, spec: Spec, image: Path, folder: Path, *, has_user_namespaces: bool, linux: str = LINUX) -> None:
        self.spec, self.name, self.address = spec, spec.name, spec.address
        self._console = folder / "console.log"
        kernel = debian_kernel(linux)
        settings = f"address={spec.address} environments={packages.ENVIRONMENTS_PREFIX}"
        settings += (
            f" user_namespaces={has_user_namespaces:d} console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests"
        )
        shares = {"usr": "/usr", "environments": packages.ENVIRONMENTS}
        ours, theirs = socket.socketpair()
        command = [
            *("setpriv", "--pdeathsig", "KILL", needs("qemu-system-x86_64"), *HARDWARE, *CLOCK),
            *("-nodefaults", "-display", "none", "-no-reboot", "-serial", f"file:{self._console}"),
            *("-kernel", kernel / "vmlinux", "-initrd", _initramfs(kernel, folder), "-append", settings),
            *("-drive", f"file={image},format=raw,if=virtio,snapshot=on"),
            *("-chardev", f"socket,id=agent,fd={theirs.fileno()}"),
            *("-device", "virtio-serial", "-device", "virtserialport,chardev=agent,nr=1"),
        ]
        for tag, path in shares.items():
            command += ["-virtfs", f"local,path={path},mount_tag={tag},security_model=none,readonly=on,multidevs=remap"]
        with ours, theirs:
            ours.settimeout(2 * COMMAND_SECONDS)
            self._qemu = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()], start_new_session=True
            )
            self._agent = ours.makefile("rwb")

    def __enter__(self) -> Self:
        try:
            self._receive()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._qemu.kill()
        self._qemu.wait()
        self._agent.close()

    def attempt(self, script: str, *, as_root: bool = False) -> subprocess.CompletedProcess[str]:
        spec = self.spec
        variables = {"HOME": spec.home, "USER": spec.user, "PATH": disk.search_path(spec), "LANG": "C.UTF-8"}
        environment = ["env", "-i", f"--chdir={spec.home}", *(f"{name}={value}" for name, value in variables.items())]
        request = [*environment, "bash", "--login", "-euo", "pipefail", "-c", script], 0 if as_root else spec.uid
        self._agent.write(json.dumps(request).encode() + b"\n")
        self._agent.flush()
        return subprocess.CompletedProcess(script, *self._receive())

    def path(self, name: str) -> SimpleNamespace:
        """Its only method is ``read_text``."""
        return SimpleNamespace(read_text=lambda: self.run(shlex.join(["cat", name])))

    def write(self, files: Mapping[str, str]) -> None:
        for name, text in files.items():
            self.run(f"printf %s {shlex.quote(text)} | install -D -m 644 /dev/stdin {shlex.quote(name)}")

    def _receive(self) -> Any:
        try:
            return json.loads(self._agent.readline())
        except (OSError, ValueError) as error:
            console = self._console.read_text(errors="replace")[-5_000:] if self._console.exists() else ""
            raise RuntimeError(f"{self.name} does not respond. Its console:\n{console}") from error


def debian_kernel(linux: str = LINUX) -> Path:
    """Return a folder with ``vmlinux``, and with ``modules`` whose names give the order in which to load them.

    Debian's package is only unpacked, so the kernel and the boot loader of this machine do not change.
    """
    package = "linux-image-amd64" if linux == LINUX else f"linux-image-{linux}-amd64"
    wanted = subprocess.run([needs("apt-cache"), "depends", package], capture_output=True, text=True).stdout
    if not (found := re.search(rf"linux-image-{re.escape(linux)}\.\S+", wanted)):
        lack(f"apt does not offer Linux {linux} for amd64 (Debian 12: run .ci/packages qemu)")
    folder = packages.CACHE / found[0]
    with packages._locked(folder.name), tempfile.TemporaryDirectory(dir=packages.CACHE) as temporary:
        if not folder.exists():
            unpacked, kept = Path(temporary, "unpacked"), Path(temporary, "kept")
            packages._run("apt-get", "download", found[0], cwd=Path(temporary))
            packages._run("dpkg", "--extract", *map(str, Path(temporary).glob("*.deb")), str(unpacked))
            (kept / "modules").mkdir(parents=True)
            packed = next(unpacked.glob("boot/vmlinuz-*")).read_bytes()  # the guest would take long to decompress it
            if linux == LINUX:  # newer ones use Zstandard, which is fast
                packed = lzma.LZMADecompressor().decompress(packed[packed.index(XZ_MAGIC) :])
            (kept / "vmlinux").write_bytes(packed)
            files = {file.name.partition(".")[0].replace("-", "_"): file for file in unpacked.rglob("*.ko*")}
            loadable = tuple(name for name in MODULES if name in files)  # the others are built in
            for number, name in enumerate(dict.fromkeys(_with_dependencies(loadable, files))):
                (kept / f"modules/{number:02}-{name}.ko").write_bytes(_module(files[name]))
            kept.rename(folder)
    return folder


def _module(file: Path) -> bytes:
    return lzma.decompress(file.read_bytes()) if file.suffix == ".xz" else file.read_bytes()


def _with_dependencies(names: tuple[str, ...], files: Mapping[str, Path]) -> list[str]:
    ordered = []
    for name in names:
        listed = re.search(rb"\0depends=([^\0]*)", _module(files[name]))[1].decode().replace("-", "_")
        ordered += [*_with_dependencies(tuple(filter(None, listed.split(","))), files), name]
    return ordered


def _initramfs(kernel: Path, folder: Path) -> Path:
    tree, busybox = folder / "initramfs", packages.container_tools() / "bin/busybox"
    shutil.copytree(kernel / "modules", tree / "modules")
    (tree / "bin").mkdir()
    shutil.copy(busybox, tree / "bin")
    shutil.copy(Path(__file__).with_name("virtual_agent.py"), tree / "agent.py")
    shutil.copy(Path(__file__).with_name("virtual_boot.sh"), tree / "init")
    (tree / "init").chmod(0o755)
    names = "".join(f"{path.relative_to(tree)}\n" for path in sorted(tree.rglob("*"))).encode()
    packed = subprocess.run(
        [busybox, "cpio", "-o", "-H", "newc"], input=names, cwd=tree, capture_output=True, check=True
    )
    (archive := folder / "initramfs.cpio").write_bytes(packed.stdout)
    return archive
