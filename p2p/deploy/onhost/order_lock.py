"""The lock that stops two fleet commands from changing this host concurrently."""

from __future__ import annotations

import contextlib
import fcntl
import json
import signal
import sys
import time
from typing import IO

from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import SILENCE_SECONDS, JsonObject, OrderError, send


def hold(host: LocalHost, order: str, name: str, mark: str, fresh: bool) -> JsonObject:
    """Holds the lock until standard input closes or is silent for SILENCE_SECONDS.

    The timeout is needed because sshd can take hours to notice a lost client. `fresh` creates the host's folder.
    """
    mine = {"order": order, "name": name, "mark": mark, "since": time.time()}
    if fresh or host.dir.exists():  # otherwise there is nothing to protect
        (host.dir / "run").mkdir(parents=True, exist_ok=True)
        file = (host.dir / "run/order").open("a+")
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise _locked_error(host, file, mark) from None
        except OSError:
            pass  # a file system without locks
        file.truncate(0)
        file.write(json.dumps(mine))
        file.flush()
    send({"held": True})
    signal.alarm(SILENCE_SECONDS)
    while sys.stdin.readline():
        signal.alarm(SILENCE_SECONDS)
    return {}


def _locked_error(host: LocalHost, file: IO[str], mark: str) -> OrderError:
    """Names the lock's holder. The same `mark` means this same command, through another host."""
    file.seek(0)
    holder: JsonObject = {}
    with contextlib.suppress(ValueError):
        holder = json.loads(file.read())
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
