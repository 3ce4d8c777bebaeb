"""The script that a node serves as ``/join.py``. The line of ``p2pctl fleet invite`` checks its SHA-256 and runs it.

It verifies a node by the CA's fingerprint before it sends the join token. It then downloads the invite's release, whose
`p2p.deploy.join` does the rest. It uses only the standard library of Python 3.6. If its Python cannot run a node, it
starts again under the one that ``join.sh`` finds.

A pool's machine runs it too (`p2p.features.pools.joining`), and continues in `p2p.features.pools.machine`.
"""

import contextlib
import hashlib
import http.client
import importlib.util
import io
import json
import os
import re
import ssl
import subprocess
import sys
import tempfile
import time
import traceback
import zipfile
from typing import Any, NoReturn

OLDEST_PYTHON = (3, 11)
CONNECT_SECONDS, RESPONSE_SECONDS = 10, 60
MAX_CA_BYTES = 1 << 20
POOL_PREFIX = "p2ppool_"  # of the join token of a pool's machine
NO_TLS = "none"  # in place of the fingerprints; only for a pool of a cluster without a token, on loopback
POOL_PAUSES = (1, 2, 4, 8, 15, 30)  # seconds between the attempts of a pool's machine
REPORT_PAUSES = (0, 2, 8)  # seconds before each attempt to report a failure
MAX_REPORT_CHARS = 900  # a node accepts 1,024 bytes from a caller that is no user


class JoinError(Exception):
    """A message for the user."""


class Rejected(JoinError):
    """The cluster has rejected the request, and would do so again."""


class BadToken(Rejected):
    """The token is wrong, or it was used."""


class JoinClient:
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
                kind = BadToken if response.status == 401 else kind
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
            connection.request("GET", "/ca.pem?former=1")  # the token may have been rotated since
            text = connection.getresponse().read(MAX_CA_BYTES).decode("latin-1")
        finally:
            connection.close()
        found = map(ssl.PEM_cert_to_DER_cert, re.findall(f"{ssl.PEM_HEADER}[^-]+{ssl.PEM_FOOTER}", text))
        trusted = [der for der in found if "sha256:" + hashlib.sha256(der).hexdigest() in self._fingerprints]
        if not trusted:
            raise ValueError("its CA does not have the fingerprint in this line")
        return "".join(map(ssl.DER_cert_to_PEM_cert, trusted))


class PoolCluster(JoinClient):
    """Retries with each node in turn, because no user is there to do it. Also works without a token."""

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


class Reporter:
    """Tells the cluster how far a pool's machine has come. A report that no node accepts is dropped."""

    def __init__(self, addresses: str, fingerprints: str, key: str, name: str) -> None:
        self._nodes = [PoolCluster(address, fingerprints, key) for address in addresses.split(",")]
        self._name = name

    def step(self, text: str) -> None:
        self._send("step", text)

    def failure(self, problem: str, output: str = "") -> None:
        text = _fitted(problem, MAX_REPORT_CHARS * 2 // 3 if output.strip() else MAX_REPORT_CHARS, head=300)
        if output.strip():
            text += ". Its last output: "
            text += _fitted(output, MAX_REPORT_CHARS - len(text), head=0)
        for pause in REPORT_PAUSES:
            time.sleep(pause)
            if self._send("error", text):
                return

    def _send(self, field: str, text: str) -> bool:
        """Returns whether another attempt would be useless."""
        body = json.dumps({"name": self._name, field: text}).encode()
        is_rejected = False
        for node in self._nodes:
            try:
                JoinClient.request(node, "POST", "/join/pool/report", body)  # without retries
                return True
            except JoinError as error:
                is_rejected = is_rejected or isinstance(error, Rejected)
        return is_rejected


def _fitted(text: str, room: int, head: int) -> str:
    """ASCII that JSON does not lengthen. The middle is cut between words, since a part of a secret is not masked."""
    text = re.sub(r"[^ -~]|\\", "?", " ".join(text.split())).replace('"', "'")
    if len(text) <= room:
        return text
    return f"{text[:head].rpartition(' ')[0]} ... {text[head + 5 - room :].partition(' ')[2]}".strip()


def report_key(token: str) -> str:
    """It outlasts the token's use, and yields no credentials. ``join.sh`` and the join command compute it too."""
    return hashlib.sha256(f"report {token.split()[0]}".encode()).hexdigest()


class _Copied(io.StringIO):
    """Stands in for stderr, and keeps what is written to it."""

    def __init__(self) -> None:
        super().__init__()
        self._stream = sys.stderr

    def write(self, text: str) -> int:
        self._stream.write(text)
        self._stream.flush()
        return super().write(text)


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
    cluster = JoinClient(addresses, fingerprints, token)
    if sys.version_info < OLDEST_PYTHON:
        advice = "install 3.11 or newer with venv, and put its name in the line"
        try:
            _start_again(cluster, "find", [addresses, fingerprints, token])
        except JoinError as error:
            raise JoinError(f"{error}; {advice}") from None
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
    reporter, output = Reporter(addresses, fingerprints, report_key(token), name), _Copied()
    try:
        with contextlib.redirect_stderr(output):
            problem = _install(reporter, addresses, fingerprints, token, name, *options)
    except BadToken:
        raise  # an earlier run of this command may be about to join
    except (JoinError, OSError) as error:
        problem = f"error: {error}"
    except Exception:
        problem = traceback.format_exc()
    except SystemExit as end:
        if end.code == 2:  # and not a signal, as from a provider that reclaims the machine
            reporter.failure("the options of its join command are invalid", output.getvalue().strip().split("\n")[-1])
        raise
    reporter.failure(re.sub(f"^error: ({name}: )?", "", problem), output.getvalue())
    return problem


def _install(reporter: Reporter, addresses: str, fingerprints: str, token: str, name: str, *options: str) -> str:
    """Returns only after a failure, with its message."""
    cluster, start = PoolCluster(addresses, fingerprints, token), os.getcwd()  # noqa: PTH109
    plan: Any = {}

    def post(body: Any) -> Any:
        plan.update(json.loads(cluster.request("POST", "/join/pool", json.dumps(body).encode())), key=body["key"])
        return dict(plan, report_to=[addresses, fingerprints, report_key(token), name])

    if sys.version_info < OLDEST_PYTHON:
        post({"name": name, "key": os.urandom(32).hex()})  # for the pool's variables, which may name mirrors
    else:
        reporter.step("installing the release")
        wheel = cluster.request("GET", f"/join/pool/release?name={name}")
        with tempfile.TemporaryDirectory(prefix="p2p-join-") as folder:
            zipfile.ZipFile(io.BytesIO(wheel)).extractall(folder)
            sys.path.insert(0, folder + "/p2porchestrator")
            installer = importlib.import_module("p2p.features.pools.machine.install")
        problem = str(installer.join(name, options, wheel, post))
        if all(
            map(importlib.util.find_spec, ("venv", "ensurepip"))
        ):  # one that has the dependencies needs no ensurepip
            return problem
        sys.stderr.write(f"{problem}\n")
        os.chdir(start)
    reporter.step("obtaining a Python")
    cache = {"XDG_CACHE_HOME": os.path.expanduser(os.path.expandvars(plan["cache"]))} if plan["cache"] else {}  # noqa: PTH111
    arguments = [addresses, fingerprints, f"{token} {plan['key']}", name, *options]
    _start_again(cluster, "obtain", arguments, **dict(plan["env"], **cache))


def _start_again(cluster: JoinClient, mode: str, arguments: Any, **variables: str) -> NoReturn:
    """Replaces this process with this script under a suitable Python, or raises JoinError. The token stays out of the
    process list."""
    finder, script = cluster.request("GET", "/join.sh"), cluster.request("GET", "/join.py")
    command, env = ["sh", "-c", finder.decode(), "sh", mode], dict(os.environ, **variables)
    done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=env, check=False)
    said = os.fsdecode(done.stdout).strip()
    if done.returncode:
        raise JoinError(f"{sys.executable} is Python {sys.version.split()[0]}, and {said}")
    with tempfile.TemporaryFile() as source:
        source.write(f"import sys; sys.argv[1:] = {arguments!a}; exec({script!a})".encode())
        source.seek(0)
        os.dup2(source.fileno(), 0)
    os.execv(said, [said, "-I", "-", *arguments[3:]])  # noqa: S606


def main() -> Any:
    is_pool = len(sys.argv) > 4 and sys.argv[3].startswith(POOL_PREFIX)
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
