"""The metadata services of AWS, Google Cloud and Azure on loopback, as their documentation describes them."""

from __future__ import annotations

import json
import threading
import time
from contextlib import contextmanager
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Metadata:
    """`reclaimed_at` is a unix time. `events` are further Azure events, and `override` replaces every response."""

    def __init__(self):
        self.url, self.token, self.reclaimed_at, self.events, self.override = "", "first", None, [], None

    def respond(self, method, target, headers):
        path, _, query = target.partition("?")
        if path.startswith("/latest/"):
            return self._aws(method, path, headers)
        if path == "/computeMetadata/v1/instance/preempted":
            is_allowed = headers["Metadata-Flavor"] == "Google"
            return (200, "TRUE" if self.reclaimed_at else "FALSE") if is_allowed else (403, "")
        if headers["Metadata"] != "true" or "api-version=" not in query:
            return 400, ""
        if path == "/metadata/instance/compute/name":
            return (200, "pool_3") if "format=text" in query else (400, "")
        own = [azure_event("Preempt", "pool_3", self.reclaimed_at)] if self.reclaimed_at else []
        document = {"DocumentIncarnation": 1, "Events": [*self.events, *own]}
        return (200, json.dumps(document)) if path == "/metadata/scheduledevents" else (404, "")

    def _aws(self, method, path, headers):
        if (method, path) == ("PUT", "/latest/api/token"):
            return (
                (200, self.token)
                if 0 < int(headers["X-aws-ec2-metadata-token-ttl-seconds"] or 0) <= 21_600
                else (400, "")
            )
        if headers["X-aws-ec2-metadata-token"] != self.token:
            return 401, ""
        if path != "/latest/meta-data/spot/instance-action" or not self.reclaimed_at:
            return 404, ""
        at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(self.reclaimed_at))
        return 200, json.dumps({"action": "terminate", "time": at})


def azure_event(kind, machine, at):
    not_before = formatdate(at, usegmt=True) if at else ""
    status = "Scheduled" if at else "Started"
    return {"EventId": "1", "EventType": kind, "Resources": [machine], "EventStatus": status, "NotBefore": not_before}


@contextmanager
def metadata_service():
    metadata = Metadata()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            status, body = metadata.override or metadata.respond(self.command, self.path, self.headers)
            self.send_response(status)
            self.send_header("Location", f"{metadata.url}/elsewhere")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body.encode())

        do_PUT = do_GET

        def log_message(self, *_): ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        metadata.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield metadata
        finally:
            server.shutdown()
