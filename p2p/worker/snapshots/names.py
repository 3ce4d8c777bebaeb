"""What the name of a file suggests about the way it is written. Pure."""

from __future__ import annotations

import re
from functools import lru_cache

_NUMBERED = re.compile(rb"[A-Za-z0-9]*[0-9][A-Za-z0-9]*(?:\.[0-9]+)*")
_COUNTED = re.compile(rb"([A-Za-z]+)[0-9]+")
_LOG = re.compile(
    rb"tfevents|\.(?:log|out|err|csv|tsv|jsonl|ndjson|wandb)$|(?:^|[._-])(?:logs?|stdout|stderr)(?:\.txt)?$"
)
_DRAFT = re.compile(
    rb"[.-](?:tmp|temp|new|part|partial)(?:-\d+)?$|^tmp(?:-|[a-z0-9_]{8}(?:\.|$))|^\.(?:.*[._-])?(?:tmp|temp|new|draft)"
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


def is_draft(path: bytes) -> bool:
    """Whether it, or a directory above it, has a temporary name."""
    return any(map(_DRAFT.search, path.split(b"/")))


def is_always_open(path: bytes) -> bool:
    """Whether it is a lock file or a database, which a program keeps open for writing between saves."""
    return _ALWAYS_OPEN.search(name_of(path)) is not None


def parent_of(path: bytes) -> bytes:
    return path.rpartition(b"/")[0]


def is_weights(path: bytes) -> bool:
    """Whether it has the suffix of a format that is useless until the file is complete."""
    return _WEIGHTS.search(path) is not None
