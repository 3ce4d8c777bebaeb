"""A real systemd as process 1 in its own namespaces. Needs root and cgroup v2.

Its units, /run and cgroup tree are private, while files and the network are shared with this machine. It is removed
after the test and does not affect the machine's own systemd. It knows only a few empty targets, so it starts none of
this machine's services.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
from pathlib import Path
from typing import Self

import psutil
import pytest

from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs

TARGETS = (
    "default multi-user basic sysinit shutdown network network-online local-fs swap sockets timers paths slices "
    "final umount"
)
BOOT = """
set -e
mount --make-rprivate /
mount -t tmpfs none /run
mkdir -p /run/sshd /run/lock
mount -t tmpfs none /etc/systemd/system
umount -R /sys/fs/cgroup
mount -t cgroup2 none /sys/fs/cgroup
exec env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin container=unshare \
    SYSTEMD_UNIT_PATH=/etc/systemd/system:{units} SYSTEMD_GENERATOR_PATH=/nowhere SYSTEMD_LOG_TARGET=console \
    {program} --system --default-standard-output=null
"""


class Systemd:
    """A private systemd instance. Skips the test if one cannot be started."""

    def __init__(self, folder: Path) -> None:
        if os.geteuid() != 0:
            pytest.skip("a systemd of its own needs root")
        self._programs = [needs("unshare"), needs("nsenter"), needs("systemctl")]
        program = next((p for p in ("/lib/systemd/systemd", "/usr/lib/systemd/systemd") if Path(p).exists()), None)
        root = next((p for p in ("/sys/fs/cgroup/unified", "/sys/fs/cgroup") if Path(p, "cgroup.procs").exists()), None)
        if program is None or root is None:
            pytest.skip("there is no systemd, or no cgroup v2")
        self._root, self._group = Path(root), Path(root, f"p2p-test-{os.getpid()}")
        self._lent: str | None = None
        self._log = folder / "systemd.log"
        units = folder / "units"
        units.mkdir()
        for name in TARGETS.split():
            (units / f"{name}.target").write_text("[Unit]\nDescription=nothing\nDefaultDependencies=no\n")
        self._boot = folder / "boot.sh"
        self._boot.write_text(BOOT.format(units=units, program=program))
        self._outside: subprocess.Popen[bytes] | None = None
        self.pid = 0

    def __enter__(self) -> Self:
        try:
            self._lend()
            self._group.mkdir()
        except OSError as error:
            pytest.skip(f"no control group can be made here: {error}")
        flags = ["--pid", "--mount", "--cgroup", "--uts", "--ipc", "--fork", "--kill-child", "--mount-proc"]
        # The shell joins the cgroup before the namespace is created, so that the cgroup becomes its root.
        script = f"echo $$ > {self._group}/cgroup.procs && exec {self._programs[0]} {' '.join(flags)} sh {self._boot}"
        with self._log.open("ab") as log:
            self._outside = subprocess.Popen(["sh", "-c", script], stdout=log, stderr=log, stdin=subprocess.DEVNULL)
        try:
            wait_until(self._is_up)
            # A cgroup that delegates controllers cannot hold processes, so move the outer process out.
            (self._root / "cgroup.procs").write_text(str(self._outside.pid))
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        assert self._outside is not None
        with contextlib.suppress(psutil.Error):
            psutil.Process(self.pid).kill()  # the kernel kills the rest of its namespace
        self._outside.kill()
        self._outside.wait(HUNG)
        for folder in sorted(self._group.rglob("*/"), reverse=True):
            wait_until(lambda folder=folder: self._gone(folder))
        wait_until(lambda: self._gone(self._group))
        if self._lent is not None:
            (self._root / "cgroup.subtree_control").write_text(f"-{self._lent}")

    def _lend(self) -> None:
        """If no cgroup v2 controller is in use, enable one for the duration of the test."""
        control = self._root / "cgroup.subtree_control"
        free = (self._root / "cgroup.controllers").read_text().split()
        if free and not control.read_text().split():
            control.write_text(f"+{free[0]}")
            self._lent = free[0]

    @staticmethod
    def _gone(folder: Path) -> bool:
        with contextlib.suppress(OSError):
            folder.rmdir()
        return not folder.exists()

    def _is_up(self) -> bool:
        assert self._outside is not None
        if self._outside.poll() is not None:
            pytest.skip(f"no systemd can be started here: {self._log.read_text()[-300:]}")
        children = psutil.Process(self._outside.pid).children()
        self.pid = children[0].pid if children else 0
        return bool(self.pid) and self("systemctl", "is-system-running") in ("running", "degraded")

    def command(self, *words: str) -> list[str]:
        """The command that runs `words` inside the namespaces."""
        return [self._programs[1], "-t", str(self.pid), "-p", "-m", "-C", "-u", "-i", "--", *words]

    def __call__(self, *words: str) -> str:
        done = subprocess.run(self.command(*words), capture_output=True, text=True)
        return (done.stdout + done.stderr).strip()
