"""``ray start`` for a cluster that lives as long as a job. It runs in the job's Python and imports nothing from here.

It makes six changes for which Ray has no options:

- It omits the dashboard module that queries cloud metadata addresses and reports to Ray's makers even if usage
  statistics are off. Without ``ray[default]`` that is the only module, so no dashboard starts.
- It omits the client server, which uses the same port for every cluster on a machine.
- It omits the Prometheus endpoints, which listen on all interfaces, in some releases without authentication.
- It uses the given address. Otherwise Ray and its processes look for the one that routes to the internet.
- It allows START_SECONDS for the start. Ray gives up after 15 or 30 s, which is too soon on a busy machine.
- It reserves ports for the agents. Otherwise the raylet waits for them to report theirs, and crashes after 15 s.
"""

from __future__ import annotations

import logging
import os
import socket
import subprocess
import sys
import time
from importlib import import_module
from typing import Any

START_SECONDS = 120
REPORTS = "UsageStatsHead"  # the omitted dashboard module
HTTP_PORT = "--dashboard-agent-listen-port"
AGENT_PORTS = ("--runtime-env-agent-port", HTTP_PORT)
METRICS_PORTS = ("--dashboard-agent-grpc-port", "--metrics-export-port")  # used only by ray[default]
# Ray continues without a server whose port is invalid.
NO_PROMETHEUS = {
    "RAY_enable_metrics_collection": "0",
    "DASHBOARD_METRIC_PORT": "65536",
    "AUTOSCALER_METRIC_PORT": "65536",
}
UNUSED_PORT = -1  # what the agent reports for its ports without ray[default]


def reserve_port() -> socket.socket:
    """The kernel gives the port of this socket to no other process, but a server that names the port can listen."""
    reserved = socket.socket()
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("", 0))
    return reserved


def raylet_with_all_ports(command: list[str], http_port: int) -> list[str]:
    """The raylet's command, changed so that it waits for no port. ``ray start`` does not pass `HTTP_PORT` on to it."""
    flag = "dashboard_agent_listen_port"
    if f"-{flag} ".encode() not in subprocess.run([command[0], "--help"], capture_output=True, check=False).stdout:
        return command  # this release does not wait
    unused = {f"{name}=0": f"{name}={UNUSED_PORT}" for name in ("--metrics-agent-port", "--metrics_export_port")}
    return [*(unused.get(word, word) for word in command), f"--{flag}={http_port}"]


def has_default_extra() -> bool:
    """Whether the packages of ray[default] are installed."""
    try:
        import_module("ray.dashboard.optional_deps")
    except ImportError:
        return False
    return True


def dashboard_modules() -> list[str]:
    """The names of all other modules, or none if there is no dashboard."""
    logging.getLogger("ray.dashboard").setLevel(logging.WARNING)
    try:
        from ray.dashboard.subprocesses.module import SubprocessModule
        from ray.dashboard.utils import DashboardHeadModule, get_all_modules

        kinds = (DashboardHeadModule, SubprocessModule)
        names = {module.__name__ for kind in kinds for module in get_all_modules(kind)}
    except ImportError:
        return []
    return sorted(names - {REPORTS}) if REPORTS in names else []  # otherwise it may have been renamed


def main() -> None:
    del sys.path[0]  # keep our modules away from the user's code
    os.environ |= {"RAY_DASHBOARD_STARTUP_TIMEOUT_S": str(START_SECONDS)}  # Ray reads it when it is imported
    os.environ.pop("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", None)  # with 0, `ray start` would not join a head
    os.environ |= NO_PROMETHEUS | dict(os.environ)  # unless the job asks for them
    from ray._private import node, services
    from ray.scripts import scripts

    is_full = has_default_extra()
    reserved = {option: reserve_port() for option in AGENT_PORTS + (METRICS_PORTS if is_full else ())}
    sys.argv += [f"{option}={held.getsockname()[1]}" for option, held in reserved.items()]
    modules = dashboard_modules() if is_full and "--head" in sys.argv else []
    for part in ("start_ray_client_server", *([] if modules else ["start_api_server"])):
        setattr(node.Node, part, lambda self, *_, **__: None)
    run = services.start_ray_process

    def start_ray_process(command: list[str], *others: Any, **more: Any) -> Any:
        is_dashboard = any(word.endswith("/dashboard/dashboard.py") for word in command)
        only = [f"--modules-to-load={','.join(modules)}"] if is_dashboard else []
        if command[0].endswith("/raylet"):
            command = raylet_with_all_ports(command, reserved[HTTP_PORT].getsockname()[1] if is_full else UNUSED_PORT)
        return run([*command, *only], *others, **more)

    services.start_ray_process = start_ray_process
    os.environ |= {"RAY_agent_register_timeout_ms": str(START_SECONDS * 1000)}
    if "--node-ip-address" in sys.argv:
        address = sys.argv[sys.argv.index("--node-ip-address") + 1]
        services.get_node_ip_address = lambda *_: address
        if address.startswith("127."):
            os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"
    ask = services.get_node

    def get_node(*where: Any) -> Any:
        until = time.monotonic() + START_SECONDS
        while True:
            try:
                return ask(*where)
            except RuntimeError:  # not registered yet
                if time.monotonic() > until:
                    raise
                time.sleep(0.1)

    services.get_node = get_node
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # Ray prints a page of advice
    scripts.main()


if __name__ == "__main__":
    main()
