"""Recognizes where a GPU's id cannot select it: a program failed to read it as a number, or it is no UUID. Pure.

CUDA accepts UUIDs in ``CUDA_VISIBLE_DEVICES``, but DeepSpeed's launcher and older vLLM convert each entry with ``int``
(deepspeedai/DeepSpeed issue 5278, vllm-project/vllm issues 13815 and 41848).
"""

from __future__ import annotations

import re

# The messages of Python's `int` and of argparse. vLLM may quote the first within another error.
_NOT_A_NUMBER = re.compile(r"invalid (?:literal for int\(\) with base 10|int value): \\?['\"](?:GPU|MIG)-")
# The id of a GPU that was declared without a UUID, and the UUID of a Jetson Orin, which has no prefix.
_NOT_A_NAME = re.compile(r"GPU-[0-9]{1,4}|[0-9a-f]{8}-[0-9a-f-]{27}")


def needs_index(uuid: str) -> bool:
    """Whether CUDA and container engines can select this GPU only by its index."""
    return _NOT_A_NAME.fullmatch(uuid) is not None


def is_unparsed_uuid(text: str) -> bool:
    return _NOT_A_NUMBER.search(text) is not None
