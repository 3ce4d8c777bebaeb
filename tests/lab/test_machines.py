"""The lab's machines are isolated like real ones. Otherwise the other lab tests would prove little."""

from __future__ import annotations

from tests.support.nodes import ROOT

NAMESPACES = "readlink /proc/self/ns/{net,mnt,pid,uts}"


def test_machines_share_no_namespace_user_or_disk(lab):
    machines = [lab.laptop, *lab.hosts.values()]
    for machine in machines:
        machine.run(f"touch /tmp/mark-{machine.name} /dev/shm/mark-{machine.name}")
    for machine in machines:
        assert machine.run("ls /tmp /dev/shm | grep mark- | sort -u") == f"mark-{machine.name}\n"
        assert machine.run("ls /home") == f"{machine.spec.user}\n"
        assert machine.run("hostname; hostname -i").split() == [machine.name, "127.0.1.1"]
        machine.run(f"[ ! -e {ROOT}/pyproject.toml ] && [ $(id -u) != 0 ]")
    identities = [word for machine in machines for word in machine.run(f"id -u; {NAMESPACES}").split()]
    assert len(set(identities)) == len(identities)


def test_one_node_runs_on_a_python_without_pidfd_open(lab):
    has_it = "p2p-fleet/current/bin/python -c 'import os; print(hasattr(os, \"pidfd_open\"))'"
    assert [lab[name].run(has_it) for name in ("box-1", "box-3")] == ["True\n", "False\n"]


def test_hosts_have_the_kernels_that_they_imitate(lab):
    ask = "uname -r; python3 -c 'import ctypes; print(ctypes.CDLL(None).syscall(444, None, ctypes.c_long(0), 1))'"
    for host in (lab["box-1"], lab["box-2"]):
        assert host.run(ask).split() == [host.spec.kernel.release, str(host.spec.kernel.abi)]
    assert [host.attempt("unshare -rm true").returncode for host in lab.hosts.values()] == [0, 1, 0]
    lab["box-2"].run("podman unshare unshare -m true")
