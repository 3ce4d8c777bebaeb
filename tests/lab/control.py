"""The ``lab`` command in the shell of ``scripts/lab``. The laptop's user cannot reach the power switches, so the
command sends its arguments over a Unix socket to the process that owns the lab."""

from __future__ import annotations

import contextlib
import json
import socketserver
import threading
from collections.abc import Iterator

from tests.lab import packages
from tests.lab.lab import Lab
from tests.lab.machine import Machine
from tests.lab.spec import Spec
from tests.support.platforms.fake_driver import RTX_4090

SOCKET = "/run/lab.sock"
CLIENT = f"""#!/usr/bin/python3
import json, socket, sys
with socket.socket(socket.AF_UNIX) as connection:
    connection.connect("{SOCKET}")
    connection.sendall(json.dumps(sys.argv[1:]).encode() + b"\\n")
    code, text = json.load(connection.makefile())
print(text, file=sys.stderr if code else sys.stdout)
sys.exit(code)
"""
USAGE = """\
lab off HOST                   Cut the host's power.
lab on HOST                    Boot it again. `p2pctl fleet up` then starts its node.
lab notice HOST                Send SIGTERM to its node, and cut the power when that has exited, or after two minutes.
lab disconnect HOST            Drop all of its packets.
lab reconnect HOST             Pass them again.
lab add HOST                   Boot a new host and add it to config/hosts.yaml.
lab download PACKAGE...        Make packages available to pip and uv on all machines.
lab gpu HOST occupy GPU [MB]   Start a process outside the queue that computes on the GPU with this index.
lab gpu HOST release GPU       Take all processes off the GPU.
lab gpu HOST xid GPU NUMBER    Report an Xid error.
lab gpu HOST ecc GPU           Count an uncorrected ECC error.
lab gpu HOST lose GPU          Let the GPU fall off the bus.
lab gpu HOST upgrade           Upgrade the driver, so that new processes cannot use it.
lab gpu HOST repair            Undo these faults. A node remembers a fatal Xid until it restarts."""
ACTIONS = {
    "off": Machine.cut_power,
    "on": Machine.power_on,
    "notice": Machine.spot_notice,
    "disconnect": Machine.disconnect,
    "reconnect": Machine.reconnect,
}


def execute(lab: Lab, words: list[str]) -> tuple[int, str]:
    """Return the exit code and the output of ``lab WORDS``."""
    match words:
        case [action, name, *_] if action in (*ACTIONS, "gpu") and name not in (*lab.hosts, "--help", "-h"):
            return 1, f"There is no host {name}. The hosts are {', '.join(lab.hosts)}."
        case [action, name] if action in ACTIONS and name in lab.hosts:
            ACTIONS[action](lab[name])
        case ["gpu", name, action, *numbers] if name in lab.hosts and all(map(str.isdecimal, numbers)):
            return _change_gpus(lab[name], action, [int(number) for number in numbers])
        case ["add", name]:
            number = max(host.spec.number for host in lab.hosts.values()) + 1
            lab.read_inventory()
            lab.add_host(Spec(name=name, number=number, gpus=(RTX_4090,)))
            lab.write_inventory()
        case ["download", *names] if names and not any(name.startswith("-") for name in names):
            packages.download(*names, is_pinned=False)
        case _:
            return (0 if words[-1:] in (["--help"], ["-h"]) else 2), USAGE
    return 0, "Done."


def _change_gpus(host: Machine, action: str, numbers: list[int]) -> tuple[int, str]:
    if host.gpus is None or (numbers and numbers[0] >= len(host.spec.gpus)):
        return 1, f"There is no such GPU. {host.name} has {len(host.spec.gpus)}, numbered from 0."
    match action, len(numbers):
        case "occupy", 1 | 2:
            return 0, f"Started process {host.occupy_gpu(*numbers)} on {host.name}."
        case ("release" | "ecc" | "lose", 1) | ("xid", 2) | ("repair", 0):
            getattr(host.gpus, action)(*numbers)
        case "upgrade", 0:
            host.gpus.upgrade_driver()
        case _:
            return 2, USAGE
    return 0, "Done."


@contextlib.contextmanager
def serving(lab: Lab) -> Iterator[None]:
    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            try:
                result = execute(lab, json.loads(self.rfile.readline()))
            except (AssertionError, RuntimeError, OSError) as error:
                result = 1, str(error)
            self.wfile.write(json.dumps(result).encode())

    client = lab.laptop.path("/usr/local/bin/lab")
    client.write_text(CLIENT)
    client.chmod(0o755)
    with socketserver.UnixStreamServer(str(lab.laptop.path(SOCKET)), Handler) as server:
        lab.laptop.path(SOCKET).chmod(0o666)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
