"""A fleet that a release has created with its own ``p2pctl`` is upgraded in place."""

from __future__ import annotations

import pytest

from tests.lab import packages
from tests.lab.lab import Lab
from tests.lab.spec import Spec
from tests.support.platforms.builds import PREVIOUS_RELEASE, TOO_OLD_RELEASE, unpack

SWITCH = "p2pctl fleet down --keep-jobs && p2pctl fleet up"
PROGRAM = """
from coordination.work_queue import get_work_queue
queue = get_work_queue()
print(queue.get_job(queue.add_job(command=["true"]))["command"])
"""


@pytest.mark.campaign("hosts")
def test_previous_release_is_upgraded_node_by_node_and_keeps_its_job_files_and_client(tmp_path):
    source = unpack(PREVIOUS_RELEASE, tmp_path / "source")
    with Lab(preinstalled=True) as lab:
        laptop, wheel = lab.laptop, packages.build_wheel(tmp_path, source)
        laptop.write({wheel.name: wheel.read_bytes(), "work/program.py": PROGRAM, "work/data": "uploaded\n"})
        laptop.run(f"uv venv old && uv pip install --python old {wheel.name}")
        lab.write_inventory()
        laptop.run("old/bin/p2pctl fleet up")
        for host in (hosts := lab.hosts.values()):
            host.run("mkfifo gate")
        script = "echo started; cat ~/gate data > out"
        submit = "old/bin/p2pctl submit --working-dir work --output out --max-attempts 1"
        jobs = {host: laptop.run(f"{submit} --node {host.name} -- sh -c '{script}'").strip() for host in hosts}
        for job in jobs.values():
            lab.wait_for_log(job, "started")
        identify = "readlink p2p-fleet/current; cat p2p-fleet/data/*/node.lock"
        before = {host: set(host.run(identify).split()) for host in jobs}

        lab.install()
        laptop.run("p2pctl fleet upgrade && p2pctl fleet status")
        for host, job in jobs.items():
            assert not before[host] & set(host.run(identify).split()), "it runs another release in another process"
            host.run("echo survived > gate")
            assert lab.wait_for(job, "completed")["attempt"] == 1
        for client, job in zip(("old/bin/p2pctl", "p2pctl"), jobs.values(), strict=False):
            assert laptop.run(f"{client} fetch {job} {job} >&2; cat {job}/out") == "survived\nuploaded\n"
        assert laptop.run("old/bin/python work/program.py") == "['true']\n"
        assert laptop.run("p2pctl submit --wait --working-dir work -- cat data") == "uploaded\n"


@pytest.mark.campaign("hosts")
def test_older_release_is_stopped_for_its_upgrade_and_then_given_its_own_ca(tmp_path):
    source = unpack(TOO_OLD_RELEASE, tmp_path / "source")
    with Lab(preinstalled=True) as lab:
        laptop, wheel, host = lab.laptop, packages.build_wheel(tmp_path, source), next(iter(lab.hosts.values()))
        laptop.write({wheel.name: wheel.read_bytes(), "work/data": "uploaded\n"})
        laptop.run(f"uv venv old && uv pip install --python old {wheel.name}")
        lab.write_inventory()
        inventory = laptop.path("config/hosts.yaml").read_text()
        laptop.write({"config/hosts.yaml": f"tls: false\n{inventory}"})
        laptop.run("old/bin/p2pctl fleet up")
        finished = laptop.run("old/bin/p2pctl submit --working-dir work --output out -- cp data out").strip()
        laptop.run(f"old/bin/p2pctl wait {finished}")  # the lab's own requests use TLS
        token = laptop.path("config/token").read_text()

        lab.install()
        laptop.write({"config/hosts.yaml": inventory})
        refused = laptop.run("p2pctl fleet upgrade 2>&1 && echo upgraded || true")
        assert "is older than" in refused and "p2pctl fleet down" in refused and "upgraded" not in refused
        laptop.run("p2pctl fleet down --drain && p2pctl fleet up")
        assert laptop.run(f"p2pctl fetch {finished} result >&2; cat result/out") == "uploaded\n"

        host.run("mkfifo started gate")
        submit = f"p2pctl submit --node {host.name} --max-attempts 1"
        running = laptop.run(f"cd /; {submit} -- sh -c 'echo > ~/started; cat ~/gate'").strip()
        host.run("cat started")
        laptop.write({"config/hosts.yaml": "tls: true\n" + inventory})
        laptop.run(SWITCH)
        host.run("echo survived > gate")
        assert laptop.run(f"p2pctl wait {running} >&2; p2pctl logs {running}") == "survived\n"
        assert laptop.path("config/token").read_text() == token


@pytest.mark.campaign("hosts")
def test_fleet_in_clear_is_restarted_together_and_can_then_invite_a_machine(tmp_path):
    source = unpack(PREVIOUS_RELEASE, tmp_path / "source")
    with Lab(preinstalled=True) as lab:
        laptop, wheel, host = lab.laptop, packages.build_wheel(tmp_path, source), lab["box-1"]
        laptop.write({wheel.name: wheel.read_bytes()})
        laptop.run(f"uv venv old && uv pip install --python old {wheel.name}")
        lab.write_inventory()
        laptop.write({"config/hosts.yaml": "tls: false\n" + laptop.path("config/hosts.yaml").read_text()})
        laptop.run("old/bin/p2pctl fleet up")
        host.run("mkfifo started gate")
        submit = "old/bin/p2pctl submit --node box-1 --max-attempts 1"
        running = laptop.run(f"cd /; ~/{submit} -- sh -c 'echo > ~/started; cat ~/gate'").strip()
        host.run("cat started")

        lab.install()
        refused = laptop.run("p2pctl fleet upgrade 2>&1 && echo upgraded || true")
        assert "does not use TLS" in refused and "fleet down --keep-jobs" in refused and "upgraded" not in refused
        laptop.run(f"{SWITCH} && p2pctl cluster token rotate --grace 0 --token-file config/token && p2pctl fleet up")
        host.run("echo survived > gate")
        assert laptop.run(f"p2pctl wait {running} >&2; p2pctl logs {running}") == "survived\n"
        assert "--cacert ca.pem" in laptop.run(f"curl -s {host.address}:8770/status")

        for number, kind in ((14, "--trusted"), (15, "--untrusted")):
            invited = lab.add_host(Spec(name=(name := f"gpu-{number}"), number=number))
            invited.run(laptop.run(f"p2pctl fleet invite {name} {kind}"))
            assert laptop.run(f"p2pctl submit --wait --no-cwd --node {name} -- printenv P2P_NODE_ID") == f"{name}\n"
