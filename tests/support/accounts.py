"""Acts as another Unix account, in a forked child that changes its uid. That needs root."""

from __future__ import annotations

import contextlib
import json
import os
import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

NOBODY, SOMEBODY = 65534, 65533
needs_root = pytest.mark.skipif(os.getuid() != 0, reason="only root can act as another user")


def as_user(uid: int, act: Callable[[], Any]) -> Any:
    """Run `act` in a child process as that user and return its result, which must be JSON-serializable."""
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:  # never returns into pytest
        with contextlib.suppress(BaseException):
            os.close(reading)
            os.setgroups([])
            os.setgid(uid)
            os.setuid(uid)
            os.write(writing, json.dumps(act()).encode())
        os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as answer:
        text = answer.read()
    os.waitpid(child, 0)
    assert text, "the child failed"
    return json.loads(text)


@contextlib.contextmanager
def sockets_of(uid: int) -> Iterator[None]:
    """The sockets that this process opens or accepts meanwhile belong to that account."""
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


def socket_of(uid: int, family: int = socket.AF_INET) -> socket.socket:
    with sockets_of(uid):
        return socket.socket(family)
