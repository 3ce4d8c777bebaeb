"""`tests.support.platforms.kernels` rejects what the real kernels reject. Otherwise the lab would prove little."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from p2p.runner.confinement import landlock
from tests.support.platforms import kernels
from tests.support.platforms.programs import lack, needs

# Prints the version, and the results of rulesets with the rights of versions 2 and 5, and with a scope.
ASK = """
import ctypes, errno, struct
call = ctypes.CDLL(None, use_errno=True).syscall
print(call(444, None, ctypes.c_long(0), 1))
for files, scopes in ((1 << 13, 0), (1 << 15, 0), (1, 2)):
    result = call(444, struct.pack("QQQ", files, 0, scopes), ctypes.c_long(24), 0)
    print(errno.errorcode[ctypes.get_errno()] if result < 0 else "ok")
"""
EXPECTED = {
    kernels.UBUNTU_22_04: "1 EINVAL EINVAL E2BIG",
    kernels.UBUNTU_22_04_HWE: "4 ok EINVAL E2BIG",
    kernels.UBUNTU_24_04: "4 ok EINVAL E2BIG",
    kernels.RHEL_9: "6 ok ok EINVAL",
}


def run(kernel, folder, *command):
    needs("gcc")
    variables = {**os.environ, "LD_PRELOAD": str(kernel.library(folder))}
    return subprocess.run(command, env=variables, capture_output=True, text=True)


@pytest.mark.parametrize("kernel", kernels.ALL, ids=lambda kernel: kernel.name)
def test_landlock_rejects_what_its_version_does_not_know(kernel, tmp_path):
    try:
        version = landlock.version()
    except OSError:
        version = 0
    if version < kernel.abi:
        pytest.skip("this machine's Landlock is older")
    assert run(kernel, tmp_path, sys.executable, "-I", "-c", ASK).stdout.split() == EXPECTED[kernel].split()


def test_ubuntu_24_04_creates_a_user_namespace_without_capabilities(tmp_path):
    unshare = [needs("unshare"), "--user"]
    if not os.geteuid():
        unshare = [needs("setpriv"), "--bounding-set=-sys_admin", *unshare]
    mapped = [*unshare, "--map-current-user", "--mount", "true"]
    if run(kernels.UBUNTU_22_04_HWE, tmp_path, *mapped).returncode:
        lack("this machine allows no user namespaces")
    assert run(kernels.UBUNTU_24_04, tmp_path, *unshare, "true").returncode == 0
    assert run(kernels.UBUNTU_24_04, tmp_path, *mapped).returncode == 1
