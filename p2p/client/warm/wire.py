"""The messages between a program and its worker. Imports only the standard library, because it also runs in the job.

The worker listens on loopback and sends `BANNER`. The program responds with a secret, of which the job has only the
hash. After that, each message is a length and a pickled tuple that starts with its kind.

A worker runs one numbered *batch* of calls at a time. It keeps the `OUTCOME` and `RETURNED` messages of that batch
until the next one arrives, and repeats them on a new connection. A broken connection therefore neither loses nor
repeats a call.
"""

from __future__ import annotations

import pickle
import struct
from typing import Any

BANNER = b"p2p worker\n"
SECRET_BYTES = 32
LENGTH = struct.Struct("!Q")
BEAT_SECONDS = 2.0
BATCH_SECONDS = 0.25  # after this time, a worker returns the calls of a batch that it has not started

# From the program.
HELLO = "hello"  # the last batch, and how many of its messages have arrived; the response has the worker's batch
INITIALIZER = "initializer"  # a call to run at the start of every process
RUN = "run"  # a batch: its number, its calls, and its large pickles by number (None for one of the previous batch)
PING = "ping"  # the worker responds with BEAT
DETACH = "detach"  # finish the batch even if the program is gone, and make its outcomes the job's result
READ = "read"  # the path of a file, an offset and a length; the worker responds with CONTENT
STOP = "stop"  # an exit code

# From the worker.
BEAT = "beat"  # also sent periodically during a batch
OUTCOME = "outcome"  # of the next call, as in `run_calls`
RETURNED = "returned"  # how many calls at the end of the batch will not run
CONTENT = "content"  # the bytes that READ has asked for, or the text of an error

# Additional keys of an outcome.
LEFT_FILES = "left_files"  # the call wrote outputs or a checkpoint
TO_READ = "to_read"  # the program has to READ files of the call, so no other call may run yet
OF_INITIALIZER = "of_initializer"  # the initializer raised, so the call did not run

Message = tuple[Any, ...]


def encode(*message: Any) -> bytes:
    pickled = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return LENGTH.pack(len(pickled)) + pickled


class Decoder:
    """Splits a stream into messages. `buffer` has the bytes that were received and not yet decoded."""

    def __init__(self) -> None:
        self.buffer = bytearray()

    def next(self) -> Message | None:
        """The next message, or None if it is incomplete."""
        if len(self.buffer) < LENGTH.size:
            return None
        end = LENGTH.size + LENGTH.unpack_from(self.buffer)[0]
        if len(self.buffer) < end:
            return None
        with memoryview(self.buffer) as view:
            message: Message = pickle.loads(view[LENGTH.size : end])  # noqa: S301 - the sender is authenticated
        del self.buffer[:end]
        return message
