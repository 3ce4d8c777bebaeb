"""URLs that users write, which may contain credentials."""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable
from urllib.parse import urlsplit

USER_AGENT = "p2p-orchestrator"  # for other people's servers; Cloudflare rejects the default of urllib
MAX_NAME_BYTES = 255  # of a file on Linux
_PASSWORD = re.compile(r"(://[^/?#:]*:)([^/?#]*)@")
_TOKEN = re.compile(r"(https?://)([^/?#:]+)@", re.IGNORECASE)  # in other schemes, a name alone is a user or a container
_PASSWORD_IN_WORD = re.compile(r"(://[^/?#:\s]*:)([^/?#\s]*)@")
_TOKEN_IN_WORD = re.compile(r"(https?://)([^/?#:\s]+)@", re.IGNORECASE)


def without_passwords(text: str) -> str:
    """Replaces the password of each URL in the text with ``***``. The state machine names the runs of a grid with it,
    so its result never changes. Everything else uses `config.credentials.masked_text`."""
    return with_passwords_replaced(text, lambda password: "***", lambda name: "***", is_url=True)


def with_passwords_replaced(
    text: str, replace: Callable[[str], str], replace_name: Callable[[str], str], *, is_url: bool
) -> str:
    """`replace_name` gets a user name without a password, which may be a token. Unless the text `is_url` as a whole,
    its URLs end at white space."""
    password, name = (_PASSWORD, _TOKEN) if is_url else (_PASSWORD_IN_WORD, _TOKEN_IN_WORD)
    text = password.sub(lambda found: f"{found[1]}{replace(found[2])}@", text)
    return name.sub(lambda found: f"{found[1]}{replace_name(found[2])}@", text)


def is_of_hub(url: str) -> bool:
    return url.startswith("hf://") and "::" not in url  # fsspec chains file systems with ::


def default_path(url: str) -> str | None:
    """Where a job gets an ``hf://`` input that has no path. A directory above it would come back with the outputs."""
    if not is_of_hub(url):
        return None
    name = ".hf-" + url.removeprefix("hf://").strip("/").replace("/", "--")
    encoded = name.encode(errors="replace")
    return name if len(encoded) <= MAX_NAME_BYTES else f"{name[:50]}-{zlib.crc32(encoded):08x}"


def check_http_url(url: str) -> None:
    """Raises ValueError for an HTTP URL without a valid host and port. The message does not quote the URL: in a
    malformed one, the password cannot be identified. URLs of other schemes are left to their drivers."""
    if not url.lower().startswith(("http://", "https://")):
        return
    try:
        parts = urlsplit(url)
        valid = bool(parts.hostname) and parts.port != 0
    except ValueError:
        valid = False
    if not valid:
        raise ValueError("the URL has an invalid host or port; in a password, write / as %2F, ? as %3F and # as %23")
