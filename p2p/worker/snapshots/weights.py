"""Recognises the files of models by their names. Pure."""

from __future__ import annotations

import re

_WEIGHTS = re.compile(
    rb"\.(?:pt|pth|ckpt|safetensors|bin|distcp|pkl|pickle|npy|npz|keras|msgpack|joblib|onnx|zip|tar)$|\.data-\d+-of-\d+$"
)


def is_weights(path: bytes) -> bool:
    """Whether it has the suffix of a format that is useless until the file is complete."""
    return _WEIGHTS.search(path) is not None
