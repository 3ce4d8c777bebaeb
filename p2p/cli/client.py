"""The connection of ``p2pctl`` to a cluster: `coordination.http` with the timeouts, hints and exit codes that suit a
user at a terminal."""

from __future__ import annotations

import http.client
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import cache
from typing import Any

from config.access import JOB_TOKEN_PREFIX
from coordination.errors import CoordinationError, InvalidInput, NodeUnreachable, OutcomeUnknown, Refused
from coordination.http.connection import Connection, ConnectionPolicy, NotANode, concerns_another_node, new_key
from coordination.http.endpoint import UNTRUSTED
from coordination.http.link import Address
from coordination.http.pool import ConnectionPool
from coordination.http.target import ContextUnreachable, Target
from coordination.wording import plain
from p2p.startup.start_line import FLEET_HINT, is_fleet_node
from p2p.system import state_folder
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable, UnknownResult, Usage

CONNECT_SECONDS = 5.0
READ_SECONDS, WRITE_SECONDS = 10.0, 90.0  # the slowest write is adding a voter, which waits until it has caught up
PATIENCE_SECONDS = 30.0  # how long a write with an idempotency key is resent
TRANSFER_SECONDS = 60.0  # extra time for a response that arrives slowly, unless the user gave a deadline
SLACK_SECONDS = 2.0  # for the response to arrive after the node's deadline
PAUSE_SECONDS = 0.5
STATE_RESENDS = 3

_LISTINGS = {
    "/jobs": "jobs",
    "/files": "files",
    "/nodes": "nodes",
    "/schedules": "jobs schedules list",
    "/daemons": "nodes daemons",
    "/users": "cluster users",
}
_HINTS = {
    401: "run the `p2pctl login` line from your admin, or name a token's file with --token-file or "
    "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE; if the cluster has no token, run this as the node's own user",
    429: "wait a moment and try again; p2pctl jobs stats shows how full the queue is",
    503: "check the nodes with p2pctl status; if there is no leader, follow docs/runbooks/P2P_LEADER_FAILOVER.md",
}
_FORBIDDEN = {  # by the field that a 403 names
    "Host": "use the node's address, or a name it knows, in --url",
    "Authorization": "p2pctl cluster whoami shows your role; an admin can change it with p2pctl cluster users set",
}
OTHER_CONTEXT = (
    "start a node again, or add others with `p2pctl login URL,URL --keep-token`; "
    "for a node on this machine, run `p2pctl cluster context use --none`; for another cluster, "
    "see `p2pctl cluster context list`"
)
_NOT_VERIFIED = "check the address, the token and P2P_TLS_CA; a personal token needs its `p2pctl login` line"
_OTHER_CA = "if the cluster's CA was replaced, run `p2pctl login` with the new --ca-fingerprint and --keep-token"
_NO_NODE = (
    "to use your team's cluster, run the `p2pctl login` line from its admin. Otherwise "
    "set --url or P2P_URL to another node; `p2pctl fleet tunnel` finds a live one. To start a node here, run "
    "`p2pctl node start`, or in a checkout: nohup python scripts/p2p_orchestrator.py &"
)


def _discard(text: str) -> None:
    """For a client that prints no notices."""


class CliClient:
    """Sends requests to the nodes of a `Target`, or of a comma-separated list of URLs.
    All methods raise CliError.

    `seconds` is the deadline that the node is given. `busy` is entered around each request to show that it is in
    progress, `say` prints notices, and `quiet` hides the progress bars of file transfers."""

    def __init__(
        self,
        url: str | Target,
        token: str | None = None,
        seconds: float | None = None,
        *,
        busy: Callable[[str], AbstractContextManager[None]] = lambda what: nullcontext(),
        say: Callable[[str], None] = _discard,
        quiet: bool = False,
        connect_seconds: float = CONNECT_SECONDS,
        slack_seconds: float = SLACK_SECONDS,
        pool: ConnectionPool | None = None,
    ) -> None:
        self._warn_once = cache(say)  # a file of jobs takes several requests
        policy = ConnectionPolicy(
            connect=connect_seconds,
            read=READ_SECONDS if seconds is None else seconds + slack_seconds,
            write=WRITE_SECONDS if seconds is None else seconds + slack_seconds,
            transfer=TRANSFER_SECONDS if seconds is None else 0.0,
            retry=0.0,
            resend=PATIENCE_SECONDS,
            deadline=seconds,
            advice="",
        )
        try:
            self.connection = Connection(url, token, policy, on_failover=self._report_failover, pool=pool)
        except InvalidInput as error:
            raise Usage(f"--{error}" if error.field == "url" else str(error)) from None
        self._busy, self._say, self.quiet = busy, say, quiet
        self._resends = STATE_RESENDS if seconds is None else 0
        self.streams_output = False  # a spinner would be drawn into the job's lines
        self._reads_copy = False  # there was no leader, so reads use the node's copy of the queue
        self.has_written = False  # a write was attempted
        self.under_way = False  # a write has no response yet

    @property
    def url(self) -> str:
        """The URL of the node that responded last."""
        return self.connection.url

    def _report_failover(self, text: str) -> None:
        if self._say is not _discard and state_folder.is_news(text):
            self._say(f"p2pctl: {text} (not repeated for an hour; p2pctl status shows the nodes)")

    def check_listens(self) -> None:
        """Fail early if no node is reachable. The next request uses the connection."""
        with cli_errors():
            self.connection.check_listens()

    def open_ahead(self, count: int) -> None:
        """Start to open connections for `count` concurrent requests, so that their handshakes overlap."""
        self.connection.open_ahead(count)

    def get(self, path: str) -> dict[str, Any]:
        return self._request("GET", path)

    def read(self, path: str) -> dict[str, Any]:
        """Like `get`, for endpoints whose response has an ``as_of``. Without a leader, this read and all later ones use
        the node's own copy of the queue, and the age of that copy is reported once."""
        if not self._reads_copy:
            try:
                return self.get(path)
            except CommandFailed as error:
                if error.status != 503:
                    raise
                no_leader = error
        try:
            response = self.get(f"{path}{'&' if '?' in path else '?'}consistency=stale")
        except CommandFailed:
            if self._reads_copy:
                raise
            raise no_leader from None
        if not self._reads_copy:
            self._reads_copy = True
            age = response["as_of"]["age_seconds"]
            since = "of unknown age" if age is None else f"{age:.0f} s old"
            self._say(f"p2pctl: {no_leader.sentence.partition(';')[0]}: this is a copy, {since}")
        return response

    def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Send a write that is not idempotent. It is never resent after it may have reached a node."""
        return self._request("POST", path, body)

    def post_once(self, path: str, body: dict[str, Any], *, key: str | None = None) -> dict[str, Any]:
        """Send an idempotent write (see `Connection.post`), and resend it while its outcome is unknown."""
        response = self._request("POST", path, body, new_key() if key is None else key)
        for warning in response.get("warnings", ()) if path == "/jobs" else ():
            self._warn_once(plain(f"p2pctl: {warning}"))
        return response

    def post_state(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Send a write that only sets a state, such as a cordon. Unless the user gave a deadline, it is resent while
        its outcome is unknown, as when the leader stalls or changes."""
        try:
            return self.post(path, body)
        except UnknownResult:
            for _ in range(self._resends):
                time.sleep(PAUSE_SECONDS)
                # None of them shows that the first try had no effect.
                with suppress(UnknownResult, TargetUnreachable, CommandFailed):
                    return self.post(path, body)
            raise

    def delete(self, path: str) -> dict[str, Any]:
        return self._request("DELETE", path, {})

    @contextmanager
    def stream(self, path: str, *, silence: float | None = None) -> Iterator[http.client.HTTPResponse]:
        """See `Connection.stream`."""
        with cli_errors(path), self.connection.stream(path, silence=silence) as response:
            yield response

    def address(self) -> Address:
        """The cluster as a source or destination of files."""
        return self.connection.address()

    def _request(self, method: str, path: str, body: Any = None, key: str | None = None) -> dict[str, Any]:
        spins = threading.current_thread() is threading.main_thread() and not (self.quiet or self.streams_output)
        self.under_way = method != "GET"
        self.has_written |= self.under_way
        try:
            with self._busy(f"waiting for {self.url}") if spins else nullcontext():
                response = self.connection.request(method, path, body, key=key)
        except CoordinationError as error:
            self.under_way = False
            raise self._with_context(cli_error(error, path)) from None
        self.under_way = False
        return response

    def _with_context(self, error: CliError) -> CliError:
        """Say where a rejected token came from, because the user did not type it."""
        target = self.connection.target
        if isinstance(error, CommandFailed) and error.status == 401 and target.context is not None:
            error.hint = (
                f"the token is from the context {target.context!r}; get a new one from an admin, and run `p2pctl login`"
                if target.stored_token
                else f"the token is from --token-file or a variable, not from the context {target.context!r}; "
                f"to use the context's token, pass only --context {target.context}"
            )
        return error


def ask_until(
    ask: Callable[[], dict[str, Any]], is_done: Callable[[dict[str, Any]], bool], *, patience: float = PATIENCE_SECONDS
) -> dict[str, Any]:
    """Repeat an idempotent request until `is_done` accepts its response. The node may be unavailable for `patience`
    seconds, for example during a restart. Raises CliError."""
    until = time.monotonic() + patience
    while True:
        try:
            if is_done(response := ask()):
                return response
            until = time.monotonic() + patience
        except (TargetUnreachable, UnknownResult, CommandFailed) as error:
            if time.monotonic() > until or (isinstance(error, CommandFailed) and error.status != 503):
                raise
            time.sleep(PAUSE_SECONDS)


@contextmanager
def ignoring(*statuses: int) -> Iterator[None]:
    """Like `suppress`, for a request that is rejected with one of these HTTP statuses."""
    try:
        yield
    except CommandFailed as error:
        if error.status not in statuses:
            raise


@contextmanager
def cli_errors(path: str = "") -> Iterator[None]:
    """Apply `cli_error` to the errors of the block."""
    try:
        yield
    except CoordinationError as error:
        raise cli_error(error, path) from None


def _unreachable_hint(error: NodeUnreachable) -> str:
    if isinstance(error, ContextUnreachable):
        return _OTHER_CA if UNTRUSTED in error.tls_faults else OTHER_CONTEXT
    if UNTRUSTED in error.tls_faults:
        return _NOT_VERIFIED
    return FLEET_HINT if is_fleet_node() else _NO_NODE


def cli_error(error: CoordinationError, path: str = "") -> CliError:
    """Add an exit code and a hint to the error of a request for `path`."""
    match error:
        case NodeUnreachable():
            failure = TargetUnreachable(str(error), _unreachable_hint(error))
            failure.tls_faults = error.tls_faults
            return failure
        case OutcomeUnknown():
            return UnknownResult(str(error), f"check before you repeat it: {_where_to_look(path)}")
        case NotANode():
            return CommandFailed(str(error), "correct --url or P2P_URL")
        case Refused(status=404):
            listing = next((name for start, name in _LISTINGS.items() if path.startswith(start)), "status")
            return CommandFailed(error.detail, f"list them with p2pctl {listing}", status=404, field=error.field)
        case Refused(status=403):
            return CommandFailed(error.detail, _FORBIDDEN.get(error.field, ""), status=403, field=error.field)
        case Refused(status=503) if concerns_another_node(error):
            return CommandFailed(error.detail, "check that node with p2pctl status", status=503, field=error.field)
        case Refused() | InvalidInput():
            return CommandFailed(error.detail, _HINTS.get(error.status, ""), status=error.status, field=error.field)
    return CliError(str(error))


def _where_to_look(path: str) -> str:
    """The commands that show whether a write took effect."""
    if path.startswith(("/admin/", "/peer/")):
        return "p2pctl cluster voters list, p2pctl cluster leader"
    if path.startswith("/definition"):
        return "p2pctl jobs apply --show"
    if path.startswith("/users"):
        return "p2pctl cluster users"
    return f"p2pctl {path.split('/')[1]}" if path.startswith(("/nodes", "/files")) else "p2pctl jobs, p2pctl jobs stats"


def add_other_nodes(client: CliClient) -> None:
    """Find more nodes to fail over to, for commands that run for hours.

    The addresses that the nodes advertise are used only if the client reaches its node at one of them. Behind a
    tunnel or a proxy they may belong to unrelated machines, which must not be sent the token."""
    if (client.connection.target.token or "").startswith(JOB_TOKEN_PREFIX):
        return  # only the job's own node accepts it
    with suppress(CliError, InvalidInput, OSError):
        alive = [node["address"] for node in client.get("/nodes")["nodes"].values() if node["state"] == "alive"]
        current, known, target = client.connection.node, client.connection.nodes, client.connection.target
        others = [target.at(address) for address in alive if address]
        advertised = [other.nodes[0] for other in others if other.token == target.token]
        aliases = {current, replace(current, host=socket.gethostbyname(current.host))}
        if aliases.intersection(advertised):
            known.extend([node for node in advertised if node not in aliases and node not in known])
