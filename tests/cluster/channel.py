"""A mock of a chat channel's webhook."""

from __future__ import annotations

import http.server
import json
import threading
from pathlib import Path
from typing import Any

from tests.support.nodes import NodeProcess

SECRET = "T0KEN-of-the-channel"


class Channel:
    """Records posts and responds with `status`."""

    def __init__(self) -> None:
        self.posts: list[dict[str, Any]] = []
        self.status = 200
        channel = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                assert "Authorization" not in self.headers
                if channel.status == 200:
                    channel.posts.append(body["metadata"]["event_payload"])
                self.send_response(channel.status)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_address[1]}/services/{SECRET}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def told(self, alert: str) -> list[str]:
        """The states that were posted for this alert, in order."""
        return [post["state"] for post in self.posts if post["alert"] == alert]

    def file(self, folder: Path) -> str:
        """Write the file for ``alerts.webhook_file`` and return its path."""
        folder.mkdir(parents=True, exist_ok=True)
        file = folder / "webhooks"
        file.write_text(f"# the operators' channel\n{self.url}\n")
        file.chmod(0o600)
        return str(file)


def kept(node: NodeProcess) -> dict[str, bool]:
    """The active alerts in the node's alerts.json, each with whether it has been sent."""
    try:
        rows = json.loads((node.data / "alerts.json").read_text())
        return {row["alert"]: row["told"] for row in rows if "alert" in row}
    except (OSError, ValueError):
        return {}


def no_secret(node: NodeProcess) -> None:
    """Assert that the webhook's URL appears in no log, response or stored file."""
    assert node.log_text
    for file in (node.folder / "p2p.log", *node.logs.iterdir(), node.data / "alerts.json"):
        assert SECRET not in file.read_text(errors="replace"), file
    for path in ("/status", "/metrics", "/work_queue_status", "/daemons") if node.running else ():
        assert SECRET not in json.dumps(node.request("GET", path)[1])
