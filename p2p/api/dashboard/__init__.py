"""``/dashboard``: the web UI, which every node serves.

It consists of static files beside this module, with no build step or external resources; start with ``app.js``. The
files hold no secret, so they need no token. The data comes from the API, with the token that the user enters.

The Content Security Policy allows only this node's scripts and styles, and forbids inline code, frames, forms and
requests to other hosts. Trusted Types disables every function that accepts markup, so a job named ``<script>`` cannot
inject code even if a script fails to use ``textContent``.
"""

from __future__ import annotations

import gzip
import hashlib
import re
from dataclasses import dataclass
from functools import cache
from importlib import resources

from aiohttp import web

from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import ETAG, IF_NONE_MATCH, UNCHANGED, DeclaredAnswer, operation
from p2p.api.server.policy import LOCAL, OPEN, Policy, Routes

routes = Routes()

PAGE = "index.html"
TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
POLICY = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self'",
        "connect-src 'self'",
        "form-action 'none'",
        "base-uri 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
        "trusted-types 'none'",
    )
)
HEADERS = {
    "Content-Security-Policy": POLICY,
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-cache",  # revalidated each time, so old and new files never mix
    "Vary": "Accept-Encoding",
}


def _file_answers(media: str) -> dict[int, DeclaredAnswer]:
    return {
        200: DeclaredAnswer(media=media, about="the file, compressed if the client accepts gzip", headers=(ETAG,)),
        304: UNCHANGED,
    }


@dataclass(frozen=True, slots=True)
class Asset:
    """One static file, ready to send."""

    body: bytes
    packed: bytes
    etag: str
    type: str


# Comments and indentation, which make up a tenth of the files' size.
_FOR_READERS = re.compile(rb"^ *//.*$|(?<=[;,]) // .*$|^ */\*(?s:.*?)\*/$|^ +", re.MULTILINE)


def _for_browsers(source: bytes) -> bytes:
    """Strips comments and indentation, but keeps the line numbers for the browser's error messages."""
    return _FOR_READERS.sub(lambda found: b"\n" * found[0].count(b"\n"), source)


@cache
def assets() -> dict[str, Asset]:
    """Returns the static files by name. They are read once, when the node starts."""
    found = {}
    for file in resources.files(__name__).iterdir():
        kind = TYPES.get(f".{file.name.rpartition('.')[2]}")
        if kind is not None:
            body = _for_browsers(file.read_bytes())
            etag = hashlib.sha256(body).hexdigest()[:20]
            found[file.name] = Asset(body, gzip.compress(body, 9, mtime=0), etag, kind)
    return found


@routes.get("/dashboard", Policy(OPEN, LOCAL))
@operation("dashboard", _file_answers(TYPES[".html"]), query=None, headers=(IF_NONE_MATCH,))
async def page(request: web.Request) -> web.Response:
    """Serves the dashboard, which shows the cluster, the queue, jobs, logs and events."""
    return _send(request, PAGE)


@routes.get("/dashboard/{asset}", Policy(OPEN, LOCAL))
@operation(
    "dashboardFile",
    _file_answers(", ".join(TYPES.values())),
    query=None,
    headers=(IF_NONE_MATCH,),
    path={"asset": ("the file's name", {"type": "string", "minLength": 1})},
    problems=(404,),
)
async def asset(request: web.Request) -> web.Response:
    """Serves a script, style sheet or image of the dashboard."""
    return _send(request, request.match_info["asset"])


def _send(request: web.Request, name: str) -> web.Response:
    found = assets().get(name)
    if found is None:
        raise ProblemError(404, f"the dashboard has no file {name[:80]!r}", field="asset")
    packed = "gzip" in request.headers.get("Accept-Encoding", "")
    headers = {**HEADERS, "ETag": f'"{found.etag}{"-gz" if packed else ""}"'}
    if headers["ETag"] in request.headers.get("If-None-Match", ""):
        return web.Response(status=304, headers=headers)
    if packed:
        headers["Content-Encoding"] = "gzip"
    body = found.packed if packed else found.body
    return web.Response(body=body, content_type=found.type, charset="utf-8", headers=headers)
