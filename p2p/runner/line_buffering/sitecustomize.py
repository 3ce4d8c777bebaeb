"""Turns on line buffering for standard streams that are files or log pipes. Other pipes stay as they are.

The user's Python imports this file at startup, so it must run on any version, even 2.7, and import almost nothing.
"""

import os
import stat
import sys

FOLDER = os.path.dirname(os.path.abspath(__file__))
FOR_EMPTY_PATH = FOLDER + "/"  # the entry of a job that has no PYTHONPATH of its own
LOG_PIPE_MODE = 0o622  # other pipes have 0o600
_IOLBF = 1  # <stdio.h>


def buffer_by_line(name):
    # type: (str) -> None
    stream = getattr(sys, name)
    mode = os.fstat(stream.fileno()).st_mode
    if not (stat.S_ISREG(mode) or mode == stat.S_IFIFO | LOG_PIPE_MODE):
        return
    if hasattr(stream, "reconfigure"):
        stream.reconfigure(line_buffering=True)
    elif hasattr(stream, "buffer"):  # before Python 3.7
        stream.__init__(stream.buffer, stream.encoding, stream.errors, "\n", True)
    elif name == "stdout":  # Python 2 uses the streams of the C library
        import ctypes

        libc = ctypes.CDLL(None)
        libc.setvbuf(ctypes.c_void_p.in_dll(libc, name), None, _IOLBF, 0)


def keep_empty_entry():
    # type: () -> None
    """``PYTHONPATH=$PYTHONPATH:lib`` also adds the working directory if the variable was empty. Scripts rely on that.
    The directory comes last here, because a more careful script may have produced the same value."""
    entries = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    if FOR_EMPTY_PATH in entries and len(entries) > 1:
        sys.path.append(os.getcwd())


def run_hidden_module():
    # type: () -> None
    """Imports the ``sitecustomize`` that this file hides. One that is earlier in the path has run already."""
    at = sys.path.index(FOLDER)
    earlier = [(n, folder) for n, folder in enumerate(sys.path[:at]) if os.path.exists(folder + "/sitecustomize.py")]
    for n in [at] + [n for n, _ in reversed(earlier)]:
        del sys.path[n]
    first = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if __name__ not in str(error):
            raise
    finally:
        for n, folder in earlier:
            sys.path.insert(n, folder)
        if earlier or __name__ not in sys.modules:
            sys.modules[__name__] = first


if __name__ == "sitecustomize":
    _first = sys.modules[__name__]  # Python 2 empties a module that has no reference
    for _name in ("stdout", "stderr"):
        try:
            buffer_by_line(_name)
        except Exception:  # a stream is closed, or this Python is unusual
            pass
    if FOLDER in sys.path:
        try:
            run_hidden_module()
        finally:
            keep_empty_entry()
