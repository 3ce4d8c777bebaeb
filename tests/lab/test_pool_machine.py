"""A pool rents a host that has only Debian's Python and accepts no connections. The host is then cut off."""

from __future__ import annotations

import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.spec import Spec

FILES = {
    "up": 'umask 077; mkdir -p ~/rented; printf %s "$P2P_JOIN_COMMAND" > ~/rented/"$1"',
    "down": 'rm -f ~/rented/"$1"',
    "list": "mkdir -p ~/rented; ls ~/rented",
    "rented.yaml": "{cpus: 1, labels: {site: far}}",
}
ADD = (
    "p2pctl pools add rented --provider command --resources rented.yaml --max 1 --up up --down down --list list"
    " --node-option settings.cluster.lost_seconds=15 --node-option 'on_lost=touch ~/powered-off'"
)


@pytest.mark.campaign("workloads")
def test_rented_host_joins_an_installed_fleet_over_tls_and_stops_itself_when_it_is_cut_off():
    with Lab([Spec(name="box-1", number=11)]) as lab:
        lab.install()
        lab.up()
        guest = lab.add_host(Spec(name="guest", number=17, user="ann"))
        guest.block_inbound()
        lab.laptop.write(FILES)
        lab.laptop.run(ADD)
        submit = "p2pctl submit --no-cwd --label site=far"
        job = lab.laptop.run(f"{submit} --output result -- sh -c 'whoami > result; p2pctl nodes'").strip()

        (request,) = eventually(lambda: list(lab["box-1"].path("rented").glob("*")))
        assert f"{request.name} has joined" in guest.run(request.read_text())
        assert lab.wait_for(job, "completed", "failed")["state"] == "completed"
        lab.laptop.run(f"p2pctl fetch {job} ./fetched")
        assert lab.laptop.run("cat fetched/result") == "ann\n"

        lab.wait_for(lab.laptop.run(f"{submit} -- sleep 3600").strip(), "running")
        guest.disconnect()
        eventually(guest.path("powered-off").exists)
        assert [path.name for path in guest.path("p2p-pool").iterdir()] == [f"{request.name}.log"]
        assert not guest.attempt("grep -als 'sleep.360[0]\\|p2p-release[s]' /proc/[0-9]*/cmdline").stdout
