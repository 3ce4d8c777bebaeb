"""Imitates the kernels of common distributions, with a library for ``LD_PRELOAD`` or ``/etc/ld.so.preload``.

    subprocess.run(command, env={**os.environ, "LD_PRELOAD": str(kernels.UBUNTU_22_04.library(tmp_path))})

The library wraps ``syscall``, ``unshare`` and ``uname`` of the C library. It reports an older version of Landlock and
rejects what that version does not know. The real kernel enforces the rest, so it must be at least as new. Static
programs, programs in a container and ``clone`` see the real kernel.
"""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path

SOURCE = Path(__file__).with_suffix(".c")


@dataclass(frozen=True)
class Kernel:
    name: str
    release: str
    abi: int  # the version of Landlock that it reports
    last_call: int  # the highest number of a system call
    # With kernel.apparmor_restrict_unprivileged_userns, a program without a profile can create a user namespace but has
    # no capability in it: https://gitlab.com/apparmor/apparmor/-/wikis/unprivileged_userns_restriction
    restricts_user_namespaces: bool = False
    rejects_scopes: bool = False  # https://github.com/tukaani-project/xz/issues/199

    def library(self, folder: Path) -> Path:
        """Compiles the library into `folder`, unless it is there."""
        library = folder / f"{self.name}.so"
        if not library.exists():
            names = {
                "RELEASE": f'"{self.release}"',
                "ABI": self.abi,
                "LAST_CALL": self.last_call,
                "RESTRICTS_USER_NAMESPACES": int(self.restricts_user_namespaces),
                "REJECTS_SCOPES": int(self.rejects_scopes),
            }
            definitions = [f"-D{name}={value}" for name, value in names.items()]
            subprocess.run(["gcc", "-shared", "-fPIC", "-Wall", *definitions, "-o", library, SOURCE], check=True)
            library.chmod(0o755)
        return library


UBUNTU_22_04 = Kernel("ubuntu-22.04", "5.15.0-generic", abi=1, last_call=448)
UBUNTU_22_04_HWE = Kernel("ubuntu-22.04-hwe", "6.8.0-generic", abi=4, last_call=461)
UBUNTU_24_04 = Kernel("ubuntu-24.04", "6.8.0-generic", abi=4, last_call=461, restricts_user_namespaces=True)
RHEL_9 = Kernel("rhel-9", "5.14.0-611.el9", abi=6, last_call=461, rejects_scopes=True)
ALL = (UBUNTU_22_04, UBUNTU_22_04_HWE, UBUNTU_24_04, RHEL_9)
