"""Runs a submitit call in a job. This module is pickled by value, so it imports nothing from this project.

On SIGTERM (preemption, a drain or the time limit), the function's ``checkpoint`` method is called, if it has one. The
next attempt runs the submission that this method returned.
"""

from __future__ import annotations

import os
import pickle
import signal
import sys
from pathlib import Path
from typing import Any

FILE = "submitit.pickle"


def run(function: Any, one_output: bool, /, *arguments: Any, **named: Any) -> Any:
    """With `one_output`, stderr is redirected to stdout."""
    if one_output:
        os.dup2(1, 2)
    saved = Path(os.environ["P2P_CHECKPOINT_DIR"], FILE)
    if saved.exists():
        delayed = pickle.loads(saved.read_bytes())  # noqa: S301 - written by the previous attempt
        function, arguments, named = delayed.function, delayed.args, delayed.kwargs
    checkpoint = getattr(function, "__submitit_checkpoint__", None) or getattr(function, "checkpoint", None)

    def save(number: int, _: Any) -> None:
        import cloudpickle

        assert checkpoint is not None
        delayed = checkpoint(*arguments, **named)
        if delayed is not None:
            draft = saved.with_name(f"{FILE}.new")
            draft.write_bytes(cloudpickle.dumps(delayed))
            draft.rename(saved)
        sys.stdout.flush()
        os._exit(128 + number)

    if checkpoint is not None:
        signal.signal(signal.SIGTERM, save)
    return function(*arguments, **named)
