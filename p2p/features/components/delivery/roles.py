"""Guesses whether a followed file is a game, which must count once, or a model, of which the newest counts. Pure.

A game waits for a snapshot of its source, and a model does not (`releases`). A model that is taken for a game only
arrives later. A game that is taken for a model is left to the checks of the follower's node (`repetitions`).
"""

from __future__ import annotations

import enum
import re

from p2p.features.components.delivery.editions import EditionFile, FileChangeKind
from p2p.snapshots import names


class FollowedRole(enum.Enum):
    GAME = enum.auto()  # or any other result that adds to the earlier ones, such as a line or a row
    MODEL = enum.auto()
    OTHER = enum.auto()  # such as a setting, a status or a marker


_GAME_WORDS = b"game episode trajectory trajectorie rollout replay experience transition selfplay sample batch batche"
_MODEL_WORDS = b"model weight net network checkpoint ckpt policy policie param parameter adapter optimizer best latest"
_BY_WORD = dict.fromkeys(_GAME_WORDS.split(), FollowedRole.GAME) | dict.fromkeys(
    _MODEL_WORDS.split(), FollowedRole.MODEL
)
_MODEL_FORMATS = frozenset(b"pth ckpt safetensors distcp keras onnx gguf".split())
_SAVE_COUNTERS = frozenset(b"step iter iteration epoch gen generation round v version".split())
_WORD = re.compile(rb"[a-z]+")


def grows(version: EditionFile) -> bool:
    """Whether the source has been seen to add lines or rows to the file."""
    return version.kind is not FileChangeKind.WHOLE or version.is_appended


def role_by_name(path: bytes) -> FollowedRole:
    """`path` starts with the followed folder. A file that `grows` is a game, whatever its name."""
    if (role := role_by_word(path)) is not None:
        return role
    suffix = names.suffix(path)
    if suffix in _MODEL_FORMATS or (suffix == b"pt" and names.words_in(path) & _SAVE_COUNTERS):
        return FollowedRole.MODEL
    if is_numbered(path) or names.is_log(path) or names.is_table(path):
        return FollowedRole.GAME
    return FollowedRole.MODEL if names.is_weights(path) else FollowedRole.OTHER


def role_by_word(path: bytes) -> FollowedRole | None:
    """The first word decides, as in ``games/model-3/17.npz`` and ``checkpoints/episode-100.pt``."""
    return next(filter(None, (_BY_WORD.get(word.removesuffix(b"s")) for word in _WORD.findall(path.lower()))), None)


def is_numbered(path: bytes) -> bool:
    return b"#" in names.sequence_of(path)
