"""Detects from a program's output that it failed to read a GPU's UUID as a number. Pure.

CUDA accepts UUIDs in ``CUDA_VISIBLE_DEVICES``, but DeepSpeed's launcher and older vLLM convert each entry with ``int``
(deepspeedai/DeepSpeed issue 5278, vllm-project/vllm issues 13815 and 41848).
"""

from __future__ import annotations

import re

# The messages of Python's `int` and of argparse. vLLM may quote the first within another error.
_NOT_A_NUMBER = re.compile(r"invalid (?:literal for int\(\) with base 10|int value): \\?['\"](?:GPU|MIG)-")


def is_unparsed_uuid(text: str) -> bool:
    return _NOT_A_NUMBER.search(text) is not None
