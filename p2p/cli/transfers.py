"""File transfers on the command line: progress bars, concurrent downloads, Ctrl-C and error messages.

`p2p.transfer.sending.sender` does the work of an upload, and `p2p.transfer.fetching.landing` that of a download.
"""

from __future__ import annotations

import http.client
import queue
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from weakref import WeakSet

from coordination.http.endpoint import abort
from coordination.http.link import Address, LinkBroken, LinkRefused
from coordination.leader.files.lost import reports_loss
from p2p.cli.client import CliClient
from p2p.cli.follow import BRIEF_SECONDS, Contact
from p2p.cli.interrupts import WAKE_SECONDS
from p2p.cli.output.byte_bar import Bytes, counting
from p2p.cli.output.terminal import say
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable, Usage
from p2p.transfer.download import Denied, Unavailable
from p2p.transfer.fetching.landing import Landed, WantedTrees, land
from p2p.transfer.fetching.staging import Begin
from p2p.transfer.sending.sender import Sender
from p2p.transfer.tree import BadTree

AT_ONCE = 6  # concurrent downloads; most results are many small files, whose download waits for the disks
FINISH_SECONDS = 2.0  # after Ctrl-C, for the files that are being moved into place
Land = Callable[[Address, WantedTrees, Begin], Landed]


class Superseded(CliError):
    """The wanted files cannot be downloaded, and the job has newer ones."""


class TransferInterrupted(Exception):
    """The user has pressed Ctrl-C."""


@contextmanager
def errors() -> Iterator[None]:
    """Raises the errors of a transfer as CliError."""
    try:
        yield
    except BadTree as error:
        raise Usage(str(error)) from None
    except (LinkRefused, Denied) as error:
        hint = "get a new token from an admin, and run `p2pctl login`" if error.status == 401 else ""
        raise CommandFailed(str(error), hint, status=error.status) from None
    except (LinkBroken, Unavailable) as error:
        if reports_loss(str(error)):
            hint = "p2pctl files missing lists what is lost; p2pctl retry JOB runs a job again"
            raise TargetUnreachable(str(error), hint) from None
        raise TargetUnreachable(str(error), "run the command again to resume") from None


@contextmanager
def sending(
    client: CliClient, *, summarize: Callable[[str], None] = say, warn: Callable[[str], None] = say
) -> Iterator[Sender]:
    """A sender that reports on stderr. Its errors leave the block as CliError. If no node listens, it fails before it
    reads any file."""

    def address() -> Address:
        client.check_listens()
        return client.address()

    meter = partial(counting, quiet=client.quiet)
    with errors():
        yield Sender(address=address, info=say, summarize=summarize, warn=warn, meter=meter)


def fetch(client: CliClient, wanted: WantedTrees, download: Land = land) -> Landed:
    """Downloads one tree. Raises CliError."""
    found: list[Landed | CliError] = []
    fetch_all(client, [wanted], lambda _, landed: found.append(landed), download=download)
    if isinstance(found[0], CliError):
        raise found[0]
    return found[0]


def fetch_all(
    client: CliClient,
    wanted: Sequence[WantedTrees],
    came: Callable[[WantedTrees, Landed | CliError], None],
    *,
    patience: float = BRIEF_SECONDS,
    is_superseded: Callable[[int], bool] = lambda number: False,
    download: Land = land,
) -> None:
    """Downloads trees concurrently, and calls `came` for each on this thread, in the order of `wanted`. A node may be
    unreachable for `patience` seconds. Ctrl-C stops the downloads, and the next call resumes them. When a download
    fails, its thread calls `is_superseded` with its position in `wanted`."""
    source = DownloadSource(client.address())
    todo: queue.SimpleQueue[int] = queue.SimpleQueue()
    ended: queue.SimpleQueue[tuple[int, Landed | CliError | BaseException]] = queue.SimpleQueue()
    for number in range(len(wanted)):
        todo.put(number)

    def work(bar: Bytes) -> None:
        with suppress(queue.Empty, TransferInterrupted):
            while True:
                number = todo.get_nowait()
                try:
                    result = _fetch(source, wanted[number], download, bar, patience, partial(is_superseded, number))
                    ended.put((number, result))
                except TransferInterrupted:
                    raise
                except BaseException as error:
                    ended.put((number, error))

    with counting("fetching", quiet=client.quiet) as bar:
        found: dict[int, Landed | CliError | BaseException] = {}
        threads: list[threading.Thread] = []
        try:  # Ctrl-C may arrive as soon as the first thread has started
            for _ in range(min(AT_ONCE, len(wanted))):
                threads.append(threading.Thread(target=work, args=(bar,), daemon=True, name="fetch"))
                threads[-1].start()
            for number, tree in enumerate(wanted):
                while number not in found:
                    with suppress(queue.Empty):
                        which, result = ended.get(timeout=WAKE_SECONDS)
                        found[which] = result
                result = found.pop(number)
                if not isinstance(result, Landed | CliError):
                    raise result
                for warning in result.warnings if isinstance(result, Landed) else ():
                    say(f"warning: {tree.into}: {warning}")
                came(tree, result)
                if len(wanted) > 1:
                    bar.say(f"{number + 1:,} of {len(wanted):,}")
        except BaseException:
            source.stop()
            until = time.monotonic() + FINISH_SECONDS
            for thread in filter(threading.Thread.is_alive, threads):
                thread.join(max(until - time.monotonic(), 0))
            raise


def _fetch(
    source: DownloadSource,
    wanted: WantedTrees,
    download: Land,
    bar: Bytes,
    patience: float,
    is_superseded: Callable[[], bool],
) -> Landed | CliError:
    """Retries for `patience` seconds while the node does not respond."""

    def begin(size: int) -> Callable[[int], None]:
        bar.expect(size)
        return done

    def done(size: int) -> None:
        contact.answered()
        bar.add(size)

    contact = Contact(say, patience)
    while True:
        try:
            with errors():
                return download(source.address, wanted, begin)
        except TargetUnreachable as error:
            source.check()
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


class DownloadSource:
    """The address of a node, whose connections can all be closed together."""

    def __init__(self, address: Address) -> None:
        self.address = replace(address, connect=self._connect, release=self._release)
        self._lock = threading.Lock()
        self._original, self._stopped = address, False
        self._made: WeakSet[http.client.HTTPConnection] = WeakSet()

    def _connect(self) -> http.client.HTTPConnection:
        self.check()
        connection = self._original.connect()
        with self._lock:
            self._made.add(connection)
        return connection

    def _release(self, connection: http.client.HTTPConnection) -> None:
        """Another request may take the connection, so `stop` must spare it."""
        with self._lock:
            self._made.discard(connection)
        self._original.release(connection)

    def check(self) -> None:
        if self._stopped:
            raise TransferInterrupted

    def stop(self) -> None:
        """Aborts the open connections. An attempt to open another raises Stopped."""
        self._stopped = True
        with self._lock:
            for connection in self._made:
                abort(connection.sock)
