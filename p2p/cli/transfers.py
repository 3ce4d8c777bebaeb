"""Sends folders to the cluster and fetches them: several at a time, with a bar, until Ctrl-C.

Decides how long a node may be silent, and turns what goes wrong into sentences for a person. Where the files go is
decided by `landing`.
"""

from __future__ import annotations

import http.client
import queue
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from weakref import WeakSet

from coordination.leader.lost_files import reports_loss
from coordination.wording import files_of, size_of
from p2p.cli.client import Client, CliError, Failed, Unreachable, Usage
from p2p.cli.follow import BRIEF_SECONDS, Contact
from p2p.cli.output import terminal
from p2p.cli.output.byte_bar import Bytes, counting
from p2p.files.download import Unavailable
from p2p.files.landing import Landed, Wanted, land
from p2p.files.link import Address, Link, LinkBroken, LinkRefused
from p2p.files.remembered import RememberedFolder, usual_place
from p2p.files.scan import Scanned, scan
from p2p.files.tree import BadTree, Tree
from p2p.files.upload import READS, Changed, await_copies, upload

__all__ = ["Superseded", "Wanted", "fetch", "fetch_all", "read", "send", "send_newest", "size_of"]
AT_ONCE = 6  # transfers; most results are many small files, and a transfer of those waits for the disks
FINISH_SECONDS = 2.0  # after Ctrl-C, for the files that are being put in place
LARGE_BYTES = 1 << 30  # so much is announced before it is sent
MOST_NAMED = 3

OnKept = Callable[[dict[str, Any]], None] | None


class Superseded(CliError):
    """The wanted files cannot be downloaded, and the job has newer ones."""


class Stopped(Exception):
    """A person has pressed Ctrl-C."""


class _Outdated(Usage):
    """A file is not what it was when it was read."""


@contextmanager
def _errors() -> Iterator[None]:
    try:
        yield
    except Changed as error:
        raise _Outdated(str(error)) from None
    except BadTree as error:
        raise Usage(str(error)) from None
    except LinkRefused as error:
        raise Failed(str(error), status=error.status) from None
    except (LinkBroken, Unavailable) as error:
        if reports_loss(str(error)):
            hint = "p2pctl files missing lists what is lost; p2pctl retry JOB runs a job again"
            raise Unreachable(str(error), hint) from None
        raise Unreachable(str(error), "try again: it goes on where it was") from None


def read(client: Client, folder: Path, paths: Iterable[bytes] | None = None) -> Scanned:
    """The files that `client` is to send. Raises Unreachable before it reads any, and Usage naming the file that cannot
    travel."""
    client.check_listens()
    with _errors(), counting("reading", quiet=client.quiet) as bar:
        return scan(folder, paths, bar.add, remembered=RememberedFolder(folder, usual_place()))


def send_newest(
    client: Client, folder: Scanned, read_again: Callable[[], Scanned], *, copies: int = 0, on_kept: OnKept = None
) -> tuple[Tree, int]:
    """As `send`, but a folder of which a file has changed on its way is read again. Also returns what has arrived."""
    for _ in range(READS - 1):
        with suppress(_Outdated):
            return folder.tree, send(client, folder, copies=copies, on_kept=on_kept)
        if not client.quiet:
            terminal.err("p2pctl: a file has changed on its way; reading it again")
        folder = read_again()
    return folder.tree, send(client, folder, copies=copies, on_kept=on_kept)


def send(client: Client, folder: Scanned, *, copies: int = 0, on_kept: OnKept = None) -> int:
    """Brings the files to as many nodes as the settings say, or `copies`; returns how many bytes were sent. `on_kept`
    receives the response of `await_copies`. Raises CliError."""
    link = Link(client.way())

    def begin(bar: Bytes, size: int) -> Callable[[int], None]:
        bar.expect(size)
        if size >= LARGE_BYTES:
            terminal.err(f"p2pctl: {terminal.plain(announced(folder, size))}")
        return bar.add

    try:
        with _errors(), counting("sending", quiet=client.quiet) as bar:
            sent = upload(link, folder, lambda size: begin(bar, size))
            bar.say("another node takes a copy")
            answer = await_copies(link, folder.tree.root, copies=copies)
        if on_kept is not None:
            on_kept(answer)
        if not answer["done"]:
            nodes = terminal.plain(", ".join(answer["nodes"]))
            terminal.err(f"p2pctl: only {nodes} has it now; other nodes get a copy when they can take one")
        return sent
    finally:
        link.close()


def announced(folder: Scanned, size: int) -> str:
    """What will be sent of a folder, and which files are the largest."""
    tree = folder.tree
    largest = sorted((entry for entry in tree.entries if entry.is_file), key=lambda entry: -entry.size)[:MOST_NAMED]
    named = ", ".join(f"{Path(folder.files[one.object]).name} {size_of(one.size)}" for one in largest)
    return f"sending {size_of(size)} of {files_of(tree.files)}, {size_of(tree.size)}; the largest: {named}"


def fetch(client: Client, wanted: Wanted) -> Landed:
    """Brings one tree. Raises CliError."""
    found: list[Landed | CliError] = []
    fetch_all(client, [wanted], lambda _, landed: found.append(landed))
    if isinstance(found[0], CliError):
        raise found[0]
    return found[0]


def fetch_all(
    client: Client,
    wanted: Sequence[Wanted],
    came: Callable[[Wanted, Landed | CliError], None],
    *,
    patience: float = BRIEF_SECONDS,
    is_superseded: Callable[[int], bool] = lambda number: False,
) -> None:
    """Brings trees, several at a time. `came` is told of each, in the order in which they are wanted, on this thread. A
    node may be silent for `patience` seconds. On Ctrl-C the transfers end, and what has come of them waits for the next
    time. When a transfer fails, its thread calls `is_superseded` with its position in `wanted`."""
    way = _Way(client.way())
    todo: queue.SimpleQueue[int] = queue.SimpleQueue()
    ended: queue.SimpleQueue[tuple[int, Landed | CliError | BaseException]] = queue.SimpleQueue()
    for number in range(len(wanted)):
        todo.put(number)

    def work(bar: Bytes) -> None:
        with suppress(queue.Empty, Stopped):
            while True:
                number = todo.get_nowait()
                try:
                    ended.put((number, _fetch(way, wanted[number], bar, patience, partial(is_superseded, number))))
                except Stopped:
                    raise
                except BaseException as error:
                    ended.put((number, error))

    with counting("fetching", quiet=client.quiet) as bar:
        found: dict[int, Landed | CliError | BaseException] = {}
        threads: list[threading.Thread] = []
        try:  # a person may press Ctrl-C as soon as the first of them has begun
            for _ in range(min(AT_ONCE, len(wanted))):
                threads.append(threading.Thread(target=work, args=(bar,), daemon=True, name="fetch"))
                threads[-1].start()
            for number, one in enumerate(wanted):
                while number not in found:
                    which, result = ended.get()
                    found[which] = result
                result = found.pop(number)
                if not isinstance(result, Landed | CliError):
                    raise result
                came(one, result)
                if len(wanted) > 1:
                    bar.say(f"{number + 1:,} of {len(wanted):,}")
        except BaseException:
            way.stop()
            until = time.monotonic() + FINISH_SECONDS
            for thread in filter(threading.Thread.is_alive, threads):
                thread.join(max(until - time.monotonic(), 0))
            raise


def _fetch(
    way: _Way, wanted: Wanted, bar: Bytes, patience: float, is_superseded: Callable[[], bool]
) -> Landed | CliError:
    """Asks on while the node does not answer, `patience` seconds long."""

    def begin(size: int) -> Callable[[int], None]:
        bar.expect(size)
        return done

    def done(size: int) -> None:
        contact.answered()
        bar.add(size)

    contact = Contact(lambda text: terminal.err(f"p2pctl: {terminal.plain(text)}"), patience)
    while True:
        try:
            with _errors():
                return land(way.address, wanted, begin)
        except Unreachable as error:
            way.check()
            if is_superseded():
                return Superseded(f"{wanted.into}: the job replaced its snapshot during the download")
            if reports_loss(str(error)):
                return error
            try:
                contact.failed(error)
            except CliError as given_up:
                return given_up
        except CliError as error:
            return error
        except OSError as error:
            return CliError(f"{error.filename or wanted.into}: {error.strerror or error}")


class _Way:
    """The way to a node over connections that can be ended all at once."""

    def __init__(self, address: Address) -> None:
        self.address = replace(address, connect=self._connect)
        self._original, self._stopped = address, False
        self._made: WeakSet[http.client.HTTPConnection] = WeakSet()

    def _connect(self) -> http.client.HTTPConnection:
        self.check()
        connection = self._original.connect()
        self._made.add(connection)
        return connection

    def check(self) -> None:
        """Raises Stopped."""
        if self._stopped:
            raise Stopped

    def stop(self) -> None:
        """Ends what is under way; whoever wants a new connection gets Stopped."""
        self._stopped = True
        for connection in list(self._made):
            with suppress(OSError, AttributeError):
                connection.sock.shutdown(socket.SHUT_RDWR)
