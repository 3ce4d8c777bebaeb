"""Authenticates every request before its handler runs, and checks the caller's role against the route's `policy`.

On a cluster with a token, a request carries the cluster token, a user's token or a job's credential. A node
without a token listens on loopback only.

A request without a token is admitted only from the node's own account or root. The node identifies the account by the
owner of the connecting socket, like PostgreSQL's ``peer`` method. On a cluster with a token, such a request may read
only the status pages, because confined jobs and ssh tunnels share that account.

A request with proxy headers always needs the token, because a local reverse proxy forwards remote requests. A foreign
Host (DNS rebinding), Origin or Sec-Fetch-Site is rejected: both attacks have run commands on similar systems.
"""

from __future__ import annotations

import ipaddress
import os
import weakref
from contextlib import AbstractContextManager, nullcontext
from functools import lru_cache
from typing import Any
from urllib.parse import urlsplit

from aiohttp import web

from config import submitter
from config.access import JOB_TOKEN_PREFIX
from coordination.access.callers import Caller, Role, Via
from coordination.releases import LEVEL_HEADER, PREVIOUS_LEVEL, too_old
from coordination.wording import clock
from p2p.access import untrusted, users
from p2p.access.cluster_token import ClusterToken
from p2p.access.job_credentials import JobCredentials, claim_in
from p2p.access.records import AccessRecords
from p2p.access.token_delivery import FETCH_PATH
from p2p.api.server import caller_header, sender
from p2p.api.server.bad_tokens import BadTokens
from p2p.api.server.context import Context
from p2p.api.server.errors import ProblemError
from p2p.api.server.new_tokens import NewTokens
from p2p.api.server.open_reads import OpenReads
from p2p.api.server.plain_http import PEER_PATHS, is_between_nodes
from p2p.api.server.policy import NODE, OPEN, Permission
from p2p.cluster.lock_out import REMOVED
from p2p.cluster.outdated_nodes import OUTDATED
from p2p.cluster.refused_nodes import ASKER, ROTATED, UNTRUSTED
from p2p.system.local_peers import owner_of
from p2p.system.tls import certificate_id

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
# Headers that proxies add (RFC 7239). With one of these, a loopback connection says nothing about the real client.
PROXY_HEADERS, PROXY_HEADER_PREFIX = frozenset({"forwarded", "via", "x-real-ip"}), "x-forwarded-"
OPEN_BODY_BYTES = 1_024
_BEFORE_JOINING = ("/peer/hello", "/peer/gossip")
_UNWATCHED = nullcontext()
_ELSEWHERE = "it only runs jobs, so use the URL of one of the cluster's own nodes"


def bearer_token(request: web.Request) -> str | None:
    """The token in the Authorization header, or None if there is none."""
    scheme, _, given = request.headers.get("Authorization", "").partition(" ")
    return (given.strip() or None) if scheme.lower() == "bearer" else None


def has_workers_credential(request: web.Request) -> bool:
    """Whether the request presents one, valid or not."""
    return (bearer_token(request) or "").startswith(untrusted.PREFIX)


class Gate:
    """The access rules of one node. `names` are the host names that it accepts, in addition to IP addresses. With
    `local_reads`, its own account and root need no token for a status page."""

    def __init__(
        self,
        token: ClusterToken,
        access: AccessRecords,
        names: set[str],
        *,
        tls: bool = False,
        own_ca: bool = False,
        local_reads: bool = True,
        jobs: JobCredentials | None = None,
    ) -> None:
        self._tls, self._own_ca, self._local_reads = tls, own_ca, local_reads
        self._token, self._access, self._jobs = token, access, jobs
        self._names = {name.lower() for name in names} | {"localhost"}
        self._owners: weakref.WeakKeyDictionary[Any, int | None] = weakref.WeakKeyDictionary()
        self._bad_tokens, self._new_tokens, self.open_reads = BadTokens(), NewTokens(), OpenReads()
        self._workers = untrusted.Holders(access)
        self._is_untrusted = (token.current or "").startswith(untrusted.PREFIX)  # this node itself

    async def check(
        self, request: web.Request, needed: Permission, *, for_workers: bool = False, tokenless: bool = False
    ) -> Caller:
        """Returns who makes the request. Raises Problem (400, 401, 403, 413, 429, 503) unless it is allowed."""
        self._check_host(request)
        self._check_origin(request)
        if needed is OPEN:
            _check_small(request)
            return Caller(None, Role.VIEWER, "anonymous", request.remote or "")
        if self._tls and is_between_nodes(request) and not has_workers_credential(request):
            self._check_certificate(request)
        if self._token.current is None:
            return await self._local_caller(request)
        if (given := bearer_token(request)) is not None:
            caller = await self._authenticate(request, given)
            if caller.via != "worker":
                _check_role(caller, needed)
            elif not for_workers:
                detail = f"{caller.name} is an untrusted node, and may not do this; {_ELSEWHERE}"
                raise ProblemError(403, detail, field=UNTRUSTED)
            return caller
        if tokenless and request.method in SAFE_METHODS and self._local_reads and await self._is_own_account(request):
            return Caller(None, Role.VIEWER, "anonymous", request.remote or "")
        if self._is_untrusted:
            raise _not_served_here("")
        raise _unauthorized(f"this needs {_credential(needed)}: Authorization: Bearer …")

    def while_allowed(self, request: web.Request, caller: Caller, needed: Permission) -> AbstractContextManager[None]:
        """A context that closes the connection of a read or a link if the token expires, is revoked or loses the role,
        and that of any request of an untrusted node if its credential ends."""
        if caller.via == "worker" and request.transport is not None and has_workers_credential(request):
            credential = bearer_token(request) or ""
            return self.open_reads.watching(request.transport, lambda: self._workers.find(credential)[1])
        if request.method not in SAFE_METHODS or request.transport is None:
            return _UNWATCHED
        given = bearer_token(request) or ""
        if self._token.accepts(given):  # also a link, and a forwarded request, whose user the first node watches
            from_node = is_between_nodes(request)
            return self.open_reads.watching(request.transport, lambda: self._token.accepts(given, from_node=from_node))
        if caller.via not in ("token", "job"):
            return _UNWATCHED

        def is_allowed() -> bool:
            if caller.via == "job":
                has_role = (users.role_of_job(self._access, caller.name) or 0) >= needed
                return has_role and not users.is_cut_off(self._access, caller.name, claim_in(given).job)
            holder = users.identify(self._access, given)
            return holder is not None and not holder.is_expired and holder.role >= needed

        return self.open_reads.watching(request.transport, is_allowed)

    async def _authenticate(self, request: web.Request, given: str) -> Caller:
        """Returns the holder of a token. Raises Problem (503, or 401, which is delayed after repeated failures)."""
        if self._token.accepts(given, from_node=is_between_nodes(request)):
            return _unrestricted(request, "cluster")
        if self._is_untrusted:
            raise _not_served_here(given)
        if (expired_at := self._token.expiry_of(given)) is not None:
            return self._with_former_token(request, expired_at)
        if given.startswith(JOB_TOKEN_PREFIX):
            return await self._job_caller(request, given)
        if given.startswith(untrusted.PREFIX):
            return await self._worker_caller(request, given)
        holder = users.identify(self._access, given)
        if holder is None and given.startswith(users.PREFIX):  # it may be newer than this node's copy
            await self._new_tokens.look_up(request, given, lambda: users.identify(self._access, given), patient=True)
            holder = users.identify(self._access, given)
        if holder is not None and not holder.is_expired:
            return Caller(holder.name, holder.role, "token", request.remote or "")
        await self._bad_tokens.delay(request.remote or "", from_peer=request.path.startswith(PEER_PATHS))
        if holder is not None:
            raise _unauthorized(f"the token of {holder.name} expired at {clock(holder.expires_at or 0)}")
        if given.startswith(users.PREFIX):
            raise _unauthorized("the token was revoked, or does not belong to this cluster")
        raise _unauthorized("the token is neither the cluster's token nor a user's")

    async def _job_caller(self, request: web.Request, given: str) -> Caller:
        """Raises Problem (401), and Refused (503) just after a restart. Failures are not delayed, because a stray
        process of a finished job would slow down every client on its machine, and a signature cannot be guessed."""
        if not sender.is_this_machine(request) or _came_through_proxy(request):
            raise _unauthorized("a job's credential is valid only in requests from the node's own machine")
        if self._jobs is None or (claim := self._jobs.verify(given)) is None:
            raise _unauthorized("a job's credential is valid only on the job's node, and only while its attempt runs")
        if (uid := await self._owner(request)) is None or not await self._jobs.runs_as(claim, uid):
            raise _unauthorized("a job's credential is valid only for the accounts that the job runs as")
        if (role := users.role_of_job(self._access, claim.user)) is None:
            raise _unauthorized(f"this job was submitted by {claim.user}, who is no longer a user")
        if users.is_cut_off(self._access, claim.user, claim.job):
            raise _unauthorized(
                f"this job was submitted before an admin stopped the jobs of {claim.user}, or added that user again; "
                f"`p2pctl rerun {claim.job}` submits one with a valid credential"
            )
        return Caller(claim.user, role, "job", request.remote or "")

    async def _worker_caller(self, request: web.Request, given: str) -> Caller:
        """Raises Problem (401, 403, 503). It does not wait for a leader, because a node's requests time out soon."""
        node, is_valid = self._workers.find(given)
        if node is None:  # it may be newer than this node's copy
            await self._new_tokens.look_up(request, given, lambda: self._workers.find(given)[0], patient=False)
            node, is_valid = self._workers.find(given)
        if node is None:
            await self._bad_tokens.delay(request.remote or "", from_peer=request.path.startswith(PEER_PATHS))
            raise _unauthorized("this worker's credential has ended, or does not belong to this cluster", UNTRUSTED)
        if not is_valid:
            raise _unauthorized(f"this worker's credential has ended, because {node} was released or removed", REMOVED)
        if request.headers.get(ASKER, node) != node:
            raise ProblemError(403, f"{node} is an untrusted node, and cannot speak for another node", field=UNTRUSTED)
        return Caller(node, Role.VIEWER, "worker", request.remote or "")

    def _with_former_token(self, request: web.Request, expired_at: float) -> Caller:
        """An expired cluster token only lets a node with a certificate of the cluster's own CA request the new one.
        Raises Problem (401)."""
        if not is_between_nodes(request):
            when = f" at {clock(expired_at)}" if expired_at else ""
            raise _unauthorized(f"the cluster token was rotated, and this one expired{when}; use the new token")
        if self._own_ca and request.path == FETCH_PATH:
            return _unrestricted(request, "cluster")
        advice = "It fetches the new one. If this message persists, put" if self._own_ca else "Put"
        detail = f"this node's cluster token was rotated. {advice} the new token in its token file and restart it"
        raise ProblemError(401, detail, field=ROTATED, headers={"WWW-Authenticate": "Bearer"})

    async def _local_caller(self, request: web.Request) -> Caller:
        """The caller on a cluster without a token. Raises Problem (401)."""
        if _came_through_proxy(request):
            raise _unauthorized(
                "this request came through a proxy, and without a token a node serves only local users; "
                "start it with --auth-token-file"
            )
        if await self._owner(request) not in (os.getuid(), 0):
            raise _unauthorized(
                f"without a token, a node serves only its own user (uid {os.getuid()}) and root; "
                "start it with --auth-token-file to let other users in"
            )
        return _unrestricted(request, "local")

    def _check_host(self, request: web.Request) -> None:
        hosts = request.headers.getall("Host", [])
        if len(hosts) != 1 or not self._is_ours(hosts[0]):
            raise ProblemError(403, "this node does not accept that host name; use its address", field="Host")

    def _is_ours(self, host: str) -> bool:
        try:
            name = urlsplit(f"//{host}").hostname or ""
        except ValueError:
            return False
        return name.lower() in self._names or _is_address(name)  # an address cannot be rebound by DNS

    def _check_origin(self, request: web.Request) -> None:
        origin = request.headers.get("Origin")
        if origin is not None and _authority(origin) != request.headers["Host"]:
            raise ProblemError(403, "requests from pages of other sites are refused", field="Origin")
        site = request.headers.get("Sec-Fetch-Site")
        if site not in (None, "same-origin", "none") and not _follows_a_link(request):
            raise ProblemError(403, "requests from pages of other sites are refused", field="Sec-Fetch-Site")

    @staticmethod
    def _check_certificate(request: web.Request) -> None:
        """Rejects a client without a certificate. The handshake has already verified any certificate against the CA."""
        if not certificate_of(request):
            raise ProblemError(
                403, "this is for nodes: it needs a certificate of the cluster's CA", field="(connection)"
            )

    async def _is_own_account(self, request: web.Request) -> bool:
        """Whether the node's account or root makes the request itself, over loopback."""
        is_local = sender.is_loopback(request) and not _came_through_proxy(request)
        return is_local and await self._owner(request) in (os.getuid(), 0)

    async def _owner(self, request: web.Request) -> int | None:
        """The uid at the other end of a connection from this machine, or None if it is unknown."""
        connection = request.transport
        if connection is None:
            return None
        if connection not in self._owners:
            ends = (connection.get_extra_info("peername"), connection.get_extra_info("sockname"))
            self._owners[connection] = await owner_of(*ends) if all(ends) else None
        return self._owners[connection]


def _check_small(request: web.Request) -> None:
    """Keeps a caller without credentials from making the node buffer a large body."""
    if request.body_exists and (request.content_length is None or request.content_length > OPEN_BODY_BYTES):
        raise ProblemError(413, f"needs a Content-Length of at most {OPEN_BODY_BYTES}", field="(body)")


def _check_role(caller: Caller, needed: Permission) -> None:
    if caller.role >= needed or caller.via == "cluster":
        return
    if needed is NODE:
        raise ProblemError(403, "this is for nodes: it needs the cluster's token", field="Authorization")
    who = caller.name or "the caller"
    detail = f"this needs the role {needed.label}, and {who} has the role {caller.role.label}"
    raise ProblemError(403, detail, field="Authorization")


def _credential(needed: Permission) -> str:
    return "the cluster's token" if needed is NODE else f"a token with the role {needed.label}, or the cluster's token"


def _unauthorized(detail: str, field: str = "Authorization") -> ProblemError:
    return ProblemError(401, detail, field=field, headers={"WWW-Authenticate": "Bearer"})


def _not_served_here(given: str) -> ProblemError:
    """The response of an untrusted node to its jobs and to users, for whom it can do nothing in the cluster."""
    if given.startswith(JOB_TOKEN_PREFIX):
        detail = "this job runs on an untrusted node, where it cannot use the cluster; submit it with --trusted-only"
    else:
        exposed = ". The owner of this machine may have read the token that you sent" if given else ""
        detail = f"this is an untrusted node; {_ELSEWHERE}{exposed}"
    return ProblemError(403, detail, field=UNTRUSTED)


def _unrestricted(request: web.Request, via: Via) -> Caller:
    """The caller of a request that may do anything: the one that a node forwards it for, or else an admin."""
    if (forwarded := request.headers.get(caller_header.HEADER)) is not None:
        return caller_header.decode(forwarded)
    return Caller(submitter.name_in(request.headers.get(submitter.HEADER)), Role.ADMIN, via, request.remote or "")


@lru_cache(maxsize=16)
def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def _came_through_proxy(request: web.Request) -> bool:
    names = [name.lower() for name in request.headers]
    return any(name in PROXY_HEADERS or name.startswith(PROXY_HEADER_PREFIX) for name in names)


def _follows_a_link(request: web.Request) -> bool:
    """Whether a user followed a link to the dashboard, for example from another node's. This is safe, because the page
    is static, cannot be framed, and changes nothing without user input."""
    how = (request.headers.get("Sec-Fetch-Mode"), request.headers.get("Sec-Fetch-Dest"))
    return request.method == "GET" and request.path == "/dashboard" and how == ("navigate", "document")


def _authority(origin: str) -> str:
    """Host and port of an Origin; empty, which matches no Host, if it is invalid."""
    try:
        return urlsplit(origin).netloc
    except ValueError:
        return ""


def check_not_removed(request: web.Request, context: Context) -> None:
    """Raises Problem (403) for a removed node (`p2p.cluster.lock_out`), and records the attempt for an alert."""
    lock_out = context.peers.lock_out
    if not lock_out.nodes and not lock_out.certificates:
        return
    certificate = certificate_id(presented) if (presented := certificate_of(request)) else ""
    node = request.headers.get(ASKER) or lock_out.certificates.get(certificate, "")  # a link names its node later
    if why := lock_out.why_rejected(node, certificate):
        context.cluster.refused.note(node, why)
        raise ProblemError(403, f"node {node[:80]} is locked out: {why}", field=REMOVED)


def check_release(request: web.Request, context: Context) -> None:
    """Raises Problem (403) for a client or a node that is older than the previous release. Gossip stays open, because
    it is where a node shows that it has been upgraded."""
    level = request.headers.get(LEVEL_HEADER, "")
    if level.isdecimal() and len(level) < 9 and int(level) < PREVIOUS_LEVEL:
        raise ProblemError(403, too_old("the client"), field=LEVEL_HEADER)
    node = request.headers.get(ASKER)
    if node is not None and node in context.cluster.gossip.outdated and request.path not in _BEFORE_JOINING:
        raise ProblemError(403, too_old(f"node {node[:80]}"), field=OUTDATED)


def check_name_is_trusted(request: web.Request, context: Context) -> None:
    """Raises Problem (403) for a node with the cluster token that has the name of an untrusted node."""
    if untrusted.is_untrusted(context.access, node := request.headers[ASKER]):
        why = f"an untrusted node has this name. Give it another, or run p2pctl nodes remove {node} and then readmit it"
        context.cluster.refused.note(node, why)
        raise ProblemError(403, f"node {node} is rejected: {why}", field=REMOVED)


def certificate_of(request: web.Request) -> dict[str, Any] | None:
    """The client's certificate, which the handshake has verified against the CA."""
    return request.transport.get_extra_info("peercert") if request.transport else None
