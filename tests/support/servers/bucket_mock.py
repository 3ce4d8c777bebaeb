"""The read requests of S3, Google Cloud Storage and Azure Blob Storage on loopback, without valid credentials.

Every bucket has the objects in `OBJECTS`. Anyone may list and read the bucket ``public``, only read ``unlisted``, and
do neither with any other. Each request that has credentials is rejected.
"""

from __future__ import annotations

import json
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

from tests.support.certificates import Authority
from tests.support.servers.blob_mock import MODIFIED, _listing

OBJECTS = {"data/one": b"first", "data/two": b"other"}
WRONG_CREDENTIALS = {
    "s3": {"AWS_ACCESS_KEY_ID": "wrong", "AWS_SECRET_ACCESS_KEY": "wrong"},
    "az": {"AZURE_STORAGE_SAS_TOKEN": "sv=2026-01-01&sig=wrong"},
}
# Without these, the drivers would request credentials from a cloud's metadata service, or contact the real store.
NO_METADATA = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "NO_GCE_CHECK": "true",
    "GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT": "false",
    "AZURE_TOKEN_CREDENTIALS": "EnvironmentCredential",
}


class _Store(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        bucket, key = self.place(unquote(url.path))
        if self.headers["Authorization"] or "sig" in query:
            self.refuse(403, "AuthenticationFailed", "The credentials are wrong")
        elif bucket != "public" and not (bucket == "unlisted" and key):
            self.refuse(401, "AccessDenied", "Anonymous callers have no access")
        elif not key:
            prefix = query.get("prefix", "")
            self.list(bucket, {name: data for name, data in OBJECTS.items() if name.startswith(prefix)})
        elif key in OBJECTS:
            self.read(bucket, key, query)
        else:
            self.refuse(404, "NoSuchKey", "Not found")

    do_HEAD = do_GET

    def place(self, path):
        return path[1:].partition("/")[::2]

    def refuse(self, status, code, message):
        self.respond(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())

    def read(self, bucket, key, query):
        self.respond(200, OBJECTS[key])

    def respond(self, status, body, headers=()):
        self.send_response(status)
        usual = {"ETag": '"1"', "Last-Modified": MODIFIED, "Content-Type": "application/xml"}
        for name, value in {**usual, **dict(headers), "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body if self.command == "GET" else b"")

    def log_message(self, *_): ...


class _S3(_Store):
    def refuse(self, status, code, message):
        super().refuse(403 if status == 401 else status, code, message)

    def list(self, bucket, objects):
        entries = (f"<Contents><Key>{key}</Key><Size>{len(data)}</Size></Contents>" for key, data in objects.items())
        self.respond(200, f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode())


class _Azure(_Store):
    def list(self, bucket, objects):
        self.respond(200, _listing(objects, "").replace("box", bucket).encode())

    def read(self, bucket, key, query):
        size = len(OBJECTS[key])
        headers = {"x-ms-blob-type": "BlockBlob", "Content-Range": f"bytes 0-{size - 1}/{size}"}
        self.respond(206 if self.headers["x-ms-range"] else 200, OBJECTS[key], headers)


class _Google(_Store):
    def place(self, path):
        bucket, _, key = path.partition("/b/")[2].partition("/o")
        return bucket, key.lstrip("/")

    def refuse(self, status, code, message):
        self.send_json(status, {"error": {"code": status, "message": message}})

    def list(self, bucket, objects):
        self.send_json(200, {"items": [self.details(bucket, key) for key in objects]})

    def read(self, bucket, key, query):
        if query.get("alt") == "media":
            self.respond(200, OBJECTS[key])
        else:
            self.send_json(200, self.details(bucket, key))

    def details(self, bucket, key):
        return {
            "kind": "storage#object",
            "bucket": bucket,
            "name": key,
            "generation": "1",
            "size": str(len(OBJECTS[key])),
        }

    def send_json(self, status, value):
        self.respond(status, json.dumps(value).encode(), {"Content-Type": "application/json"})


@contextmanager
def bucket_service(scheme, folder):
    """Yields the variables that lead the scheme's driver here."""
    with ThreadingHTTPServer(("127.0.0.1", 0), {"s3": _S3, "gs": _Google, "az": _Azure}[scheme]) as server:
        address = f"127.0.0.1:{server.server_port}"
        variables = {"AWS_ENDPOINT_URL": f"http://{address}", "STORAGE_EMULATOR_HOST": f"http://{address}"}
        if scheme == "az":  # without a connection string, adlfs insists on TLS
            authority, context = Authority(folder), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*authority.issue("blob"))
            server.socket = context.wrap_socket(server.socket, server_side=True)
            options = {"account_name": "account", "account_host": address}
            variables = {"FSSPEC_ABFS": json.dumps(options), "SSL_CERT_FILE": str(authority.ca)}
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield {**NO_METADATA, **variables, "HOME": str(folder)}
        finally:
            server.shutdown()
