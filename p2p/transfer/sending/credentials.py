"""Recognizes the credentials in a working directory, which are uploaded only if ``.p2pignore`` includes them. Blocks.

Login files are known by their path. Private keys and tokens are known by their content, which is read only from small
files. Unless its name suggests a credential, a file must start with the key, so a source file with a test key is sent.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path

from p2p.transfer.content import read_start

MAX_BYTES = 64 << 10
MAX_SEARCHED = 5_000  # with more small files, only those at the top level or with a suspect name are read
MIN_TOKEN_CHARS = 8  # a shorter token could be an ordinary line of a file
RANDOM_TOKEN_CHARS = 32  # a shorter one could be a phrase in a source file
_BY_PATH = re.compile(
    rb"(?:^|/)(?:[._]netrc|\.git-credentials|\.pgpass|\.pypirc|\.aws/credentials|\.kube/config|\.docker/config\.json"
    rb"|\.config/p2p/[^/]+|config/token|config/webhooks|config/smtp-password|cluster\.token)\Z"
)
_SUSPECT_NAME = re.compile(
    rb"[^.]+|\.[^.]+|id_.*|.*\.(?:pem|key|p8|ppk|token|bak|old)|.*(?:key|token|secret|credential|account).*\.(?:txt|json|asc)",
    re.IGNORECASE | re.DOTALL,
)
_PRIVATE_KEY = re.compile(
    rb'^(?:\xef\xbb\xbf)?-----BEGIN [A-Z0-9 ]*PRIVATE KEY|^PuTTY-User-Key-File-|"private_key": *"-----BEGIN',
    re.MULTILINE,
)
_USER_TOKEN = re.compile(rb"\s*p2p_[\w-]{32,}\s*")
_LOGIN_LINE = re.compile(rb"--token p2p_[0-9a-f]{64}")
_DOTENV = re.compile(rb"\.envrc|\.env\.(?!example|sample|template|dist).+|(?!example|sample|template).*\.env")


def is_dotenv(path: bytes) -> bool:
    return b".env" in path and _DOTENV.fullmatch(path.rpartition(b"/")[2]) is not None


def find(top: Path, sizes: Mapping[bytes, int], token: str | None) -> list[bytes]:
    """The paths below `top` that are login files, or have a private key, a user's token or `token`."""
    small = [path for path, size in sizes.items() if 0 < size <= MAX_BYTES]
    prefix = os.fsencode(top) + b"/"  # a Path for each file would cost more than reading it
    return sorted(path for path in small if _is_credential(prefix, path, token or "", len(small) <= MAX_SEARCHED))


def _is_credential(prefix: bytes, path: bytes, token: str, reads_all: bool) -> bool:
    if _BY_PATH.search(path):
        return True
    is_suspect = _SUSPECT_NAME.fullmatch(path.rpartition(b"/")[2]) is not None and not is_dotenv(path)
    if not (is_suspect or reads_all or b"/" not in path):
        return False
    content = read_start(prefix + path, MAX_BYTES)
    text = content.replace(b"\0", b"")  # also finds UTF-16
    if len(token) >= (MIN_TOKEN_CHARS if is_suspect else RANDOM_TOKEN_CHARS) and token.encode() in text:
        return True
    key = _PRIVATE_KEY.search(content) if is_suspect else _PRIVATE_KEY.match(content)
    return bool(key or _USER_TOKEN.fullmatch(text) or _LOGIN_LINE.search(text))
