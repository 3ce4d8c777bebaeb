"""Sites behind real NAT: each is a LAN of network namespaces, whose router masquerades them towards a public hub.

All sites use the same private addresses. Needs root, iproute2 and nftables.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from coordination.http import token_authority
from tests.cluster import netns
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until

LAN = "192.168.77"
MASQUERADE = 'table ip nat {\nchain out { type nat hook postrouting priority 100; oifname != "lan" masquerade; }\n}'


def why_not() -> str:
    return netns.why_not() or ("" if shutil.which("nft") else "NAT needs nftables")


@contextlib.contextmanager
def behind_nat(folder: Path, sites: Mapping[str, Sequence[str]]) -> Iterator[NodeProcess]:
    """Starts the workers of each site, which listen on loopback only, and yields the hub. It runs no jobs."""
    with contextlib.ExitStack() as stack:
        net = netns.Net(["hub", *sites])
        stack.callback(net.close)
        prefixes = {}
        for site, workers in sites.items():
            _make_router(net.namespaces[site])
            for number, worker in enumerate(workers):
                namespace = f"p2p-{os.getpid()}-{worker}"
                _run("ip", "netns", "add", namespace)
                stack.callback(_run, "ip", "netns", "del", namespace)
                _plug(namespace, net.namespaces[site], 11 + number)
                prefixes[worker] = ["ip", "netns", "exec", namespace]
        token, resources = folder / "token", folder / "resources.yaml"
        token.write_text(netns.TOKEN)
        token.chmod(0o600)
        resources.write_text("cpus: 1")
        cluster = ClusterProcesses(folder, 0, flags=["--no-populate", "--auth-token-file", str(token)])
        stack.callback(cluster.destroy)
        cluster.token = netns.TOKEN
        hub = cluster.make("hub", "--no-worker", host=net.addresses["hub"], prefix=net.prefix("hub"))
        hub.tls = token_authority.of(netns.TOKEN).client_context()
        hub.flags += ["--advertise", hub.address]
        flags = ["--advertise", "none", "--host", "127.0.0.1", "--peers", hub.address, "--resources", str(resources)]
        hub.start()
        for worker, prefix in prefixes.items():
            cluster.make(worker, *flags, prefix=prefix).start(wait=False)
        too_large = hub.submit(command=["true"], requires={"cpus": 2})
        wait_until(lambda: f"none of {len(prefixes)} nodes" in hub.job(too_large)["why_pending"])
        yield hub


def _make_router(namespace: str) -> None:
    _ip(namespace, "link add lan up type bridge", f"address add {LAN}.1/24 dev lan")
    _run("ip", "netns", "exec", namespace, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
    _run("ip", "netns", "exec", namespace, "nft", "-f", "-", text=MASQUERADE)


def _plug(namespace: str, router: str, number: int) -> None:
    _ip(router, f"link add port{number} master lan up type veth peer name eth0 netns {namespace}")
    _ip(
        namespace,
        "link set lo up",
        "link add docker0 up type bridge",  # it has the same address on every host, and leads to none
        "address add 172.17.0.1/16 dev docker0",
        f"address add {LAN}.{number}/24 dev eth0",
        "link set eth0 up",
        f"route add default via {LAN}.1",
    )


def _ip(namespace: str, *commands: str) -> None:
    _run("ip", "-n", namespace, "-batch", "-", text="\n".join(commands))


def _run(*command: str, text: str = "") -> None:
    done = subprocess.run(command, input=f"{text}\n", capture_output=True, text=True)
    assert done.returncode == 0, f"{command}: {done.stderr}"
