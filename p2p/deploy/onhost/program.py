"""Reads requests from standard input and runs them in order."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable

from p2p.deploy.onhost import (
    apparmor,
    erasure,
    inspection,
    installation,
    lifecycle,
    node_client,
    order_lock,
    reachability,
)
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import SILENCE_SECONDS, JsonObject, OrderError, send

ORDERS: dict[str, Callable[..., JsonObject]] = {
    order.__name__: order
    for order in (
        apparmor.examine_profile,
        apparmor.install_profile,
        inspection.credentials,
        erasure.erase,
        inspection.look,
        inspection.pulse,
        installation.install,
        installation.switch,
        installation.prune,
        lifecycle.install_service,
        lifecycle.start,
        lifecycle.stop,
        lifecycle.restart,
        lifecycle.disable,
        lifecycle.wait_ready,
        lifecycle.end_runner,
        lifecycle.log,
        node_client.ask,
        order_lock.hold,
        reachability.network,
        reachability.listen,
        reachability.dial,
        reachability.stop_listening,
    )
}


def main() -> int:
    """Returns the last request's exit code. Empty lines are keepalives, and `hold` consumes the remaining input."""
    umask, code = os.umask(0o077), 0
    while line := _next_line():
        if line.strip():
            order = json.loads(line)
            last = order["op"] == "hold"
            code = carry_out(order, umask)
            if last:
                break
    return code


def _next_line() -> str:
    """SIGALRM kills this process after SILENCE_SECONDS without input."""
    signal.alarm(SILENCE_SECONDS)
    line = sys.stdin.readline()
    signal.alarm(0)
    return line


def carry_out(order: JsonObject, umask: int) -> int:
    host = LocalHost(order.pop("host"), umask)
    try:
        result = ORDERS[order.pop("op")](host, **order)
    except OrderError as error:
        send({"failed": error.sentence, "hint": error.hint})
        return 1
    except OSError as error:
        hint = "free some space, then repeat the command" if error.errno == 28 else ""
        where = f"{error.filename}: " if error.filename else ""
        send({"failed": f"{where}{error.strerror or error}", "hint": hint})
        return 1
    send({"done": result})
    return 0
