"""A pool rents a host that has only Debian's Python and accepts no connections, and releases it when it is idle."""

from __future__ import annotations

from tests.lab.lab import eventually
from tests.lab.spec import Spec

FILES = {
    "up": 'umask 077; mkdir -p ~/rented; printf %s "$P2P_JOIN_COMMAND" > ~/rented/"$1"',
    "down": 'rm -f ~/rented/"$1"',
    "list": "mkdir -p ~/rented; ls ~/rented",
    "rented.yaml": "{cpus: 1, labels: {site: far}}",
}
ADD = "p2pctl pools add rented --provider command --resources rented.yaml --max 1 --idle 1s"


def test_rented_host_joins_over_tls_runs_a_job_and_is_released_when_idle(lab, project):
    """The provider's scripts run on the leader, and their files there stand for the rented machines."""
    guest = lab.forget(lab.add_host(Spec(name="guest", number=17, user="ann")))
    guest.block_inbound()
    project.write(FILES)
    project.run(f"{ADD} --up up --down down --list list --inventory ~/config/hosts.yaml")
    submit = "p2pctl submit --no-cwd --label site=far --output result"
    job = project.run(f"{submit} -- sh -ec 'whoami > result; p2pctl nodes'").strip()

    def requests():
        return [file for host in lab.hosts.values() for file in host.path("rented").glob("*") if file.stat().st_size]

    (request,) = eventually(requests)
    assert f"{request.name} has joined" in guest.run(request.read_text())
    lab.wait_for(job, "completed")
    eventually(lambda: not request.exists())
    guest.cut_power()
    assert project.run(f"p2pctl fetch {job} ./fetched >&2; cat fetched/result") == "ann\n"
    project.run("p2pctl pools remove rented")
