"""The lab's machines are isolated and fail like real ones. Otherwise the other lab tests would prove little."""

from __future__ import annotations

import subprocess

from tests.lab import packages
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


def test_the_cluster_requires_its_token(lab):
    curl = "curl -s --cacert config/tls/ca.pem"
    status = f"{curl} -o /dev/null -w '%{{http_code}}' -X POST -d '{{}}' https://{lab['box-2'].address}:8770/jobs"
    assert lab.laptop.run(f"{status} -H 'Content-Type: application/json'") == "401"


def test_one_node_runs_on_a_python_without_pidfd_open(lab):
    has_it = "p2p-fleet/current/bin/python -c 'import os; print(hasattr(os, \"pidfd_open\"))'"
    assert [lab[name].run(has_it) for name in ("box-1", "box-3")] == ["True\n", "False\n"]


def test_scripts_lab_runs_a_command_on_the_laptop_and_leaves_nothing_behind(tmp_path):
    script = """
    lab add box-4 && grep -q box-4 config/hosts.yaml
    ssh box-4 'echo flushed > kept && sync && echo unflushed > lost; cat /proc/sys/kernel/random/boot_id' > boot
    lab off box-4 && lab on box-4
    ssh box-4 'cat kept; [ -s lost ] || echo lost; grep -qv '$(cat boot)' /proc/sys/kernel/random/boot_id && echo new'
    lab disconnect box-4 && { ssh -o ConnectTimeout=1 box-4 true || echo unreachable; }
    lab reconnect box-4 && ssh box-4 hostname
    exit 7
    """
    variables = (f"TMPDIR={tmp_path}", f"XDG_CACHE_HOME={packages.CACHE.parent}")
    command = ["env", *variables, ROOT / "scripts/lab", "--no-up", "bash", "-ec", script]
    done = subprocess.run(command, capture_output=True, text=True)
    shown = [line for line in done.stdout.splitlines() if line != "Done."]
    assert (done.returncode, shown) == (7, ["flushed", "lost", "new", "unreachable", "box-4"]), done.stderr
    assert not list(tmp_path.glob("p2p-lab-*"))
