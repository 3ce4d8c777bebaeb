"""Downloads a URL into a folder. Runs as a subprocess, which isolates cloud drivers and can be killed at any time.

``https://`` and ``http://`` name a single file, and ``user:password@`` is sent as basic authentication. Other URLs go
through fsspec and may name folders. A *mark* identifies a version, so that unchanged content is not fetched again.
Content without a mark is fetched at every check. Repositories on the Hugging Face hub have their own program,
`p2p.worker.inputs.hub_fetch`.
"""

from __future__ import annotations

import base64
import errno
import hashlib
import http.client
import json
import os
import re
import shutil
import socket
import string
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from contextlib import suppress
from email.message import Message
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote_to_bytes, urlsplit

from config.credentials import masked_text
from config.urls import USER_AGENT
from coordination.wording import span
from p2p.filestore.drivers import missing_driver_message
from p2p.system.retry_after import seconds_of

ORDER, CONTENT, ANSWER = "order.json", "content", "answer.json"
WAITING = "waiting"  # a file beside the content, which gives the reason while the download pauses
TRIES = 5  # in a row without progress; each try resumes the last
MAX_WAIT_SECONDS = 600.0  # in all, for the pauses that a server requests between those tries
SHORT_WAIT_SECONDS = 10.0  # a server that has requested more counts as `BUSY`
SILENCE_SECONDS, PROBE_SECONDS = 60.0, 5.0
NOT_FOUND, UNREACHABLE, BUSY = "not found", "unreachable", "busy"  # causes of a failure
MISNAMED = "misnamed"  # the hub shows no such repository, revision or file; it may show one to another login
NO_ROOM = "no room"  # on this node's disk
PIECE_BYTES = 64 << 10  # less than this does not count as progress
_RANGE = re.compile(r"bytes (\d{1,20})-\d+/(\d{1,20})?")
_SHORT_NAME_AT_REVISION = re.compile(r"hf://(?!hf_)[\w.-]+@")  # as in hf://gpt2@main; a token starts with hf_
_CLOUD_SCHEMES = ("s3", "gs", "gcs", "hf", "az", "abfs")
# The metadata keys that identify a file's version.
_MARKS = ("etag", "md5hash", "blob_id", "generation", "lastmodified", "last_modified", "updated", "mtime", "created")
Revision = list[str]  # of an hf:// URL: the repository's folder in a cache, the revision, its commit, and the path


class CannotFetch(Exception):
    """The message is for the job's author."""

    def __init__(self, message: str, cause: str = "") -> None:
        super().__init__(message)
        self.cause = cause


def shown(url: str) -> str:
    """The URL without credentials, query or fragment."""
    parts = urlsplit(url)
    netloc = parts.netloc if _SHORT_NAME_AT_REVISION.match(url) else parts.netloc.rpartition("@")[2]
    return parts._replace(netloc=netloc, query="", fragment="").geturl()


def is_remote(url: str) -> bool:
    """Whether a URL certainly names no file of this machine. fsspec chains file systems with ``::``."""
    scheme = urlsplit(url).scheme
    return scheme in ("http", "https") or (scheme in _CLOUD_SCHEMES and "::" not in url)


def fetch(url: str, target: Path, mark: str) -> str | None:
    """Returns the content's mark ("" for none), or None if `mark` is current. Creates `target` unless the content is
    that of `mark`. Raises CannotFetch."""
    return (_fetch_file if urlsplit(url).scheme in ("http", "https") else _fetch_by_driver)(url, target, mark)


def probe(url: str) -> None:
    """Raises CannotFetch if the server, or the proxy for it, accepts no connection. A host without internet access
    learns that here in seconds. The servers of cloud storage are known only to their drivers."""
    is_model = urlsplit(url).scheme == "hf"
    server = urlsplit(os.environ.get("HF_ENDPOINT") or "https://huggingface.co" if is_model else _encoded(url))
    if server.scheme not in ("http", "https"):
        return
    proxies = urllib.request.getproxies()
    if (proxy := proxies.get(server.scheme) or proxies.get("all")) and not urllib.request.proxy_bypass(server.netloc):
        server = urlsplit(proxy if "://" in proxy else f"http://{proxy}")
    try:
        port = server.port or (443 if server.scheme == "https" else 80)
        socket.create_connection((server.hostname, port), PROBE_SECONDS).close()
    except OSError as error:
        raise CannotFetch(f"{shown(url)}: cannot connect to {server.hostname}: {error}", UNREACHABLE) from None


class _BasicAuth(urllib.request.BaseHandler):
    """Sends the credentials of a URL to its server. After a redirect to another server, or from HTTPS to HTTP, they are
    not sent."""

    def __init__(self, url: str) -> None:
        given, server = urlsplit(url), urlsplit(_encoded(url))
        self._origins = {(scheme, server.netloc.lower()) for scheme in (server.scheme, "https")}
        self._credentials = b""
        if given.username or given.password:
            self._credentials = unquote_to_bytes(f"{given.username}:{given.password or ''}")

    def http_request(self, request: urllib.request.Request) -> urllib.request.Request:
        target = urlsplit(request.full_url)
        if self._credentials and (target.scheme, target.netloc.lower()) in self._origins:
            request.add_unredirected_header("Authorization", f"Basic {base64.b64encode(self._credentials).decode()}")
        return request

    https_request = http_request


def _encoded(url: str) -> str:
    """The URL as urllib needs it: ASCII, without spaces and without credentials. Existing escapes are kept."""
    parts = urlsplit(url)
    host, colon, port = parts.netloc.rpartition("@")[2].partition(":")
    netloc = (host if host.isascii() else host.encode("idna").decode()) + colon + port
    return quote(parts._replace(netloc=netloc, fragment="").geturl(), safe=string.punctuation)


def _fetch_file(url: str, target: Path, mark: str) -> str | None:
    headers: dict[str, str] = json.loads(mark) if mark else {}
    if "If-None-Match" in headers:  # a server may accept either condition, and the time proves less
        headers.pop("If-Modified-Since", None)
    opener, encoded = urllib.request.build_opener(_BasicAuth(url)), _encoded(url)
    opener.addheaders = [("User-Agent", USER_AGENT), ("Cache-Control", "max-age=0")]  # a proxy must revalidate too
    target.touch()
    failures, furthest, waited, note = 0, 0, 0.0, target.with_name(WAITING)
    while True:
        status, pause = 0, 0.0
        try:
            request = urllib.request.Request(encoded, headers={"Accept-Encoding": "identity", **headers})  # noqa: S310
            with opener.open(request, timeout=SILENCE_SECONDS) as answer:
                mark, headers = _read(answer.headers)
                if not (problem := _store(answer, target)):
                    return mark
        except urllib.error.HTTPError as error:
            error.close()
            if (status := error.code) == 304:
                if not _has_other_time(opener, encoded, headers.get("If-Modified-Since"), error.headers):
                    return None
                headers = {}
                continue
            problem, pause = f"{status} {error.reason}", seconds_of(error.headers.get("Retry-After"))
            if status < 500 and status != 429:
                raise CannotFetch(f"{shown(url)}: {problem}", NOT_FOUND if status in (404, 410) else "") from None
        except (OSError, http.client.HTTPException) as error:
            problem = str(error)
            if getattr(error, "errno", None) in (errno.ENOSPC, errno.EDQUOT):
                break
        have, failures = target.stat().st_size, failures + 1
        if have >= furthest + PIECE_BYTES:  # bytes that a server sends again are no progress
            failures, furthest, waited = 0, have, 0.0
        if failures == TRIES:
            break
        if waited + pause > MAX_WAIT_SECONDS:
            problem += f", and the server asks to wait for more than {span(MAX_WAIT_SECONDS)}"
            break
        waited += pause
        if pause > failures:
            note.write_text(f"the server responded with {status}, and asked to wait for {span(pause)}")
        time.sleep(max(pause, failures))
        note.unlink(missing_ok=True)
        if "Range" in headers:
            headers["Range"] = f"bytes={have}-"
    raise CannotFetch(f"{shown(url)}: {problem}", BUSY if waited > SHORT_WAIT_SECONDS else "")


def _has_other_time(opener: urllib.request.OpenerDirector, url: str, known: str | None, given: Message) -> bool:
    """After a 304 for a time. Servers also send that if the file was replaced by an older one, as in a roll-back."""
    if known is None:
        return False
    if "Last-Modified" not in given:
        request = urllib.request.Request(url, method="HEAD")  # noqa: S310
        with suppress(OSError, http.client.HTTPException), opener.open(request, timeout=SILENCE_SECONDS) as answer:
            given = answer.headers
    return given.get("Last-Modified", known) != known


def _store(answer: http.client.HTTPResponse, target: Path) -> str:
    """Writes the body to the file. Returns why the file is incomplete, or "". A server may send less of a range than
    was requested."""
    have, total = 0, 0
    if answer.status == 206:
        have = target.stat().st_size
        if given := _RANGE.match(answer.headers.get("Content-Range", "")):
            if int(given[1]) > have:
                return f"the server skipped from byte {have} to {given[1]}"
            have, total = int(given[1]), int(given[2] or 0)
    with target.open("r+b") as file:
        file.truncate(file.seek(have))
        shutil.copyfileobj(answer, file, PIECE_BYTES)
        have, wanted = file.tell(), total or have + int(answer.headers.get("Content-Length") or file.tell() - have)
    return "" if have == wanted else f"ended after {have} of {wanted} bytes"


def _read(given: Mapping[str, str]) -> tuple[str, dict[str, str]]:
    """Returns a response's mark (its conditional request headers), and the headers for resuming the download."""
    tag, time_ = given.get("ETag"), given.get("Last-Modified")
    known = {"If-None-Match": tag} if tag else {}
    if not tag and time_ and _is_past(time_, given.get("Date")):
        known = {"If-Modified-Since": time_}
    same = tag if tag and not tag.startswith("W/") else time_
    return json.dumps(known) if known else "", {"If-Range": same, "Range": ""} if same else {}


def _is_past(modified: str, now: str | None) -> bool:
    """Times have whole seconds, so a file that is read in the second of its last change can change again unseen."""
    try:
        return now is None or parsedate_to_datetime(modified) < parsedate_to_datetime(now)
    except (ValueError, TypeError):
        return False


def _fetch_by_driver(url: str, target: Path, mark: str) -> str | None:
    """s3fs and adlfs read public data without credentials only on request. gcsfs and the hub's driver do it unasked."""
    try:
        return _fetch_with({}, url, target, mark)
    except Exception as error:
        # Rejected credentials stay an error. Azure's message is the same if a configured identity fails.
        is_of_azure = str(error).startswith("DefaultAzureCredential failed") and not os.environ.get("AZURE_CLIENT_ID")
        if not is_of_azure and type(error).__name__ != "NoCredentialsError":
            raise
        lack = str(error)
    try:
        return _fetch_with({scheme: {"anon": True} for scheme in re.findall(r"(\w+)://", url)}, url, target, mark)
    except Exception as error:
        problem = error if isinstance(error, CannotFetch) else f"{shown(url)}: {type(error).__name__}: {error}"
        raise CannotFetch(f"{problem} (tried anonymously, after: {' '.join(lack.split())})") from None


def _fetch_with(options: dict[str, Any], url: str, target: Path, mark: str) -> str | None:
    scheme = urlsplit(url).scheme
    try:
        from fsspec.core import url_to_fs

        system, top = url_to_fs(url, **options)
    except ImportError:
        raise CannotFetch(missing_driver_message(scheme)) from None
    if type(getattr(system, "sync_credential", None)).__name__ == "DefaultAzureCredential":
        system.sync_credential.get_token("https://storage.azure.com/.default")  # a request would retry this for minutes
    try:
        found: dict[str, dict[str, Any]] | list[str] = system.find(top, detail=True)
    except Exception as error:  # a public file is often in a bucket that only its owner may list
        is_denied = isinstance(error, PermissionError) or getattr(error, "code", 0) == 401 or "Forbidden" in str(error)
        if not is_denied or not system.isfile(top):
            raise
        found = [top]
    if isinstance(found, list):  # adlfs omits the details of a single file
        found = {name: system.info(name) for name in found}
    files = {name: info for name, info in found.items() if not name.endswith("/")}  # some stores keep folders as files
    if not files:
        raise CannotFetch(f"{shown(url)}: no files found")
    new = mark_of(files) if all(map(_has_version, files.values())) else ""
    if new and new == mark:
        return None
    if system.isfile(top):
        system.get_file(top, str(target))
        return new
    places = [_inside(target, name.removeprefix(top.rstrip("/")).lstrip("/")) for name in files]
    for folder in {place.parent for place in places}:
        folder.mkdir(parents=True, exist_ok=True)
    system.get(list(files), [str(place) for place in places])
    return new


def _has_version(info: Mapping[str, Any]) -> bool:
    """A size alone shows no change, and a link has its own time instead of its target's."""
    return not info.get("islink") and any(value is not None for key, value in info.items() if key.lower() in _MARKS)


def _inside(target: Path, name: str) -> Path:
    """Rejects keys that would escape the folder."""
    if {"", ".", ".."}.intersection(name.split("/")) or "\0" in name:
        raise CannotFetch(f"{name[:200]!r} is not a path inside a folder")
    return target / name


def mark_of(files: Mapping[str, Mapping[str, Any]]) -> str:
    """A hash of the names, sizes and versions."""
    state = [
        (name, info.get("size"), [str(value) for key, value in sorted(info.items()) if key.lower() in _MARKS])
        for name, info in sorted(files.items())
    ]
    return hashlib.sha256(repr(state).encode("utf-8", "surrogatepass")).hexdigest()


def main() -> int:
    """Reads `ORDER` and writes `ANSWER` in the given folder. The URL may hold a password, so it is not an argument."""
    folder = Path(sys.argv[1])
    url, mark, probes = json.loads((folder / ORDER).read_text(encoding="utf-8"))
    write_answer(folder, url, partial(_carry_out, folder, url, mark, probes=probes))
    return 0


def _carry_out(folder: Path, url: str, mark: str, *, probes: bool) -> dict[str, Any]:
    if probes:
        probe(url)
    new = fetch(url, folder / CONTENT, mark)
    return {"changed": (folder / CONTENT).exists() and new is not None, "mark": mark if new is None else new}


def write_answer(folder: Path, url: str, work: Callable[[], dict[str, Any]]) -> None:
    """Writes the result of `work`, or why it failed."""
    try:
        answer = work()
    except CannotFetch as error:
        answer = {"problem": masked_text(str(error), is_url=True), "cause": error.cause}
    except Exception as error:  # each driver has its own exceptions
        answer = {"problem": masked_text(f"{shown(url)}: {type(error).__name__}: {error}", is_url=True)}
    (folder / ANSWER).write_text(json.dumps(answer), encoding="utf-8")
