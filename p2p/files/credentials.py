"""Recognizes the credentials in a working directory, which are uploaded only if ``.p2pignore`` includes them. Blocks.

Login files are known by their path. Private keys and tokens are known by their content, which is read only from small
files whose name allows it. Source files are never read, so a key inside one is uploaded.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from p2p.portable import READ_NO_FOLLOW

MAX_BYTES = 64 << 10
MIN_TOKEN_CHARS = 8  # a shorter token could be an ordinary line of a file
_BY_PATH = re.compile(
    rb"(?:^|/)(?:[._]netrc|\.git-credentials|\.pgpass|\.pypirc|\.aws/credentials|\.kube/config|\.docker/config\.json"
    rb"|\.config/p2p/[^/]+|config/token|config/webhooks|cluster\.token)\Z"
)
_READ_BY_NAME = re.compile(
    rb"[^.]+|\.[^.]+|id_.*|.*\.(?:pem|key|p8|ppk|token|bak|old)|.*(?:key|token|secret|credential|account).*\.(?:txt|json|asc)",
    re.IGNORECASE | re.DOTALL,
)
_PRIVATE_KEY = re.compile(
    rb'^(?:\xef\xbb\xbf)?-----BEGIN [A-Z0-9 ]*PRIVATE KEY|^PuTTY-User-Key-File-|"private_key": *"-----BEGIN',
    re.MULTILINE,
)
_USER_TOKEN = re.compile(rb"\s*p2p_[\w-]{32,}\s*")
_DOTENV = re.compile(rb"\.env(?:\.(?!example|sample|template|dist).+)?")


def is_dotenv(path: bytes) -> bool:
    return _DOTENV.fullmatch(path.rpartition(b"/")[2]) is not None


def is_credential(top: Path, path: bytes, size: int, token: str | None) -> bool:
    """Whether the file at `path` below `top` is a login file, or has a private key, a user's token or `token`."""
    if not 0 < size <= MAX_BYTES or is_dotenv(path):
        return False
    if _BY_PATH.search(path):
        return True
    if not _READ_BY_NAME.fullmatch(path.rpartition(b"/")[2]):
        return False
    content = _read(top / os.fsdecode(path))
    if token and len(token) >= MIN_TOKEN_CHARS and token.encode() in content.replace(b"\0", b""):  # also in UTF-16
        return True
    return bool(_PRIVATE_KEY.search(content) or _USER_TOKEN.fullmatch(content))


def _read(path: Path) -> bytes:
    try:
        with os.fdopen(os.open(path, READ_NO_FOLLOW), "rb") as file:
            return file.read(MAX_BYTES)
    except OSError:
        return b""  # the upload reports it
