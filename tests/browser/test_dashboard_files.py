"""The dashboard's static files and security headers, tested without a browser."""

from __future__ import annotations

import gzip

from p2p.api import dashboard
from tests.support.nodes import NodeProcess


def test_security_headers_restrict_the_page(node: NodeProcess) -> None:
    status, headers, text = node.exchange("GET", "/dashboard")
    assert status == 200
    assert headers["content-type"] == "text/html; charset=utf-8"
    policy = dict(part.strip().split(" ", 1) for part in headers["content-security-policy"].split(";"))
    nothing = ("default-src", "form-action", "base-uri", "frame-ancestors", "trusted-types")
    assert {name: policy.pop(name) for name in nothing} == dict.fromkeys(nothing, "'none'")
    ours = ("script-src", "style-src", "img-src", "connect-src")
    assert {name: policy.pop(name) for name in ours} == dict.fromkeys(ours, "'self'")
    assert policy == {"require-trusted-types-for": "'script'"}
    assert (headers["x-content-type-options"], headers["referrer-policy"]) == ("nosniff", "no-referrer")
    assert " style=" not in text
    assert "<script>" not in text
    for name in dashboard.assets():
        assert f'/dashboard/{name}"' in text or name == "index.html", f"{name} is not loaded ahead"


def test_files_are_cached_and_compressed(node: NodeProcess) -> None:
    path = "/dashboard/app.js"
    status, headers, _ = node.exchange("GET", path)
    assert (status, headers["cache-control"], headers["vary"]) == (200, "no-cache", "Accept-Encoding")
    again, _, nothing = node.exchange("GET", path, headers={"If-None-Match": headers["etag"]})
    assert (again, nothing) == (304, "")
    packed = dashboard.assets()["app.js"]
    assert gzip.decompress(packed.packed) == packed.body
    _, headers, _ = node.exchange("GET", path, headers={"Accept-Encoding": "gzip"})
    assert (headers["content-encoding"], int(headers["content-length"])) == ("gzip", len(packed.packed))
    assert node.exchange("GET", "/dashboard/none.js")[0] == 404
    assert node.exchange("GET", "/dashboard/..%2f__init__.py")[0] == 404
    assert node.exchange("POST", "/dashboard")[0] == 405


def test_cross_site_navigation_is_allowed_to_the_dashboard_only(node: NodeProcess) -> None:
    """The page of another node links here when that node is lost."""
    followed = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate", "Sec-Fetch-Dest": "document"}
    assert node.exchange("GET", "/dashboard", headers=followed)[0] == 200
    assert node.exchange("GET", "/nodes", headers=followed)[0] == 403
    assert node.exchange("GET", "/dashboard/app.js", headers=followed)[0] == 403
    assert node.exchange("GET", "/dashboard", headers={**followed, "Sec-Fetch-Dest": "iframe"})[0] == 403
    assert node.exchange("GET", "/dashboard", headers={**followed, "Host": "evil.example"})[0] == 403


def test_brief_status_omits_peers_loops_and_queue(node: NodeProcess) -> None:
    """The status that the page polls must not grow with the number of nodes."""
    status, told = node.request("GET", "/status?brief=1")
    assert status == 200
    assert {"node_id", "role", "leader_id", "term", "voters", "not_ready", "time", "as_of"} <= set(told)
    assert not {"peers", "loops", "work_queue"} & set(told)
    assert node.request("GET", "/status?brief=yes")[0] == 422
