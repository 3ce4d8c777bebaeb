"""Recognizes the credentials in a working directory, which are uploaded only if ``.p2pignore`` includes them. Blocks.

Login files are known by their path. Private keys and tokens are known by their content, which is read only from small
files. Unless its name suggests a credential, a file must start with the key, so a source file with a test key is sent.
A ``.env`` file is never uploaded. It is part of the job, where the leader encrypts it.
`job_credentials` searches a ``p2p.yaml``.
"""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Mapping
from pathlib import Path

from config import secret_names
from p2p.transfer.content import read_start
from p2p.transfer.sending import job_credentials
from p2p.transfer.tree import BadTree, shown

MAX_BYTES = 64 << 10
MAX_SEARCHED = 5_000  # with more small files, only those at the top level or with a suspect name are read
MIN_TOKEN_CHARS = 8  # a shorter token could be an ordinary line of a file
RANDOM_TOKEN_CHARS = 32  # a shorter one could be a phrase in a source file
_BY_PATH = re.compile(
    rb"(?:^|/)(?:[._]netrc|\.git-credentials|\.pgpass|\.pypirc|\.aws/credentials|\.kube/config|\.docker/config\.json"
    rb"|\.s3cfg|\.boto|kaggle\.json|\.?huggingface/(?:token|stored_tokens)|\.vault-token|\.cargo/credentials(?:\.toml)?"
    rb"|\.config/(?:gh/hosts\.yml|rclone/rclone\.conf|gcloud/application_default_credentials\.json)"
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
# Projects keep settings in these files too, which a job needs. A login that names a variable is no credential.
_NPM_SETTINGS = (b".npmrc", b".yarnrc.yml")
_NPM_LOGIN = re.compile(
    rb"(?:_auth|_authToken|_password|npmAuthToken|npmAuthIdent)\s*[=:]\s*[\"']?[^\s\"'$]|://[^/\s]*:[^/\s$]+@"
)
_USER_TOKEN = re.compile(rb"\s*p2p_[\w-]{32,}\s*")
_LOGIN_LINE = re.compile(rb"--token p2p_[0-9a-f]{64}")
_DOTENV = re.compile(rb"\.envrc|\.env\.(?!example|sample|template|dist).+|(?!example|sample|template).*\.env")


def is_dotenv(path: bytes) -> bool:
    return b".env" in path and _DOTENV.fullmatch(path.rpartition(b"/")[2]) is not None


def read_env_files(top: Path, sizes: Mapping[bytes, int]) -> tuple[dict[str, str], list[bytes]]:
    """A job's field `env_files`, and the ``.env`` files for which it has no room. Raises BadTree."""
    files: dict[str, str] = {}
    others, room = [], secret_names.MAX_ENV_FILES_BYTES
    found = (path for path, size in sizes.items() if 0 < size <= MAX_BYTES and is_dotenv(path))
    for path in sorted(found, key=lambda path: (path.count(b"/"), path)):
        name = os.fsdecode(path)
        try:
            content = (top / name).read_bytes()
        except OSError as error:
            raise BadTree(f"{shown(path)} cannot be read: {error.strerror}") from None
        if len(content) > room or len(files) == secret_names.MAX_ENV_FILES or not name.isprintable():
            others.append(path)
        else:
            files[name], room = base64.b64encode(content).decode(), room - len(content)
    return files, others


def find(top: Path, sizes: Mapping[bytes, int], token: str | None) -> list[bytes]:
    """The paths below `top` that are login files or a ``p2p.yaml`` with a credential, or that have a private key, a
    user's token or `token`."""
    small = [path for path, size in sizes.items() if 0 < size <= MAX_BYTES]
    prefix = os.fsencode(top) + b"/"  # a Path for each file would cost more than reading it
    found = {path for path in small if _is_credential(prefix, path, token or "", len(small) <= MAX_SEARCHED)}
    return sorted(found | job_credentials.project_files(top, sizes))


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
    if path.endswith(_NPM_SETTINGS) and _NPM_LOGIN.search(text):
        return True
    key = _PRIVATE_KEY.search(content) if is_suspect else _PRIVATE_KEY.match(content)
    return bool(key or _USER_TOKEN.fullmatch(text) or _LOGIN_LINE.search(text))
