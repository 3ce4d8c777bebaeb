"""The script that a node serves as ``/join.py``. The line of ``p2pctl fleet invite`` checks its SHA-256 and runs it.

It verifies a node by the CA's fingerprint before it sends the join token. It then downloads the invite's release, whose
`p2p.deploy.join` does the rest. It uses only the standard library, and syntax that an old Python can parse.

A pool's machine runs it too (`p2p.features.pools.joining`), and continues in `p2p.features.pools.machine`.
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
import time
import zipfile
from typing import Any

OLDEST_PYTHON = (3, 11)
CONNECT_SECONDS, RESPONSE_SECONDS = 10, 60
MAX_CA_BYTES = 1 << 20
POOL_PREFIX = "p2ppool_"  # of the join token of a pool's machine
NO_TLS = "none"  # in place of the fingerprints; only for a pool's machine
POOL_PAUSES = (1, 2, 4, 8, 15, 30)  # seconds between the attempts of a pool's machine


class JoinError(Exception):
    """A message for the user."""


class Rejected(JoinError):
    """The cluster has rejected the request, and would do so again."""


class Cluster:
    """Requests with the join token, to the first of `addresses` that has a certificate of the cluster's CA."""

    advice = "; paste the line again"

    def __init__(self, addresses: str, fingerprints: str, token: str) -> None:
        self._addresses, self._fingerprints, self._token = addresses.split(","), fingerprints.split(","), token
        self.ca = ""

    def request(self, method: str, path: str, sent: bytes = b"{}") -> bytes:
        headers = {
            "P2P-Join-Token": self._token,
            "Content-Type": "application/json",
            "X-P2P-Deadline-Ms": str(RESPONSE_SECONDS * 500),
        }
        connection = self._connect()
        try:
            connection.sock.settimeout(RESPONSE_SECONDS)
            connection.request(method, path, body=sent if method == "POST" else None, headers=headers)
            response = connection.getresponse()
            body = response.read()
            if response.status != 200:
                kind = Rejected if response.status < 500 and response.status != 429 else JoinError
                raise kind(json.loads(body).get("detail") or f"HTTP {response.status}")
            return body
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise JoinError(f"the request to {connection.host} failed: {error}{self.advice}") from None
        finally:
            connection.close()

    def _connect(self) -> http.client.HTTPConnection:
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


class PoolCluster(Cluster):
    """Retries with each node in turn, because no user is there to do it. Also works without TLS."""

    advice = ""

    def request(self, method: str, path: str, sent: bytes = b"{}") -> bytes:
        for pause in POOL_PAUSES:
            try:
                return super().request(method, path, sent)
            except Rejected:
                raise
            except JoinError as error:
                sys.stderr.write(f"{error}; retrying in {pause} s\n")
            self._addresses.append(self._addresses.pop(0))
            time.sleep(pause)
        return super().request(method, path, sent)

    def _connect(self) -> http.client.HTTPConnection:
        if self._fingerprints != [NO_TLS]:
            return super()._connect()
        problems = []
        for address in self._addresses:
            try:
                connection = http.client.HTTPConnection(address, timeout=CONNECT_SECONDS)
                connection.connect()
                return connection
            except OSError as error:
                problems.append(f"{address}: {error}")
        raise JoinError("no node can be reached; " + "; ".join(problems))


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


def join_pool(addresses: str, fingerprints: str, token: str, name: str, *options: str) -> Any:
    """Returns the argument for ``sys.exit``, unless the process becomes the node's supervisor."""
    cluster = PoolCluster(addresses, fingerprints, token)
    wheel = cluster.request("GET", f"/join/pool/release?name={name}")
    with tempfile.TemporaryDirectory(prefix="p2p-join-") as folder:
        zipfile.ZipFile(io.BytesIO(wheel)).extractall(folder)
        sys.path.insert(0, folder + "/p2porchestrator")
        installer = importlib.import_module("p2p.deploy.pool_machine.install")  # a name that every release knows
    return installer.join(
        name, options, wheel, lambda body: json.loads(cluster.request("POST", "/join/pool", json.dumps(body).encode()))
    )


def main() -> Any:
    is_pool = len(sys.argv) > 4 and sys.argv[3].startswith(POOL_PREFIX)
    if sys.version_info < OLDEST_PYTHON:
        version = sys.version.split()[0]
        if is_pool:
            return f"error: this is Python {version}; give the pool 3.11 or newer with --node-option python=PATH"
        return f"error: this is Python {version}; install 3.11 or newer with venv, and put its name in the line"
    arguments = [word.strip() for word in sys.argv[1:] if word.strip()]  # a pasted line may end in a carriage return
    if len(arguments) != 3 and not is_pool:
        return "error: the line is incomplete; copy the whole line again"
    try:
        return join_pool(*sys.argv[1:]) if is_pool else join(*arguments)
    except (JoinError, OSError) as error:
        return f"error: {error}"
    except KeyboardInterrupt:
        return "interrupted" if is_pool else "interrupted; paste the line again to continue"


if __name__ == "__main__":
    sys.exit(main())
