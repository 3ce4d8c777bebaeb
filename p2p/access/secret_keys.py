"""The data keys that encrypt secrets, and how they are stored.

A data key is random. Its record (kind ``secret_key``) holds it encrypted with a *wrapping key*, which scrypt derives
from the cluster token. A cluster without a token uses the content of a key file instead. Neither is in the journal, so
the journal, snapshots and backups alone reveal nothing.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import os
import secrets
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from config import contexts
from config.access import SettingsError
from coordination.errors import Refused
from p2p.access.cluster_token import ClusterToken
from p2p.access.records import Record, RecordChange

KIND = "secret_key"
NONCE_BYTES, SALT_BYTES, KEY_BYTES = 12, 16, 32
SCRYPT_COST = 1 << 15  # 32 MiB, and about 0.1 s


def encrypt(key: bytes, clear: bytes, label: str) -> str:
    """AES-256-GCM with a random nonce. The result can only be decrypted with the same `label`, so it cannot be moved to
    another record."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # most nodes never need its memory

    nonce = os.urandom(NONCE_BYTES)
    return base64.b64encode(nonce + AESGCM(key).encrypt(nonce, clear, label.encode())).decode()


def decrypt(key: bytes, text: str, label: str) -> bytes | None:
    """Returns None if the key or the label is wrong, or the text is corrupt."""
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    try:
        raw = base64.b64decode(text)
        return AESGCM(key).decrypt(raw[:NONCE_BYTES], raw[NONCE_BYTES:], label.encode())
    except (InvalidTag, ValueError):
        return None


def key_from(token: str, purpose: str) -> bytes:
    """Derives a key from a random token. Keys for different purposes are unrelated."""
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return HKDF(SHA256(), KEY_BYTES, salt=None, info=purpose.encode()).derive(token.encode("utf-8", "surrogateescape"))


def default_key_file() -> Path:
    return contexts.folder() / "secrets.key"


class DataKeys:
    """Wraps and unwraps data keys. `key_file` returns the path of the key file. Use it only on the event loop."""

    def __init__(self, token: ClusterToken, key_file: Callable[[], Path] = default_key_file) -> None:
        self._token, self._key_file = token, key_file
        self._salt = os.urandom(SALT_BYTES).hex()
        self._derived: dict[tuple[str, str], bytes] = {}  # wrapping keys, by password and salt
        self._deriving = asyncio.Lock()
        self._opened: dict[str, bytes] = {}  # data keys, by id

    async def open(self, id: str, record: Record) -> bytes | None:
        """The data key, or None if it is wrapped for another token or key file."""
        if id not in self._opened:
            # During a rotation and after a recovery, the key may be wrapped for another of this node's tokens.
            tokens = [*self._tokens(), *reversed(self._token.known)]
            passwords = tokens if record["by"] == "token" else await asyncio.to_thread(self._read_key_file)
            if (key := await self._unwrap(id, record, passwords)) is not None:
                self._opened[id] = key
        return self._opened.get(id)

    async def for_writing(self, records: Mapping[str, Record]) -> tuple[str, bytes, list[RecordChange]]:
        """The id and the data key for a new value, and the change that stores the key if it is new."""
        for id, record in records.items():
            if not record.get("retired") and (key := await self.open(id, record)) is not None:
                return id, key, []
        id = f"k{len(records):05x}{secrets.token_hex(5)}"  # it sorts after older ids, for `sealed_values`
        key = self._opened[id] = os.urandom(KEY_BYTES)
        return id, key, [RecordChange(KIND, id, await self._wrap(id, key, self._tokens()), expected=None)]

    async def rewrap(self, records: Mapping[str, Record], tokens: Sequence[str]) -> list[RecordChange]:
        """The changes that wrap every readable key for exactly these tokens. The keys are also *retired*: new values
        get a new key, which an earlier token and an earlier copy of the records do not reveal."""
        return [
            RecordChange(KIND, id, {**await self._wrap(id, key, tokens), "retired": True}, expected=record)
            for id, record in records.items()
            if (key := await self.open(id, record)) is not None
        ]

    async def catch_up(self, records: Mapping[str, Record]) -> list[RecordChange]:
        """The changes that wrap for the current token those keys that were made before the cluster had a token, or
        during a rotation."""
        tokens = self._tokens()
        behind = {
            id: record
            for id, record in records.items()
            if tokens and not record.get("retired") and await self._unwrap(id, record, tokens) is None
        }
        return await self.rewrap(behind, tokens)

    def _tokens(self) -> list[str]:
        return [] if self._token.current is None else [self._token.current]

    async def _unwrap(self, id: str, record: Record, passwords: Iterable[str]) -> bytes | None:
        for password in passwords:
            wrapping = await self._wrapping_key(password, record["salt"])
            for wrapped in record["wrapped"]:
                if (key := decrypt(wrapping, wrapped, id)) is not None:
                    return key
        return None

    async def _wrap(self, id: str, key: bytes, tokens: Iterable[str]) -> Record:
        passwords = list(dict.fromkeys(tokens))
        by = "token" if passwords else "file"
        passwords = passwords or await asyncio.to_thread(self._make_key_file)
        wrapped = [encrypt(await self._wrapping_key(password, self._salt), key, id) for password in passwords]
        return {"by": by, "salt": self._salt, "wrapped": wrapped}

    async def _wrapping_key(self, password: str, salt: str) -> bytes:
        async with self._deriving:
            if (password, salt) not in self._derived:
                self._derived[password, salt] = await asyncio.to_thread(_derive, password, salt)
        return self._derived[password, salt]

    def _read_key_file(self) -> list[str]:
        """The content of the key file, or nothing if it is missing or empty. Blocks."""
        with suppress(OSError, SettingsError, ValueError):
            return self._key_file().read_text(encoding="ascii").split()[:1]
        return []

    def _make_key_file(self) -> list[str]:
        """Like `_read_key_file`, but creates a missing file. Other nodes of this user may do so at the same time, so an
        existing file is never replaced. Blocks."""
        if found := self._read_key_file():
            return found
        try:
            path = self._key_file()
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with tempfile.NamedTemporaryFile("w", dir=path.parent, prefix=f".{path.name}.") as draft:
                draft.write(secrets.token_hex(KEY_BYTES) + "\n")
                draft.flush()
                os.fsync(draft.fileno())
                with suppress(FileExistsError):
                    path.hardlink_to(draft.name)
            problem = f"{path} is empty or unreadable"
        except (OSError, SettingsError) as error:
            problem = str(error)
        if found := self._read_key_file():
            return found
        raise Refused(409, f"a cluster without a token needs a key file for secrets, and has none: {problem}")


def _derive(password: str, salt: str) -> bytes:
    text = password.encode("utf-8", "surrogateescape")
    return hashlib.scrypt(text, salt=bytes.fromhex(salt), n=SCRYPT_COST, r=8, p=1, maxmem=64 << 20, dklen=KEY_BYTES)
