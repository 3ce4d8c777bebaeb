"""Filters the headers that pass through a tunnel.

Hop-by-hop headers are dropped (RFC 9110 §7.6.1), and so are those that the first node has checked (Origin, cookies, the
token). The other node would check them against its own name and reject the request.
"""

from __future__ import annotations

from collections.abc import Iterable

Headers = tuple[tuple[str, str], ...]

HOP_BY_HOP = frozenset({
    "connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection", "te", "trailer",
    "transfer-encoding", "upgrade",
})  # fmt: skip
_OF_A_REQUEST = HOP_BY_HOP | {
    "host", "content-length", "expect", "authorization", "cookie", "origin", "referer", "sec-fetch-site",
    "sec-fetch-mode", "sec-fetch-dest", "sec-fetch-user",
}  # fmt: skip


def of_request(headers: Iterable[tuple[str, str]]) -> Headers:
    return without(headers, _OF_A_REQUEST)


def of_answer(headers: Iterable[tuple[str, str]]) -> Headers:
    return without(headers, HOP_BY_HOP)


def without(headers: Iterable[tuple[str, str]], stay: frozenset[str]) -> Headers:
    """All headers but those in `stay` (in lower case) and those that the Connection header names."""
    pairs = list(headers)
    named = {
        token.strip().lower() for name, value in pairs if name.lower() == "connection" for token in value.split(",")
    }
    return tuple((name, value) for name, value in pairs if name.lower() not in stay and name.lower() not in named)
