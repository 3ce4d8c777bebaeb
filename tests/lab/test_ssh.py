"""ssh from a laptop that reaches one node, to jobs on a host that accepts no connections at all."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.spec import HOSTS, Spec
from tests.support.programs import needs

pytestmark = pytest.mark.campaign("workloads")
HIDDEN = Spec(name="hidden", number=21)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    needs("rsync")
    with Lab(HOSTS[:1]) as lab:
        lab.add_host(HIDDEN, advertise="none")
        lab.install()
        lab.up()
        lab["hidden"].block_inbound()
        lab.laptop.run("p2pctl ssh-config >> .ssh/config")
        lab.laptop.write({"work/index.html": "served by the job\n", ".profile": ""})  # no activated environment
        yield lab


def start(lab: Lab, options: str) -> str:
    job = lab.laptop.run(f"cd work; ~/venv/bin/p2pctl submit --working-dir . {options}").strip()
    eventually(lambda: lab.laptop.attempt(f"ssh {job}.p2p true").returncode == 0)
    return job


def test_rsync_and_a_forwarded_port_reach_a_host_without_inbound_connections(lab):
    assert "timed out" in lab.laptop.attempt("ssh -o ConnectTimeout=1 hidden true").stderr
    job = start(lab, "--node hidden -- python3 -m http.server --bind 127.0.0.1 8000")
    host = f"{job}.p2p"
    said = lab.laptop.attempt(f"ssh {host} 'hostname; cat index.html'")
    assert (said.stdout, said.stderr) == ("hidden\nserved by the job\n", "")

    digests = lab.laptop.run(
        f"head -c 100000000 /dev/urandom > big; rsync big {host}:; rsync {host}:big back\n"
        f"sha256sum big back; ssh {host} sha256sum big"
    ).split()[::2]
    assert len(digests) == 3 and len(set(digests)) == 1

    lab.laptop.run(f"ssh -f -N -o ExitOnForwardFailure=yes -L 9000:127.0.0.1:8000 -D 9001 {host}")
    assert eventually(lambda: lab.laptop.attempt("curl -fsS 127.0.0.1:9000").stdout) == "served by the job\n"
    assert lab.laptop.run("curl -fsS --socks5 127.0.0.1:9001 127.0.0.1:8000") == "served by the job\n"
    lab.laptop.run(f"venv/bin/p2pctl cancel {job}")
    eventually(lambda: lab.laptop.attempt("curl -fsS 127.0.0.1:9000").returncode == 7)  # ssh has exited


def test_host_name_selects_the_rank_of_a_gang(lab):
    job = start(lab, "--nodes 2 -- sleep 100000")
    found = [
        eventually(lambda rank=rank: lab.laptop.attempt(f"ssh {job}.rank{rank}.p2p 'echo $RANK; hostname'").stdout)
        for rank in (0, 1)
    ]
    ranks, hosts = zip(*map(str.split, found), strict=True)
    assert (ranks, sorted(hosts)) == (("0", "1"), ["box-1", "hidden"])
