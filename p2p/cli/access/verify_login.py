"""The requests of ``p2pctl login``: fetch the CA that has a known fingerprint, and check the token."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from coordination.errors import NodeUnreachable, Refused
from coordination.http import authority
from coordination.http.endpoint import NOT_TLS, UNTRUSTED, Endpoint
from coordination.http.target import Target
from p2p.cli.call import Invocation, warn
from p2p.cli.client import CONNECT_SECONDS
from p2p.cli.output import terminal
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable

_NETWORK = "check the addresses, and that this machine can reach them (VPN, firewall or ssh tunnel)"
_NEW_LINE = "ask an admin of the cluster for a new login command"


def fetch_ca(call: Invocation, urls: Sequence[str], pins: Sequence[str]) -> str:
    """The certificates with these fingerprints, as PEM text, from the first node that has any. Raises CliError."""
    failures: list[CliError] = []
    for node in map(Endpoint.parse, urls):
        try:
            with terminal.busy(f"waiting for {node.url}"):
                offered = authority.download(node, call.timeout or CONNECT_SECONDS)
        except NodeUnreachable as error:
            plain = "the node does not use TLS, so the token was not sent; " + _NEW_LINE
            failures.append(TargetUnreachable(str(error), plain if NOT_TLS in error.tls_faults else _NETWORK))
            continue
        except Refused as error:
            hint = "get ca.pem from an admin, and pass it with --ca FILE"
            failures.append(CommandFailed(error.detail, hint if error.status in (401, 404) else ""))
            continue
        if any(pin in offered for pin in pins):
            _report_differences(list(offered), pins)
            return "".join(pem for fingerprint, pem in offered.items() if fingerprint in pins)
        if former := _former_ca(node, pins, call.timeout or CONNECT_SECONDS):
            return former
        failures.append(
            CommandFailed(
                f"the CA of {node.url} does not have the given fingerprint, so the token was not sent",
                f"this is another cluster, its CA was replaced, or the connection is intercepted; {_NEW_LINE}",
            )
        )
    responded = [failure for failure in failures if isinstance(failure, CommandFailed)]
    raise (
        responded[0]
        if responded
        else TargetUnreachable("; ".join(failure.sentence for failure in failures), failures[0].hint)
    )


def _former_ca(node: Endpoint, pins: Sequence[str], seconds: float) -> str:
    """The cluster token may have been rotated since the login line was made. The next command stores the new CA."""
    with suppress(NodeUnreachable, Refused):
        offered = authority.download(node, seconds, former=True)
        return "".join(pem for fingerprint, pem in offered.items() if fingerprint in pins)
    return ""


def _report_differences(offered: Sequence[str], pins: Sequence[str]) -> None:
    for pin in pins:
        if pin not in offered:
            warn(f"the cluster has no CA with the fingerprint {pin}, so that CA is not stored")
    if any(fingerprint not in pins for fingerprint in offered):
        warn(
            "the cluster has a further CA, which this login does not trust; if the CA is being replaced, "
            "log in again with the new fingerprint and --keep-token"
        )


def identity(call: Invocation, urls: Sequence[str], token: str | None, ca: str | None) -> dict[str, Any]:
    """The response of ``/whoami``. Raises CliError."""
    target = Target(tuple(urls), token, ca)
    try:
        found = call.client(target).get("/whoami")
    except TargetUnreachable as error:
        if UNTRUSTED in error.tls_faults and target.verifies_by_token:
            raise _rejected(token, "the node has another cluster token, so this one was not sent") from None
        hint = _NETWORK
        if UNTRUSTED in error.tls_faults:
            hint = f"the token was not sent; {_NEW_LINE}" if ca else "add the cluster's --ca-fingerprint, or --ca FILE"
        raise TargetUnreachable(error.sentence, hint) from None
    except CommandFailed as error:
        if error.status != 401:
            raise
        raise _rejected(token, error.sentence) from None
    if found["via"] == "anonymous":
        raise _rejected(token, "it is not valid")
    if token and found["via"] == "local":
        warn("this cluster has no token, so the given one was not checked")
    return found


def _rejected(token: str | None, why: str) -> CommandFailed:
    if token is None:
        return CommandFailed("the cluster needs a token", "pass it with --token, or on stdin", status=401)
    return CommandFailed(
        f"the cluster rejected the token: {why}", f"check that all of it was copied, or {_NEW_LINE}", status=401
    )
