"""Measures the CPU time of a run, and keeps the lab's disk images small."""

from __future__ import annotations

import fcntl
import os
import struct
from contextlib import suppress

import psutil

from tests.lab.lab import Lab

_FITRIM = 0xC0185879


class CpuMeter:
    """The CPU time of this process and its descendants. A process loses what it used after the last `sample`."""

    def __init__(self) -> None:
        self._seconds: dict[psutil.Process, float] = {}
        self._before = 0.0
        self._before = self.sample()

    def sample(self) -> float:
        for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
            with suppress(psutil.Error):
                self._seconds[process] = sum(process.cpu_times()[:2])
        return sum(self._seconds.values()) - self._before


def trim_disks(lab: Lab) -> None:
    """Return the blocks of deleted checkpoints to this machine. Otherwise every image grows to its full size."""
    for host in lab.hosts.values():
        with suppress(OSError, AssertionError):  # the host is off
            root = os.open(host.path("/"), os.O_RDONLY)
            try:
                fcntl.ioctl(root, _FITRIM, struct.pack("QQQ", 0, host.spec.disk_gb << 30, 1 << 20))
            finally:
                os.close(root)
