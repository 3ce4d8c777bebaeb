"""Recognizes the credentials that users write into jobs, and masks them. Clients and nodes share it. Pure.

A credential is the value of a variable, or a password or signature in a URL. The leader replaces each with a *sealed
value*, which is its encrypted form as one word (`coordination.jobs.sealing`). Recognizing one is a guess, so only
values that `may_be_masked` are masked in what a job prints.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from config import secret_names
from config.urls import with_passwords_replaced

MASK = "***"
SHORTEST_GUESS = 12  # characters; a shorter value may be part of a job's ordinary output
# Its groups are a fingerprint of the value, the id of the key, and the encrypted value.
SEALED = re.compile(r"sealed\.([0-9a-f]{24})\.(\w{1,32})\.([\w-]+)\.sealed", re.ASCII)
NUMBER = re.compile(r"[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d+)?")
SUSPECT_NAME = re.compile(
    r"((^|_)(AUTH|PAT|PIN|OTP|SALT|DSN)|KEY|TOKEN|SECRETS?|PWD?|(?<!BY)PASS(WD|WORD|PHRASE|CODE)?|CREDS?|CREDENTIALS?"
    r"|COOKIE|WEBHOOK)(_|\d*$)",
    re.IGNORECASE,
)
_KNOWN_TOKEN = re.compile(r"(sk-|hf_|gh[pousr]_|github_pat_|glpat-|xox[a-z]-|p2p_|AKIA|ASIA|AIza|eyJ)[\w.-]{16,}")
_RANDOM = re.compile(r"[A-Za-z0-9]{16}")
_DIGIT = re.compile(r"\d")
# Keys in base64 have slashes too, but they have capitals and no extension.
_PATH = re.compile(r"(~|\.\.?)?/.*|[\w./-]+\.[a-z][a-z0-9]{1,4}|[a-z0-9_.-]+/[a-z0-9_./-]*")
_URL = re.compile(r"://\S+")
_SIGNATURE = re.compile(
    r"([?&](?:sig|auth|[\w-]{0,30}(?:signature|credential|token|secret|password|(?:api|access)[_-]?key))=)([^&#\s\"'<>;|)\\]+)",
    re.IGNORECASE,
)


def is_in_variable(variable: str, value: str) -> bool:
    """Whether the whole value of a variable is probably a credential."""
    if secret_names.is_named_credential(variable, value):
        return True
    if not _RANDOM.search(value):
        return False
    is_suspect = SUSPECT_NAME.search(variable) and _DIGIT.search(value) and not value.startswith("/")
    return bool(is_suspect or _KNOWN_TOKEN.fullmatch(value))


def may_be_masked(value: str) -> bool:
    """Whether a guessed value is unlike the words, numbers and paths that a job prints as its results."""
    return len(value) >= SHORTEST_GUESS and not NUMBER.fullmatch(value) and not _PATH.fullmatch(value)


def replaced_in_urls(text: str, replace: Callable[[str], str], *, is_url: bool = False) -> str:
    """Replaces the passwords and signatures of a text's URLs. Unless it `is_url` as a whole, they end at a space."""
    if "://" not in text:
        return text
    text = with_passwords_replaced(text, replace, is_url=is_url)
    if "?" not in text:
        return text
    return _URL.sub(lambda url: _SIGNATURE.sub(lambda found: found[1] + replace(found[2]), url[0]), text)


def in_urls(text: str) -> list[str]:
    """The passwords and signatures of a text's URLs."""
    found: list[str] = []

    def note(credential: str) -> str:
        found.append(credential)
        return credential

    replaced_in_urls(text, note)
    return found


def masked_text(text: str, *, is_url: bool = False) -> str:
    """The text as it may be shown: without sealed values, and without the passwords and signatures of its URLs."""
    return replaced_in_urls(without_sealed(text), lambda credential: MASK, is_url=is_url)


def without_sealed(text: str) -> str:
    return SEALED.sub(MASK, text) if ".sealed" in text else text


def comparable(text: str) -> str:
    """Sealed values differ between users and after a rotation of the token, but their fingerprints do not."""
    return SEALED.sub(r"sealed.\1", text)
