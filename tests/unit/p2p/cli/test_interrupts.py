"""Ctrl-C during a callback whose exceptions Python ignores."""

from __future__ import annotations

import subprocess
import sys

from tests.support.patience import HUNG

PROGRAM = """
import signal, threading, weakref
from p2p.cli import interrupts

class Thing:
    pass

thing = Thing()
seen = weakref.ref(thing, lambda _: signal.raise_signal(signal.SIGINT))
try:
    with interrupts.repeated():
        del thing
        threading.Event().wait()
except KeyboardInterrupt:
    print("ended")
"""


def test_an_interrupt_in_a_weak_references_callback_is_not_lost() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=HUNG)
    assert (done.stdout, done.stderr) == ("ended\n", "")


def test_other_unraisable_errors_are_still_printed() -> None:
    program = PROGRAM.replace("signal.raise_signal(signal.SIGINT)", "1 / 0").replace("threading.Event().wait()", "")
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=HUNG)
    assert "ZeroDivisionError" in done.stderr
