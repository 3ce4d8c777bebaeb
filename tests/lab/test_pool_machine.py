"""A pool rents a host that has only Debian's Python and accepts no connections, and releases it when it is idle."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.lab.lab import eventually
from tests.lab.machine import Machine
from tests.lab.spec import Spec
from tests.lab.worker_scope import check_scope

FILES = {
    "up": 'umask 077; mkdir -p ~/rented; printf %s "$P2P_JOIN_COMMAND" > ~/rented/"$1"',
    "down": 'rm -f ~/rented/"$1"',
    "list": "mkdir -p ~/rented; ls ~/rented",
    "rented.yaml": "{cpus: 1, labels: {site: far}}",
}
ADD = "p2pctl nodes pools add rented --provider command --resources rented.yaml --max 1 --idle 1s"


class Rented(NamedTuple):
    """A host that has joined. `request` is the provider's file, which is deleted when the machine is released."""

    host: Machine
    name: str
    job: str
    request: Path

    def credentials(self) -> tuple[str, Path | None]:
        """What the host's owner can read: the node's token, and its certificate if it has one."""
        config = self.host.path(f"p2p-pool/{self.name}/config")
        return (config / "token").read_text().strip(), next(config.glob("node.pem"), None)


def rent(lab, project, submit: Callable[[], str], *, options: str = "", number: int = 17) -> Rented:
    """Adds a pool, and joins a new host for the job that `submit` submits with the label ``site=far``.

    The provider's scripts run on the leader, and their files there stand for the rented machines.
    """
    guest = lab.forget(lab.add_host(Spec(name=f"guest-{number}", number=number, user="ann")))
    guest.block_inbound()
    project.write(FILES)
    project.run(f"{ADD} --up up --down down --list list {options}")
    job = submit().strip()

    def requests():
        return [file for host in lab.hosts.values() for file in host.path("rented").glob("*") if file.stat().st_size]

    (request,) = eventually(requests)
    assert f"{request.name} has joined" in guest.run(request.read_text())
    return Rented(guest, request.name, job, request)


def remove_pool(lab, project) -> None:
    """Returns once its name is free again, which is when the leader has seen that it has no machines."""
    project.run("p2pctl nodes pools remove rented")
    eventually(lambda: not lab.get("/pools")["pools"])


@pytest.mark.campaign("hosts")
def test_rented_host_joins_over_tls_runs_a_job_and_is_released_when_idle(lab, project):
    owner = lab.json("cluster users add renter --role member")["token"]
    script = 'until [ -e go ]; do sleep 0.1; done; echo "$(whoami) $(cat data) ${#KEY}" > result'
    project.write({"work/data": "sent\n", "work/train.sh": script, "owner": owner})

    def p2pctl(words: str, stdin: str = "") -> str:
        return project.run(f"cd work; chmod 600 ../owner; printf '{stdin}' | p2pctl --token-file ../owner {words}")

    p2pctl("jobs secrets set KEY", "twelve-chars")
    submit = "submit --working-dir . --label site=far --secret KEY --output result -- sh train.sh"

    def release_and_submit() -> str:
        p2pctl("jobs secrets release --pool rented")
        return p2pctl(submit)

    rented = rent(lab, project, release_and_submit)
    started = lab.wait_for(rented.job, "running", "failed")
    assert started["state"] == "running", started["error"]
    credential, certificate = rented.credentials()
    assert certificate is None and lab.get("/nodes")["nodes"][rented.name]["untrusted"]
    assert lab.request(lab.leader(), "GET", "/peer/hello", token=credential)[0] == 200
    assert rented.host.run(f"grep -rlF -e {lab.token} -e {owner} ~/p2p-pool ~/.local || true") == ""
    check_scope(lab, project, rented.name, rented.job, credential)

    p2pctl(f"jobs exec {rented.job} -- true")
    p2pctl(f"jobs exec {rented.job} -- touch go || true")  # the job may finish before the command does
    assert lab.wait_for(rented.job, "completed", "failed")["exit_code"] == 0
    eventually(lambda: not rented.request.exists())
    assert lab.request(lab.leader(), "GET", "/peer/hello", token=credential)[0] == 401
    eventually(lambda: not rented.host.path(f"p2p-pool/{rented.name}").exists())
    rented.host.cut_power()
    assert project.run(f"p2pctl fetch {rented.job} ./fetched >&2; cat fetched/result") == "ann sent 12\n"
    remove_pool(lab, project)
    project.run("p2pctl cluster users remove renter")


@pytest.mark.campaign("pools")
def test_trusted_host_gets_the_cluster_token_and_serves_its_jobs(lab, project):
    submit = "p2pctl submit --no-cwd --label site=far -- p2pctl nodes"
    rented = rent(
        lab, project, lambda: project.run(submit), options="--trusted --inventory ~/config/hosts.yaml", number=18
    )
    lab.wait_for(rented.job, "completed")
    eventually(lambda: not rented.request.exists())
    rented.host.cut_power()
    remove_pool(lab, project)
