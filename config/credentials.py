"""Recognizes the credentials that users write into jobs, and masks them. Clients and nodes share it. Pure.

A credential is the value of a variable, a password or signature in a URL, or a token of a known format. The leader
replaces each with a *sealed value*, which is its encrypted form as one word (`coordination.jobs.sealing`). Recognizing
one is a guess, so only values that `may_be_masked` are masked in what a job prints.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from urllib.parse import unquote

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
# Whole words only, because TOKENIZERS_PARALLELISM and MAX_TOKENS are not credentials.
_CREDENTIAL_NAME = re.compile(
    r"(^|_)(TOKEN|SECRET|PASSWD|PASS|CREDENTIALS?|(API|ACCESS|SECRET|PRIVATE|OPENAI|WANDB)_?KEY)$|PASSWORD$",
    re.IGNORECASE,
)
_SETTING_NAME = re.compile(r"(^|_)(BOS|EOS|PAD|UNK|SEP|CLS|MASK|FIRST|SECOND|SINGLE|PER)_(TOKEN|PASS)$", re.IGNORECASE)
# In machine learning, these words also name settings such as STOP_TOKEN, unless the name says what they unlock.
_AMBIGUOUS_NAME = re.compile(r"(^|_)(TOKEN|PASS)$", re.IGNORECASE)
_LOGIN_NAME = re.compile(
    r"(^|_)(API|AUTH|ACCESS|BEARER|REFRESH|SESSION|SECRET|ADMIN|BOT|HF|HUB|GH|GITHUB|GITLAB|SLACK|VAULT|P2P"
    r"|DB|DATABASE|PG|POSTGRES|MYSQL|MONGO|REDIS|SMTP|E?MAIL|FTP|SSH|PROXY)_",
    re.IGNORECASE,
)
_COUNT = re.compile(r".*(TOKEN=\d{1,7}|PASS=\d{1,3})", re.IGNORECASE)  # matches NAME=VALUE
_PREFIX = r"sk-|hf_|gh[pousr]_|github_pat_|glpat-|xox[a-z]-|p2p_|AKIA|ASIA|AIza"
_KNOWN_TOKEN = re.compile(rf"({_PREFIX}|eyJ)[\w.-]{{16,}}")
TOKEN_START = re.compile(rf"(?:{_PREFIX}|eyJ)[\w-]{{16}}")  # a text without it has no token of a known format
_TOKEN_IN_TEXT = re.compile(
    rf"(?<![\w./+-])(?:(?:{_PREFIX})([\w-]{{16,}}+)|eyJ([\w-]{{16,}}+\.[\w-]++\.[\w-]++))(?![/+]|\.\w)", re.ASCII
)
_RANDOM = re.compile(r"[A-Za-z0-9]{16,}")
_DIGIT = re.compile(r"\d")
_PART = re.compile(r"[A-Za-z0-9]+")
_WORD = re.compile(r"([A-Z]?[a-z]{1,20}([A-Z][a-z]{2,20})*|[A-Z]{1,15})?\d{0,4}")
_BASE64_KEY = re.compile(r"[A-Za-z0-9+/]{40}|[A-Za-z0-9+/]{40,}=+")
# Keys in base64 have slashes too, but they have capitals and no extension.
_PATH = re.compile(r"(~|\.\.?)?/.*|[\w./-]+\.[a-z][a-z0-9]{1,4}|[a-z0-9_.-]+/[a-z0-9_./-]*")
_URL = re.compile(r"://\S+")
_SIGNATURE = re.compile(
    r"([?&](?:sig|auth|[\w-]{0,30}(?:signature|credential|token|secret|password|(?:api|access)[_-]?key))=)([^&#\s\"'<>;|)\\]+)",
    re.IGNORECASE,
)


def is_credential(variable: str, value: str) -> bool:
    """Whether a variable probably holds a credential, as its whole value or as a part."""
    return is_in_variable(variable, value) or bool(in_text(value))


def is_in_variable(variable: str, value: str) -> bool:
    """Whether the whole value of a variable is probably a credential, and not a switch, a count or a path."""
    if value.startswith(("/", "~/")) and not _is_base64_key(value):
        return False
    is_named = _CREDENTIAL_NAME.search(variable) and not _SETTING_NAME.search(variable)
    if is_named and value.lower() not in ("", "0", "1", "true", "false"):
        return not _COUNT.fullmatch(f"{variable}={value}")
    if not _RANDOM.search(value):
        return False
    return bool((SUSPECT_NAME.search(variable) and _DIGIT.search(value)) or _KNOWN_TOKEN.fullmatch(value))


def is_in_param(param: str, value: str, variables: Iterable[tuple[str, str]]) -> bool:
    """Whether the value of a param is probably a credential, by the variables that have its placeholder."""
    placeholder = f"{{{param}}}"
    for variable, text in variables:
        if placeholder in text:
            is_named = is_in_variable(variable, value) and not may_be_setting(variable, value)
            if is_named and (text == placeholder or may_be_masked(value)):
                return True
            if value in in_text(text.replace(placeholder, value)):
                return True
    return False


def may_be_setting(variable: str, value: str) -> bool:
    """Whether a variable may be one like ``STOP_TOKEN=<|endoftext|>``. Its value is sealed, but is never masked."""
    return bool(_AMBIGUOUS_NAME.search(variable)) and not _LOGIN_NAME.search(variable) and _is_words(value)


def may_be_masked(value: str) -> bool:
    """Whether a guessed value is unlike the words, numbers and paths that a job prints as its results."""
    is_path = _PATH.fullmatch(value) and not _is_base64_key(value)
    return len(value) >= SHORTEST_GUESS and not NUMBER.fullmatch(value) and not is_path


def _is_words(text: str) -> bool:
    """Whether the text has only words, small numbers and punctuation."""
    return all(map(_WORD.fullmatch, _PART.findall(text)))


def _is_base64_key(value: str) -> bool:
    return bool(_BASE64_KEY.fullmatch(value)) and value != value.lower() and not _is_words(value)


def _is_random(rest: str) -> bool:
    """For what follows the prefix of a token. A name may have a hash too, but after a word, and in one case."""
    parts = (part for part in _RANDOM.finditer(rest) if not _is_words(part[0]))
    return any(part.start() == 0 or part[0] not in (part[0].lower(), part[0].upper()) for part in parts)


def replaced_in_text(text: str, replace: Callable[[str], str], *, is_url: bool = False) -> str:
    """Replaces the tokens of known formats, and the passwords and signatures of URLs. Unless the text `is_url` as a
    whole, its URLs end at a space. A URL's user name without a password counts only if it looks like a token."""

    def in_name(name: str) -> str:
        return name if len(name) < SHORTEST_GUESS or _is_words(unquote(name)) else replace(name)

    text = _replaced_in_urls(text, replace, in_name, is_url=is_url)
    return _TOKEN_IN_TEXT.sub(lambda found: replace(found[0]) if _is_random(found[1] or found[2]) else found[0], text)


def _replaced_in_urls(text: str, replace: Callable[[str], str], in_name: Callable[[str], str], *, is_url: bool) -> str:
    if "://" not in text:
        return text
    text = with_passwords_replaced(text, replace, in_name, is_url=is_url)
    if "?" not in text:
        return text
    return _URL.sub(lambda url: _SIGNATURE.sub(lambda found: found[1] + replace(found[2]), url[0]), text)


def in_text(text: str) -> list[str]:
    """The credentials that `replaced_in_text` replaces."""
    found: list[str] = []

    def note(credential: str) -> str:
        found.append(credential)
        return credential

    replaced_in_text(text, note)
    return found


def masked_text(text: str, *, is_url: bool = False) -> str:
    """The text as it may be shown: without sealed values, and without the logins and signatures of its URLs."""
    return _replaced_in_urls(without_sealed(text), lambda credential: MASK, lambda name: MASK, is_url=is_url)


def without_sealed(text: str) -> str:
    return SEALED.sub(MASK, text) if ".sealed" in text else text


def comparable(text: str) -> str:
    """Sealed values differ between users and after a rotation of the token, but their fingerprints do not."""
    return SEALED.sub(r"sealed.\1", text)
