"""``/dashboard``: the web page, served by every node from the package.

The page is plain files beside this module: no build step, nothing fetched from elsewhere. It holds no secret, so it is
open without the token; its data comes from the API, as for any client, with the token that a person typed in.

Decides what a browser may do with the page. Its policy allows scripts and styles of this node only, no inline ones, no
frames, no forms, no requests to other hosts, and no function that takes markup (Trusted Types): a job named
``<script>`` is shown by ``textContent``, and if that were forgotten somewhere, the browser would refuse
(W3C, "Content Security Policy Level 3"; "Trusted Types", §2). What the page requests and shows is in the scripts: begin
with ``app.js``.
"""

from __future__ import annotations

import gzip
import hashlib
import re
from dataclasses import dataclass
from functools import cache
from importlib import resources

from aiohttp import web

from p2p.api.server.errors import Problem
from p2p.api.server.operation import ETAG, IF_NONE_MATCH, UNCHANGED, DeclaredAnswer, operation

routes = web.RouteTableDef()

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
    "Cache-Control": "no-cache",  # cached, but checked each time: no browser mixes old and new files
    "Vary": "Accept-Encoding",
}


def _file_answers(media: str) -> dict[int, DeclaredAnswer]:
    return {
        200: DeclaredAnswer(media=media, about="compressed if the browser accepts that", headers=(ETAG,)),
        304: UNCHANGED,
    }


@dataclass(frozen=True, slots=True)
class Asset:
    """One file of the page, as it is sent."""

    body: bytes
    packed: bytes
    etag: str
    type: str


# Comments on lines of their own, and indentation: a tenth of the page, which no browser needs.
_FOR_READERS = re.compile(rb"^ *//.*$|^ */\*(?s:.*?)\*/$|^ +", re.MULTILINE)


def _for_browsers(source: bytes) -> bytes:
    """The file without what is for its readers only. A browser tells of errors by line: each stays where it is."""
    return _FOR_READERS.sub(lambda found: b"\n" * found[0].count(b"\n"), source)


@cache
def assets() -> dict[str, Asset]:
    """Every file of the page by name. Reads the disk once, when the node starts."""
    found = {}
    for file in resources.files(__name__).iterdir():
        kind = TYPES.get(f".{file.name.rpartition('.')[2]}")
        if kind is not None:
            body = _for_browsers(file.read_bytes())
            etag = hashlib.sha256(body).hexdigest()[:20]
            found[file.name] = Asset(body, gzip.compress(body, 9, mtime=0), etag, kind)
    return found


@routes.get("/dashboard")
@operation("dashboard", _file_answers(TYPES[".html"]), query=None, headers=(IF_NONE_MATCH,))
async def page(request: web.Request) -> web.Response:
    """The web page: the cluster, the queue, jobs and their logs, events, and buttons for operators."""
    return _send(request, PAGE)


@routes.get("/dashboard/{asset}")
@operation(
    "dashboardFile",
    _file_answers("*/*"),
    query=None,
    headers=(IF_NONE_MATCH,),
    path={"asset": ("the file's name", {"type": "string", "minLength": 1})},
    problems=(404,),
)
async def asset(request: web.Request) -> web.Response:
    """A script, a style sheet or a picture of the web page."""
    return _send(request, request.match_info["asset"])


def _send(request: web.Request, name: str) -> web.Response:
    found = assets().get(name)
    if found is None:
        raise Problem(404, f"the dashboard has no file {name[:80]!r}", field="asset")
    packed = "gzip" in request.headers.get("Accept-Encoding", "")
    headers = {**HEADERS, "ETag": f'"{found.etag}{"-gz" if packed else ""}"'}
    if headers["ETag"] in request.headers.get("If-None-Match", ""):
        return web.Response(status=304, headers=headers)
    if packed:
        headers["Content-Encoding"] = "gzip"
    body = found.packed if packed else found.body
    return web.Response(body=body, content_type=found.type, charset="utf-8", headers=headers)
