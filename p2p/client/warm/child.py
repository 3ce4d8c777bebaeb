"""The process of a worker that runs the calls. It runs in the job, and imports only the standard library."""

from __future__ import annotations

import os
import socket
import sys
import types
from contextlib import suppress
from typing import Any

from ..call_files import FILE, CallFiles
from ..run_calls import ENV, FILES, NOT_RETURNED, Caller, Loaded, load
from . import wire

MOST_FUNCTIONS = 32
READ_BYTES = 256 << 10
INLINE_BYTES = 1 << 20  # of a call's files, which are sent with its outcome


def serve(supervisor: socket.socket, initializer: Any, file_settings: dict[str, Any] | None) -> None:
    """Sends the outcome of the initializer, and then that of each call, until the supervisor closes the socket."""
    files = CallFiles(file_settings) if file_settings else None
    caller, decoder = WarmCaller(), wire.Decoder()
    if files:
        files.start()  # the files of the initializer come back with the first call
    supervisor.sendall(wire.encode(caller.initialize(initializer)))
    outputs = _files("P2P_OUTPUT_DIR")
    while data := supervisor.recv(READ_BYTES):
        decoder.buffer += data
        if (call := decoder.next()) is None:
            continue
        outcome = caller.outcome(*call) if call else {}
        if call and files:
            outcome |= _changes(files)
            files.start()
        if _files("P2P_OUTPUT_DIR") != outputs or _has_checkpoint():
            outcome[wire.LEFT_FILES] = True
        for stream in (sys.stdout, sys.stderr):
            with suppress(Exception):  # a call may have closed or replaced it
                stream.flush()
        supervisor.sendall(wire.encode(outcome))
        del call, outcome


def _changes(files: CallFiles) -> dict[str, Any]:
    """The keys of an outcome that describe the call's files."""
    try:
        changes, room = files.take(), INLINE_BYTES
        found: dict[str, Any] = {FILES: changes} if changes else {}
        for change in (change for change in changes if change["kind"] == FILE):
            start = change.get("start", 0)
            if change["size"] - start <= room:
                change["content"] = read(change["source"], start, change["size"] - start)
                room -= len(change["content"])
            else:
                found[wire.TO_READ] = True
    except OSError as error:
        return {NOT_RETURNED: f"they could not be read: {error}"}
    return found


def read(path: str, offset: int, length: int) -> bytes:
    with open(path, "rb") as file:
        file.seek(offset)
        return file.read(length)


def _files(variable: str) -> list[str]:
    try:
        return sorted(os.listdir(ENV[variable]))
    except OSError:
        return []


def _has_checkpoint() -> bool:
    return bool(_files("P2P_CHECKPOINT_DIR")) or os.path.exists(os.path.join(ENV["P2P_JOB_DIR"], "checkpoint.json"))


class WarmCaller(Caller):
    """Keeps the global variables of the initializer for all calls.

    A function from the submitter's script arrives with its own copy of the globals that it uses. In a process pool,
    however, it would see the model that the initializer has loaded. So the initializer's globals replace those of each
    call, and a call's assignments to them are kept."""

    def __init__(self) -> None:
        super().__init__()
        self._globals: dict[str, Any] = {}
        self._is_initializing = False

    def initialize(self, initializer: Any) -> dict[str, Any]:
        self._is_initializing = True
        outcome = self.outcome(*initializer) if initializer else {}
        self._is_initializing = False
        return outcome

    def load_function(self, piece: Any) -> Loaded:
        """Reuses plain functions. Other callables, such as a `partial`, contain arguments that a call may change."""
        loaded = self._functions.pop(piece, None) or load(piece)
        if type(loaded.value) is types.FunctionType:
            self._functions[piece] = loaded
            if len(self._functions) > MOST_FUNCTIONS:
                del self._functions[next(iter(self._functions))]
        return loaded

    def call(self, loaded: list[Loaded], names: list[str]) -> Any:
        namespaces, before = [namespace for piece in loaded for namespace in piece.namespaces], dict(self._globals)
        for namespace in namespaces:
            namespace.update(before)
        try:
            value = super().call(loaded, names)
            return None if self._is_initializing else value
        finally:
            for namespace in reversed(namespaces):
                self._keep(namespace, before)

    def _keep(self, namespace: dict[str, Any], before: dict[str, Any]) -> None:
        if self._is_initializing:
            self._globals |= {name: value for name, value in namespace.items() if not name.startswith("__")}
        else:
            self._globals |= {
                name: namespace[name] for name, old in before.items() if namespace.get(name, old) is not old
            }
