"""What the name of a file suggests about the way it is written. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from functools import lru_cache

_NUMBERED = re.compile(rb"[A-Za-z0-9]*[0-9][A-Za-z0-9]*(?:\.[0-9]+)*")
_COUNTED = re.compile(rb"([A-Za-z]+)[0-9]+")
_LOG = re.compile(
    rb"tfevents|\.(?:log|out|err|csv|tsv|jsonl|ndjson|wandb)$|(?:^|[._-])(?:logs?|stdout|stderr)(?:\.txt)?$"
)
_TEMPORARY_SUFFIXES = (b".tmp", b".temp", b".part", b".partial", b".new")
_TEMPORARY = re.compile(  # the part of a name that a rename removes: all of it, if the name is random
    rb"\.(?:tmp|temp|part|partial|new)$|(?:\.orbax-checkpoint)?[_-]tmp(?:-\d+)?$"
    rb"|^\.?tmp(?:[A-Za-z0-9_]{6,8}(?:\..*)?$|[._-])"
)
_ALWAYS_OPEN = re.compile(rb"(?:^|\.)lock$|\.(?:db|sqlite3?)(?:-wal|-shm|-journal)?$", re.IGNORECASE)
_STATE = re.compile(rb"model|weight|optim|sched|scaler|rng|state|latest|index|meta|shard|rank")
_SHARD = re.compile(rb"-of-|shard|rank|\.distcp$")
_WEIGHTS = re.compile(
    rb"\.(?:pt|pth|ckpt|safetensors|bin|distcp|pkl|pickle|npy|npz|keras|msgpack|joblib|onnx|zip|tar)$|\.data-\d+-of-\d+$"
)


def name_of(path: bytes) -> bytes:
    return path.rpartition(b"/")[2]


def suffix(path: bytes) -> bytes:
    _, dot, after = name_of(path).rpartition(b".")
    return after if dot else b""


@lru_cache(maxsize=4_096)
def _pattern(name: bytes) -> bytes:
    return _NUMBERED.sub(lambda word: counted[1] + b"#" if (counted := _COUNTED.fullmatch(word[0])) else b"#", name)


def series_of(path: bytes) -> bytes:
    """The path without its counters, times and random parts: ``checkpoint-500/model.pt`` is ``checkpoint-#/model.pt``.
    Successive saves write the same series."""
    return b"/".join(map(_pattern, path.split(b"/")))


def is_log(path: bytes) -> bool:
    return _LOG.search(name_of(path)) is not None


def may_be_weights(path: bytes) -> bool:
    return is_weights(path) or not suffix(path)


def is_training_state(path: bytes) -> bool:
    """Whether it is named like a part of a checkpoint that every save writes."""
    return _STATE.search(name_of(path)) is not None and b"best" not in path


def is_shard(path: bytes) -> bool:
    """Whether the files of its series may all belong to one save."""
    return _SHARD.search(path) is not None


def is_temporary(path: bytes) -> bool:
    """Whether its own name looks temporary. That of a directory above it says nothing about it."""
    return _TEMPORARY.search(name_of(path)) is not None


def has_temporary_suffix(path: bytes) -> bool:
    return path.endswith(_TEMPORARY_SUFFIXES)


def beside_finished(temporary: Collection[bytes], paths: Iterable[bytes]) -> list[bytes]:
    """Those of the `temporary` paths that have a finished version among the `paths`, as ``step-2.tmp`` has in
    ``step-1``. For a random name, that is any other entry of its directory."""
    finished = {series_of(path) for path in paths if not is_temporary(path)} if temporary else set()
    finished |= {parent_of(series) + b"/" for series in finished}
    renamed = {path: parent_of(path) + b"/" + _TEMPORARY.sub(b"", name_of(path)) for path in temporary}
    return [path for path, target in renamed.items() if series_of(target) in finished]


def is_always_open(path: bytes) -> bool:
    """Whether it is a lock file or a database, which a program keeps open for writing between saves."""
    return _ALWAYS_OPEN.search(name_of(path)) is not None


def parent_of(path: bytes) -> bytes:
    return path.rpartition(b"/")[0]


def is_weights(path: bytes) -> bool:
    """Whether it has the suffix of a format that is useless until the file is complete."""
    return _WEIGHTS.search(path) is not None
