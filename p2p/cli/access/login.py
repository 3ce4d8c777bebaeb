"""``login`` and ``logout``: store and delete the context of a cluster."""

from __future__ import annotations

import getpass
import os
import re
import sys
import unicodedata
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer
import typer.core

from config import contexts
from config.access import DEFAULT_PORT, USER_PREFIX, SettingsError, is_cluster_token, read_token
from config.contexts import ClusterContext
from coordination.errors import InvalidInput
from coordination.http import authority
from coordination.http.endpoint import Endpoint
from p2p.cli.access import verify_login
from p2p.cli.access.contexts import warn_of_variables
from p2p.cli.call import CommandResult, Invocation, a_context, argument, command, flag, option, usage_errors
from p2p.cli.output import terminal
from p2p.cli.output.shapes import plain
from p2p.system.errors import Usage

app = typer.Typer()
MAX_TOKEN_CHARS = 4096
_ODD_SPACE = re.compile(r"[^\S ]+")  # a shell does not split words at a no-break space
_OPTION = re.compile("^[-\u2010-\u2015\u2212]+(?=[a-z])")
_LONG_DASH, _HYPHEN = re.compile("[\u2013\u2014]"), re.compile("[\u2010\u2011\u2212]")
_CURLY_QUOTES = "\u2018\u2019\u201c\u201d\u201e\u00ab\u00bb"
_AROUND = "\"'`<>()*.,;!"


class _Pasted(typer.core.TyperCommand):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        return super().parse_args(ctx, _repaired(args, verbatim=("--ca", "--token-file")))


@command(app, "login", cls=_Pasted)
def login(
    call: Invocation,
    addresses: Annotated[
        list[str] | None,
        argument("URL[,URL…]", f"URLs of the cluster's nodes, or their hosts (default port: {DEFAULT_PORT})."),
    ] = None,
    fingerprints: Annotated[
        list[str] | None,
        option(
            "--ca-fingerprint",
            "sha256:HEX",
            "Fingerprint of the cluster's CA. Can be repeated while the CA is being replaced.",
        ),
    ] = None,
    ca_file: Annotated[
        Path | None, option("--ca", "FILE", "File with the cluster's CA, which is then not fetched.")
    ] = None,
    token: Annotated[
        str | None, option("--token", "TOKEN", "Your token (default: read from stdin, or from a prompt).")
    ] = None,
    keep_token: Annotated[
        bool, flag("--keep-token", "Keep the context's token, and change its URLs or its CA.")
    ] = False,
    name: Annotated[str | None, option("--name", "NAME", "Name of the context (default: the first host).")] = None,
) -> CommandResult:
    """Log in to a cluster, and make it the current context.

    Fetches the cluster's CA and compares it with the fingerprint before the token is sent. The cluster token needs no
    fingerprint. The URLs, the token and the CA are stored in ~/.config/p2p, where p2pctl and the Python client find
    them. `p2pctl cluster users add` prints a complete login command. On a machine with other users, omit --token and
    paste the token at the prompt.
    """
    token_file, name = call.token_file, _bare(name or call.context or "")
    if (token is not None) + (token_file is not None) + keep_token > 1:
        raise Usage("give only one of --token, --token-file and --keep-token")
    with usage_errors():
        pins = [authority.parse_fingerprint(part) for part in _parts(fingerprints or ())]
        old = _context_to_renew(name) if keep_token else None
        ca = _read_ca(ca_file, pins) if ca_file else old.ca if old and not pins else None
        addresses = [*(addresses or ()), *filter(None, [call.url])]
        if old and not addresses:  # with a CA, the cluster may have switched to TLS since the last login
            addresses = _addresses(old.urls) if pins or ca else list(old.urls)
        _urls(addresses, tls=bool(pins or ca))  # an invalid URL is reported before the prompt
        token = old.token if old else read_token({}, token_file) or _token(token)
        urls = _urls(addresses, tls=bool(pins or ca), implied_ca=bool(token and is_cluster_token(token)))
        name = old.name if old else name or _default_name(urls)
        replaces = contexts.path_of(name).exists()
        ca = ca or (verify_login.fetch_ca(call, urls, pins) if pins else None)
        if old and not (set(_addresses(urls)) <= set(_addresses(old.urls)) or (ca and ca == old.ca)):
            raise Usage(f"--keep-token: change either the URLs or the CA of the context {name!r}, or give the token")
        identity = verify_login.identity(call, urls, token, ca)
        contexts.save(name, urls, token, ca)
    warn_of_variables(name)
    user, role = identity["user"], identity["role"]
    who = f" as {plain(role)}" if role else ""
    if identity["via"] == "token":
        who = f" as {plain(user)} ({plain(role)})"
    saved = f"{'replaced' if replaces else 'created'} the context {name!r}, which is now the current one"
    return CommandResult({"context": name, "urls": urls, "user": user, "role": role}, [f"logged in{who}; {saved}"])


@command(app, "logout", remote=False)
def logout(
    call: Invocation,
    name: Annotated[str | None, argument("[NAME]", "Context to delete (default: the one in use).", a_context)] = None,
) -> CommandResult:
    """Delete a context and its token from this machine. The token stays valid until it expires or is revoked."""
    with usage_errors():
        name = name or call.context or os.environ.get(contexts.VARIABLE) or contexts.current_name()
        if not name:
            raise Usage("there is no current context", "name one of those that `p2pctl cluster context list` shows")
        contexts.remove(name)
    return CommandResult({"context": name}, [f"deleted the context {name!r} and its token from this machine"])


def _parts(values: Sequence[str]) -> list[str]:
    """The items of comma-separated lists."""
    return [part for value in values for item in value.split(",") if (part := _bare(item))] or [""] * bool(values)


def _urls(addresses: Sequence[str], *, tls: bool, implied_ca: bool = False) -> list[str]:
    """Complete URLs without duplicates. An invalid word is not quoted, because it may be a part of the token."""
    if not addresses:
        raise Usage("URL is missing", "paste the whole line that `p2pctl cluster users add` printed")
    urls = []
    for number, word in enumerate(_parts(addresses), 1):
        text = word.partition("|")[0]  # Slack writes a link as <URL|label>
        if text.startswith(USER_PREFIX) or text.lower().startswith("sha256:"):
            raise Usage(f"put {'--token' if text.startswith(USER_PREFIX) else '--ca-fingerprint'} before its value")
        if "//" not in text and not text.rstrip("/").rpartition("]")[2].count(":"):
            text = f"{text.rstrip('/')}:{DEFAULT_PORT}"
        try:
            node = Endpoint.parse(text, default_scheme="https" if tls or implied_ca else "http")
        except InvalidInput:
            raise Usage(f"URL number {number} is not a node URL such as https://gpu-01:{DEFAULT_PORT}") from None
        if tls and node.tls is None:
            raise Usage(f"{node.url} is unencrypted, although the cluster has a CA", f"use https://{node.address}")
        urls.append(node.url)
    if len({url.partition(":")[0] for url in urls}) > 1:
        raise Usage("the URLs mix http:// and https://", "start each of them with the same scheme")
    return list(dict.fromkeys(urls))


def _addresses(urls: Sequence[str]) -> list[str]:
    return [url.rpartition("//")[2] for url in urls]


def _read_ca(path: Path, pins: Sequence[str]) -> str:
    """The certificates in the file, or only those with the given fingerprints."""
    try:
        with path.expanduser().open("rb") as file:
            found = authority.certificates(file.read(authority.MAX_BYTES))
    except OSError as error:
        raise Usage(f"--ca {path}: {error.strerror}") from None
    if not found:
        raise Usage(f"--ca {path}: the file contains no certificate in PEM format")
    if missing := [pin for pin in pins if pin not in found]:
        raise Usage(f"--ca {path}: no certificate in the file has the fingerprint {missing[0]}")
    return "".join(pem for fingerprint, pem in found.items() if not pins or fingerprint in pins)


def _token(given: str | None) -> str | None:
    """The token from ``--token``, a prompt or stdin. It is None for a cluster without a token."""
    if given is None or given == "-":
        try:
            typed = getpass.getpass("Token: ") if terminal.is_terminal(sys.stdin) else sys.stdin.read(MAX_TOKEN_CHARS)
        except EOFError:
            typed = ""
        given = " ".join(_repaired([typed]))
    return (_bare(given) if _bare(given).startswith(USER_PREFIX) else given.strip()) or None


def _context_to_renew(name: str) -> ClusterContext:
    if not (chosen := name or os.environ.get(contexts.VARIABLE) or contexts.current_name()):
        raise Usage("--keep-token: there is no current context", "name one with --name")
    return contexts.load(chosen)


def _default_name(urls: Sequence[str]) -> str:
    """The first host, with its port if a different cluster has that name."""
    first = Endpoint.parse(urls[0])
    name = contexts.name_from(first.host)
    with suppress(SettingsError):
        if not set(_addresses(urls)) & set(_addresses(contexts.load(name).urls)):
            return contexts.name_from(first.address)
    return name


def _repaired(words: Sequence[str], *, verbatim: Collection[str] = ()) -> list[str]:
    """Undo the changes that a chat, an email or a word processor made to the spaces, dashes and quotes of a command
    line. The values of the options in `verbatim`, which are file names, are kept."""
    result: list[str] = []
    for word in words:
        if (result and result[-1] in verbatim) or ("=" in word and word.partition("=")[0] in verbatim):
            result.append(word)
            continue
        visible = "".join(char for char in word if unicodedata.category(char) != "Cf" and char not in _CURLY_QUOTES)
        result += [_with_hyphens(part) for part in _ODD_SPACE.split(visible) if part or not word]
    return result


def _bare(value: str) -> str:
    """A value without the markup and punctuation of the sentence around it."""
    return value.strip().strip(_AROUND)


def _with_hyphens(word: str) -> str:
    return word if word.isascii() else _HYPHEN.sub("-", _LONG_DASH.sub("--", _OPTION.sub("--", word)))
