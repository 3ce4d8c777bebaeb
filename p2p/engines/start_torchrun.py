"""``torchrun`` with the job's grace period and the program's exit code. The Python of the job's user runs this file, so
it imports nothing of this project. Usage: ``start_torchrun.py GRACE_SECONDS ARGUMENTS_OF_TORCHRUN...``

Unmodified, torchrun kills its processes 30 seconds after SIGTERM (only recent releases have a setting for that), and
exits with 1 whatever their exit codes were.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Iterable
from typing import Any

OTHER_NODE_SECONDS = 5.0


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


def main() -> int:
    # The modules beside this file must not hide those of the user's environment.
    here = os.path.dirname(os.path.realpath(__file__))  # noqa: PTH120 - sys.path holds strings
    sys.path[:] = [path for path in sys.path if path != here]
    from torch.distributed import run
    from torch.distributed.elastic.multiprocessing.api import PContext, SignalException
    from torch.distributed.elastic.multiprocessing.errors import ChildFailedError

    _allow_grace(PContext, float(sys.argv[1]))
    try:
        run.run(run.parse_args(sys.argv[2:]))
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
