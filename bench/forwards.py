"""Throughput and round-trip time of a component's forwarded port, in the lab, with TLS.

    python -m bench.forwards

The reference is a direct connection between two hosts. A host behind NAT is reached through its tunnel.
"""

from __future__ import annotations

import json
from typing import Any

from tests.lab.lab import Lab
from tests.lab.outbound_only import HIDDEN, OutboundOnlyHost

PORT = 9_999
# A request is two sizes, followed by as many bytes as the first. The response has as many as the second.
SERVER = f"""
import socket, struct, threading
def serve(connection):
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with connection, connection.makefile("rb") as stream:
        while head := stream.read(8):
            up, down = struct.unpack("II", head)
            stream.read(up)
            connection.sendall(bytes(down))
listener = socket.create_server(("", {PORT}))
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],)).start()
"""
CLIENT = f"""
import json, socket, statistics, struct, sys, time
def ask(up, down, connection=None):
    began = time.perf_counter()
    connection = connection or socket.create_connection((sys.argv[1], {PORT}))
    connection.sendall(struct.pack("II", up, down) + bytes(up))
    assert len(connection.makefile("rb").read(down)) == down
    return time.perf_counter() - began
def median(times, *request):
    return statistics.median(ask(*request) for _ in range(times))
kept, large = socket.create_connection((sys.argv[1], {PORT})), 50_000_000
kept.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
print(json.dumps({{
    "round trip, ms": round(1000 * median(300, 1, 1, kept), 2),
    "first response, ms": round(1000 * median(20, 1, 1), 1),
    "up, MB/s": round(50 / median(5, large, 1, kept)),
    "down, MB/s": round(50 / median(5, 1, large, kept)),
}}))
"""


def component(name: str, node: str, *program: str, **keys: Any) -> dict[str, Any]:
    requires = {"node": node, "cpus": 0}
    return {"command": ["python3", "-c", *program], "component": {"name": name, **keys}, "requires": requires}


def measure(lab: Lab, client: str, server: str, host: str = "127.0.0.1") -> dict[str, float]:
    jobs = [
        component("client", client, CLIENT, host, needs=["server"]),
        component("server", server, SERVER, ports=[PORT], of="#0"),
    ]
    status, body = lab.request(lab.leader(), "POST", "/jobs", {"jobs": jobs})
    assert status == 201, body
    lab.wait_for(body["ids"][0], "completed")
    return dict(json.loads(lab.wait_for_log(body["ids"][0], "}")))


def report(lab: Lab) -> None:
    print("direct:", measure(lab, "box-1", "box-2", lab["box-2"].spec.address), flush=True)
    for client, server in (("box-1", "box-2"), (HIDDEN.name, "box-2"), ("box-1", HIDDEN.name), ("box-3", HIDDEN.name)):
        print(f"{client} to {server}:", measure(lab, client, server), flush=True)


def main() -> None:
    with Lab(preinstalled=True) as lab:
        lab.install()
        with OutboundOnlyHost.start_with(lab).in_use():
            report(lab)


if __name__ == "__main__":
    main()
