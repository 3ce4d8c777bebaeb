"""The script that a node serves as ``/join.py``. The line of ``p2pctl fleet invite`` checks its SHA-256 and runs it.

It verifies a node by the CA's fingerprint before it sends the join token. It then downloads the invite's release, whose
`p2p.deploy.join` does the rest. It uses only the standard library, and syntax that an old Python can parse.
"""

import hashlib
import http.client
import importlib
import io
import json
import re
import ssl
import sys
import tempfile
import zipfile
from typing import Any

OLDEST_PYTHON = (3, 11)
CONNECT_SECONDS, RESPONSE_SECONDS = 10, 60
MAX_CA_BYTES = 1 << 20


class JoinError(Exception):
    """A message for the user."""


class Cluster:
    """Requests with the join token, to the first of `addresses` that has a certificate of the cluster's CA."""

    def __init__(self, addresses: str, fingerprints: str, token: str) -> None:
        self._addresses, self._fingerprints, self._token = addresses.split(","), fingerprints.split(","), token
        self.ca = ""

    def request(self, method: str, path: str) -> bytes:
        headers = {
            "P2P-Join-Token": self._token,
            "Content-Type": "application/json",
            "X-P2P-Deadline-Ms": str(RESPONSE_SECONDS * 500),
        }
        connection = self._connect()
        try:
            connection.sock.settimeout(RESPONSE_SECONDS)
            connection.request(method, path, body=b"{}" if method == "POST" else None, headers=headers)
            response = connection.getresponse()
            body = response.read()
            if response.status != 200:
                raise JoinError(json.loads(body).get("detail") or f"HTTP {response.status}")
            return body
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise JoinError(f"the request to {connection.host} failed: {error}; paste the line again") from None
        finally:
            connection.close()

    def _connect(self) -> http.client.HTTPSConnection:
        problems = []
        for address in self._addresses:
            try:
                self.ca = self.ca or self._download_ca(address)
                connection = _connection(address, self.ca)
                connection.connect()
                return connection
            except (OSError, ValueError, http.client.HTTPException) as error:
                problems.append(f"{address}: {error}")
        raise JoinError("no node could be verified, so the token was not sent; " + "; ".join(problems))

    def _download_ca(self, address: str) -> str:
        connection = _connection(address, "")
        try:
            connection.request("GET", "/ca.pem")
            text = connection.getresponse().read(MAX_CA_BYTES).decode("latin-1")
        finally:
            connection.close()
        found = map(ssl.PEM_cert_to_DER_cert, re.findall(f"{ssl.PEM_HEADER}[^-]+{ssl.PEM_FOOTER}", text))
        trusted = [der for der in found if "sha256:" + hashlib.sha256(der).hexdigest() in self._fingerprints]
        if not trusted:
            raise ValueError("its CA does not have the fingerprint in this line")
        return "".join(map(ssl.DER_cert_to_PEM_cert, trusted))


def _connection(address: str, ca: str) -> http.client.HTTPSConnection:
    """Accepts a certificate of `ca` under any name, as nodes do, or any certificate if `ca` is empty."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    if ca:
        context.load_verify_locations(cadata=ca)
    else:
        context.verify_mode = ssl.CERT_NONE
    return http.client.HTTPSConnection(address, timeout=CONNECT_SECONDS, context=context)


def join(addresses: str, fingerprints: str, token: str) -> Any:
    """Returns the argument for ``sys.exit``."""
    cluster = Cluster(addresses, fingerprints, token)
    invite = json.loads(cluster.request("GET", "/join"))
    wheel = cluster.request("GET", "/join/release")
    if hashlib.sha256(wheel).hexdigest() != invite["install"]["sha256"]:
        raise JoinError("the downloaded release is corrupt; paste the line again")
    with tempfile.TemporaryDirectory(prefix="p2p-join-") as folder:
        zipfile.ZipFile(io.BytesIO(wheel)).extractall(folder)
        sys.path.insert(0, folder + "/p2porchestrator")
        installer = importlib.import_module("p2p.deploy.join")
        return installer.join(invite, wheel, cluster.ca, lambda: json.loads(cluster.request("POST", "/join")))


def main() -> Any:
    if sys.version_info < OLDEST_PYTHON:
        version = sys.version.split()[0]
        return f"error: this is Python {version}; install 3.11 or newer with venv, and put its name in the line"
    arguments = [word.strip() for word in sys.argv[1:] if word.strip()]  # a pasted line may end in a carriage return
    if len(arguments) != 3:
        return "error: the line is incomplete; copy the whole line again"
    try:
        return join(*arguments)
    except (JoinError, OSError) as error:
        return f"error: {error}"
    except KeyboardInterrupt:
        return "interrupted; paste the line again to continue"


if __name__ == "__main__":
    sys.exit(main())
