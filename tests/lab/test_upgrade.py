"""A cluster that each release has created with its own ``p2pctl`` is upgraded in place while a job runs."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.lab import packages
from tests.lab.lab import Lab
from tests.lab.machine import Folder
from tests.support.platforms.builds import FIRST_RELEASE, RELEASES, SECOND_RELEASE, unpack
from tests.support.sources.documents import Page

SWITCH = "p2pctl fleet down --keep-jobs && p2pctl fleet up"
PROGRAM = """
from coordination.work_queue import get_work_queue
queue = get_work_queue()
print(queue.get_job(queue.add_job(command=["true"]))["command"])
"""


@pytest.mark.campaign("hosts")
@pytest.mark.parametrize("release", RELEASES[2:])
def test_recent_release_is_upgraded_node_by_node_and_keeps_its_job_files_and_client(tmp_path, release):
    source = unpack(release, tmp_path / "source")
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


@pytest.mark.campaign("churn")
def test_older_releases_are_upgraded_and_switched_to_tls_and_keep_their_jobs_token_and_programs(tmp_path):
    """The first release has one host and the second has two. Both clusters are upgraded concurrently to save time."""
    sources = [unpack(commit, tmp_path / commit) for commit in (FIRST_RELEASE, SECOND_RELEASE)]
    with Lab() as lab, ThreadPoolExecutor() as pool:
        wheels = pool.map(lambda source: packages.build_wheel(source / "dist", source), sources)
        lab.install()
        first, *others = lab.hosts.values()
        list(pool.map(lambda hosts, wheel: upgrade(lab.laptop, hosts, wheel), ([first], others), wheels))


def upgrade(laptop, hosts, wheel):
    host = hosts[-1]
    folder = Folder(laptop, host.name)
    entries = (f"  {other.name}: {{address: {other.address}, user: {other.spec.user}}}\n" for other in hosts)
    inventory = f"hosts:\n{''.join(entries)}"
    leave = "hostname > $P2P_OUTPUT_DIR/host"
    folder.write({wheel.name: wheel.read_bytes(), "config/hosts.yaml": inventory, "work/leave.sh": leave})
    folder.write({"work/program.py": PROGRAM})

    def new(script):
        return folder.run(f"export XDG_CONFIG_HOME=$PWD/.config\n{script}")

    def old(script):
        variables = f"P2P_URL=http://{host.address}:8770 RINGRIFT_CLUSTER_AUTH_TOKEN_FILE=$PWD/config/token"
        return folder.run(f". old/bin/activate; export {variables}\n{script}")

    folder.run(f"uv venv old && uv pip install --python old {wheel.name}")
    old(f"p2pctl fleet up --package {wheel.name}")
    token = folder.path("config/token").read_text()
    host.run("mkfifo started gate")
    submit = f"p2pctl submit --node {host.name} --max-attempts 1"
    running = old(f"cd /; {submit} -- sh -c 'echo > ~/started; cat ~/gate'").strip()
    host.run("cat started")

    output = new("p2pctl fleet up")
    assert "logged in with the cluster token" in output and "set `tls: true`" in output
    new("p2pctl fleet upgrade --accept-pause")
    assert old("python work/program.py") == "['true']\n" and running in old(f"p2pctl job {running}")
    job = new(f"{submit} --working-dir work -- sh leave.sh").strip()
    assert new(f"p2pctl wait {job} >&2; p2pctl fetch {job} out >&2; cat out/host") == f"{host.name}\n"

    assert "set `tls: true` in config/hosts.yaml" in (status := new("p2pctl fleet status")) and SWITCH in status
    doctor = " ".join(new("p2pctl doctor || true").split())
    assert all(words in doctor for words in ("set `tls: true` in config/hosts.yaml", *SWITCH.split(" && "))), doctor
    folder.write({"config/hosts.yaml": Page("docs/operating/tls.md").take("yaml")[0] + inventory})
    output = new(SWITCH)
    assert "created the admin user dev" in output and "warning: the cluster does not use TLS" not in output
    assert "TLS" not in new("p2pctl fleet status") and "not use TLS" not in new("p2pctl doctor || true")
    host.run("echo survived > gate")
    assert new(f"p2pctl wait {running} >&2; p2pctl logs {running}") == "survived\n"
    secure = f"P2P_URL=https://{host.address}:8770 P2P_TLS_CA=config/tls/ca.pem"
    assert "completed" in old(f"{secure} p2pctl job {running}") and folder.path("config/token").read_text() == token
