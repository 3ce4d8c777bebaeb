"""ssh from the laptop to jobs on a host that accepts no connections at all."""

from __future__ import annotations

import pytest

from tests.lab.lab import eventually
from tests.lab.users import as_member
from tests.support.platforms.programs import needs

pytestmark = as_member
NOT_ACTIVATED = "PATH=/usr/bin:/bin"  # as in an editor that starts ssh


@pytest.fixture(scope="module", autouse=True)
def _ssh_config(shared_lab):
    shared_lab.member.run("p2pctl jobs ssh-config >> .ssh/config")


@pytest.fixture
def start(lab, project, hidden):
    """A function that submits a job, and returns its id once it runs."""
    jobs = []

    def start(options):
        jobs.append(project.run(f"p2pctl submit --working-dir . {options}").strip())
        return lab.wait_for(jobs[-1], "running")["id"]

    project.write({"index.html": "served by the job\n"})
    yield start
    project.attempt(f"p2pctl cancel {' '.join(jobs)}")


def test_rsync_and_a_forwarded_port_reach_a_host_without_inbound_connections(lab, user, start):
    needs("rsync")
    assert "timed out" in user.attempt("ssh -o ConnectTimeout=1 hidden true").stderr
    job = start("--node hidden -- python3 -u -m http.server --bind 127.0.0.1 8000")
    lab.wait_for_log(job, "Serving HTTP")
    host = f"{job}.p2p"
    said = user.attempt(f"{NOT_ACTIVATED}; ssh {host} 'hostname; cat index.html'")
    assert (said.stdout, said.stderr) == ("hidden\nserved by the job\n", "")

    digests = user.run(
        f"head -c 30000000 /dev/urandom > big; rsync big {host}:; rsync {host}:big back\n"
        f"sha256sum big back; ssh {host} sha256sum big"
    ).split()[::2]
    assert len(digests) == 3 and len(set(digests)) == 1

    user.run(f"ssh -f -N -o ExitOnForwardFailure=yes -L 9000:127.0.0.1:8000 -D 9001 {host}")
    assert eventually(lambda: user.attempt("curl -fsS 127.0.0.1:9000").stdout) == "served by the job\n"
    assert user.run("curl -fsS --socks5 127.0.0.1:9001 127.0.0.1:8000") == "served by the job\n"
    user.run(f"p2pctl cancel {job}")
    eventually(lambda: user.attempt("curl -fsS 127.0.0.1:9000").returncode == 7)  # ssh has exited


@pytest.mark.campaign("hosts")
def test_host_name_selects_the_rank_of_a_gang(lab, user, start):
    job = start("--nodes 2 --not-node box-2 --not-node box-3 --routes ignore -- sh -c 'echo started; sleep 100000'")
    for rank in (0, 1):
        lab.wait_for_log(job, "started", rank=rank)
    found = [user.run(f"ssh {job}.rank{rank}.p2p 'echo $RANK; hostname'") for rank in (0, 1)]
    ranks, hosts = zip(*map(str.split, found), strict=True)
    assert (ranks, sorted(hosts)) == (("0", "1"), ["box-1", "hidden"])
