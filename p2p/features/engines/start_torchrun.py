"""``torchrun`` with the job's grace period and the program's exit code. The Python of the job's user runs this file, so
it imports nothing of this project. Usage: ``start_torchrun.py GRACE_SECONDS ARGUMENTS_OF_TORCHRUN...``

Unmodified, torchrun kills its processes 30 seconds after SIGTERM (only recent releases have a setting for that), and
exits with 1 whatever their exit codes were. Its store listens on all interfaces, even if the job has only one node.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import time
import uuid
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

OTHER_NODE_SECONDS = 5.0
LOOPBACK = "127.0.0.1"
OPEN_STORE = (
    "p2p-engine: warning: this release of PyTorch cannot restrict torchrun's store to loopback, so it accepts "
    "connections from other machines without authentication"
)


def exit_code(codes: Iterable[int]) -> int:
    """Choose the exit code that best explains the failure. Negative codes are signals, as in `subprocess`.

    When one process fails, the others either crash on the lost connection (1) or are terminated by torchrun."""
    consequences = {1: 1, -signal.SIGKILL: 2, -signal.SIGTERM: 3}
    code = min(codes, key=lambda code: consequences.get(code, 0))
    return code if code > 0 else 128 - code


def _allow_grace(context: Any, seconds: float) -> None:
    """Make torchrun wait this long for the processes that it terminates."""
    close = context.close

    def close_after_grace(self: Any, death_sig: Any = None, timeout: Any = None) -> None:
        # The runner repeats SIGTERM during a long grace period, which would interrupt the wait.
        handler = signal.signal(signal.SIGTERM, signal.SIG_IGN)
        try:
            close(self, death_sig=death_sig, timeout=seconds)
        finally:
            signal.signal(signal.SIGTERM, handler)

    context.close = close_after_grace


def loopback_store(options: Any, store_type: Any) -> Any:
    """If all processes run on this machine, start the store on loopback and change torchrun's `options` to use it.

    torchrun has no option for the store's address. Its static rendezvous shares a multi-tenant store that already
    exists for the port, for as long as the caller keeps the returned object."""
    if not options.standalone and (options.master_addr != LOOPBACK or options.node_rank != 0):
        return None
    with socket.create_server((LOOPBACK, 0 if options.standalone else options.master_port)) as listener:
        port = listener.getsockname()[1]
        store = _store_on(listener, store_type)
        if store is None:
            print(OPEN_STORE, file=sys.stderr, flush=True)
            return None
        listener.detach()  # the store closes it
    if options.standalone:
        options.standalone, options.rdzv_id = False, str(uuid.uuid4())
        options.master_addr, options.master_port = LOOPBACK, port
    return store


def _store_on(listener: socket.socket, store_type: Any) -> Any:
    """None if this release cannot use an existing socket. In some releases only the backend without libuv can."""
    shared = {"is_master": True, "wait_for_workers": False, "multi_tenant": True}
    for backend in ({}, {"use_libuv": False}):
        with suppress(TypeError, RuntimeError), _without_stderr():  # PyTorch also logs the error that it raises
            return store_type(*listener.getsockname(), master_listen_fd=listener.fileno(), **shared, **backend)
    return None


@contextmanager
def _without_stderr() -> Iterator[None]:
    stderr, null = os.dup(2), os.open(os.devnull, os.O_WRONLY)
    os.dup2(null, 2)
    try:
        yield
    finally:
        os.dup2(stderr, 2)
        os.close(stderr)
        os.close(null)


def main() -> int:
    # The modules beside this file must not hide those of the user's environment.
    here = os.path.dirname(os.path.realpath(__file__))  # noqa: PTH120 - sys.path holds strings
    sys.path[:] = [path for path in sys.path if path != here]
    from torch.distributed import TCPStore, run
    from torch.distributed.elastic.multiprocessing.api import PContext, SignalException
    from torch.distributed.elastic.multiprocessing.errors import ChildFailedError

    _allow_grace(PContext, float(sys.argv[1]))
    options = run.parse_args(sys.argv[2:])
    _store = loopback_store(options, TCPStore)
    try:
        run.run(options)
    except SignalException as stopped:
        return 128 + int(stopped.sigval)
    except ChildFailedError as failed:
        code = exit_code(failure.exitcode for failure in failed.failures.values())
        if code == 1 and int(os.environ.get("WORLD_SIZE", "1")) > 1:
            # The cause may be a process on another node, and the job gets the exit code of the first node that fails.
            signal.signal(signal.SIGTERM, lambda *_: sys.exit(code))
            time.sleep(OTHER_NODE_SECONDS)
        return code
    return 0


if __name__ == "__main__":
    sys.exit(main())
