"""Encrypts the credentials inside jobs with the data keys of secrets (`coordination.jobs.sealing`).

AES-SIV gives equal credentials equal sealed values, so an unchanged schedule or jobs.yaml compares as unchanged. A
value is bound to its job's user, so another user gains nothing by submitting it. Its fingerprint is keyed with the
oldest data key, so that a cached step still matches after a rotation of the token has added a new one.
"""

from __future__ import annotations

import asyncio
import base64
import hmac
import json
from collections.abc import Collection, Mapping
from functools import cache, partial
from typing import TYPE_CHECKING

from config.credentials import SEALED
from coordination.jobs.sealing import Seal
from coordination.leader.dispatcher import Dispatcher
from p2p.access import secret_keys
from p2p.access.records import AccessRecords, Record
from p2p.access.secret_keys import DataKeys

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV

OF_DEFINITION = b"definition"
FINGERPRINT_DIGITS = 24


class SealedValues:
    """See `CredentialStore`. Use it only on the event loop. Any voter can `unseal`."""

    def __init__(self, access: AccessRecords, dispatcher: Dispatcher, keys: DataKeys) -> None:
        self._access, self._dispatcher, self._keys = access, dispatcher, keys
        self._choosing = asyncio.Lock()

    async def sealer(self) -> KeySealer:
        async with self._choosing:
            records = await self._access.stored(secret_keys.KIND)
            id, key, new_key = await self._keys.for_writing(records)
            if new_key:
                await self._access.change(*new_key)
        for oldest in sorted(records):
            if (found := await self._keys.open(oldest, records[oldest])) is not None:
                return KeySealer(id, key, found)
        return KeySealer(id, key, key)

    async def unseal(self, user: str | None, sealed: Collection[str]) -> dict[str, str]:
        records, clear = await self._records(), {}
        for found in filter(None, map(SEALED.fullmatch, sealed)):
            _, id, encrypted = found.groups()
            key = await self._keys.open(id, records[id]) if id in records else None
            if key is not None and (value := _decrypt(key, encrypted, user)) is not None:
                clear[found[0]] = value
        return clear

    async def _records(self) -> Mapping[str, Record]:
        bodies = await self._dispatcher.ask(lambda reader: reader.access.of_kind(secret_keys.KIND))
        return {id: json.loads(body) for id, body in bodies.items()}


class KeySealer:
    """See `Sealer`. It serves one request, whose jobs often have the same credentials."""

    def __init__(self, id: str, key: bytes, oldest_key: bytes) -> None:
        self._seal = cache(partial(_seal, id, _cipher(key), _derived(oldest_key, b"fingerprints")))

    def for_user(self, user: str | None) -> Seal:
        return partial(self._seal, _label(user))

    def for_definition(self) -> Seal:
        return partial(self._seal, OF_DEFINITION)


def _seal(id: str, cipher: AESSIV, fingerprint_key: bytes, label: bytes, credential: str) -> str:
    clear = credential.encode("utf-8", "surrogatepass")
    fingerprint = hmac.digest(fingerprint_key, clear, "sha256").hex()[:FINGERPRINT_DIGITS]
    encrypted = base64.urlsafe_b64encode(cipher.encrypt(clear, [label])).decode().rstrip("=")
    return f"sealed.{fingerprint}.{id}.{encrypted}.sealed"


def _decrypt(key: bytes, encrypted: str, user: str | None) -> str | None:
    from cryptography.exceptions import InvalidTag

    for label in (_label(user), OF_DEFINITION):
        try:
            clear = _cipher(key).decrypt(base64.urlsafe_b64decode(encrypted + "=="), [label])
        except (InvalidTag, ValueError):
            continue
        return clear.decode("utf-8", "surrogatepass")
    return None


def _cipher(key: bytes) -> AESSIV:
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV  # most nodes never need its memory

    return AESSIV(_derived(key, b"sealed values"))


def _derived(key: bytes, purpose: bytes) -> bytes:
    return hmac.digest(key, purpose, "sha512")


def _label(user: str | None) -> bytes:
    return f"user {user or ''}".encode("utf-8", "surrogatepass")
