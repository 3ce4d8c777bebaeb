"""The lock that stops two fleet commands from changing this host concurrently."""

from __future__ import annotations

import contextlib
import json
import signal
import sys
import time
from pathlib import Path

from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import SILENCE_SECONDS, JsonObject, OrderError, send
from p2p.system import locks


def hold(host: LocalHost, order: str, name: str, mark: str, fresh: bool) -> JsonObject:
    """Holds the lock until standard input closes or is silent for SILENCE_SECONDS.

    The timeout is needed because sshd can take hours to notice a lost client. `fresh` creates the host's folder.
    """
    mine = {"order": order, "name": name, "mark": mark, "since": time.time()}
    if fresh or host.dir.exists():  # otherwise there is nothing to protect
        (host.dir / "run").mkdir(parents=True, exist_ok=True)
        with contextlib.suppress(locks.CannotLock):  # the node can still run if its data is on another file system
            if (file := locks.take(path := host.dir / "run/order")) is None:
                raise _locked_error(host, path, mark)
            file.truncate(0)
            file.write(json.dumps(mine).encode())
    send({"held": True})
    signal.alarm(SILENCE_SECONDS)
    while sys.stdin.readline():
        signal.alarm(SILENCE_SECONDS)
    return {}


def _locked_error(host: LocalHost, path: Path, mark: str) -> OrderError:
    """Names the lock's holder. The same `mark` means this same command, through another host."""
    holder: JsonObject = {}
    with contextlib.suppress(ValueError):
        holder = json.loads(path.read_bytes())
    if holder.get("mark") == mark:
        return OrderError(
            f"its folder {host.dir} is also used by {holder.get('name')}: they share a disk",
            "give each host its own `dir`, preferably on a local disk",
        )
    seconds = max(time.time() - holder.get("since", time.time()), 0.0)
    return OrderError(
        f"another command is running there: {holder.get('order', 'unknown')}, for {seconds:.0f} s",
        "wait until it has finished, then try again",
    )
