"""The read requests of Azure Blob Storage on loopback, for one container."""

from __future__ import annotations

import threading
import zlib
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

KEY, MODIFIED = "bW9jaw==", "Thu, 01 Jan 2026 00:00:00 GMT"


def _listing(blobs, prefix):
    entries = "".join(
        f"<Blob><Name>{name}</Name><Properties><Last-Modified>{MODIFIED}</Last-Modified><Etag>{zlib.crc32(data)}</Etag>"
        f"<Content-Length>{len(data)}</Content-Length><BlobType>BlockBlob</BlobType></Properties><Metadata/></Blob>"
        for name, data in blobs.items()
        if name.startswith(prefix)
    )
    return f'<EnumerationResults ContainerName="box"><Blobs>{entries}</Blobs><NextMarker/></EnumerationResults>'


@contextmanager
def blob_service(blobs):
    """Serves `blobs` as the container ``box``, and yields the variables for adlfs. They include a key, because the
    driver would otherwise request credentials from the cloud's metadata service."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            url = urlsplit(self.path)
            query, data = parse_qs(url.query), blobs.get(unquote(url.path).removeprefix("/account/box/"))
            if query.get("comp") == ["list"]:
                listing = _listing(blobs, query.get("prefix", [""])[0])
                self.respond(200, listing.encode(), {"Content-Type": "application/xml"})
            elif data is None:
                self.respond(404, b"", {"x-ms-error-code": "BlobNotFound"})
            else:
                headers = {"ETag": f'"{zlib.crc32(data)}"', "Last-Modified": MODIFIED, "x-ms-blob-type": "BlockBlob"}
                headers["Content-Range"] = f"bytes 0-{len(data) - 1}/{len(data)}"
                self.respond(206 if self.headers["x-ms-range"] else 200, data, headers)

        do_HEAD = do_GET

        def respond(self, status, body, headers):
            self.send_response(status)
            for name, value in {**headers, "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body if self.command == "GET" else b"")

        def log_message(self, *_): ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        endpoint = f"http://127.0.0.1:{server.server_port}/account"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield {
                "AZURE_STORAGE_CONNECTION_STRING": f"AccountName=account;AccountKey={KEY};BlobEndpoint={endpoint}",
                "AZURE_STORAGE_ACCOUNT_KEY": KEY,
            }
        finally:
            server.shutdown()
