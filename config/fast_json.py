"""The fastest JSON library that is installed: orjson, or else pydantic's, which writes the same bytes.

orjson's wheels for Python 3.15 need glibc 2.39, so it is a dependency only for older versions. Every function raises
one of `ERRORS` for a value that it cannot handle.
"""

from __future__ import annotations

import marshal
from collections.abc import Callable
from functools import partial
from typing import Any

ERRORS = (TypeError, ValueError)

loads: Callable[[bytes | str], Any]
dumps: Callable[[Any], bytes]
dumps_with_int_keys: Callable[[Any], bytes]
# Only for comparing; rejects `json_text.LiteralFloat`, whose notation would be lost.
fingerprint: Callable[[Any], bytes]

try:
    import orjson

    loads, dumps, fingerprint = orjson.loads, orjson.dumps, orjson.dumps
    dumps_with_int_keys = partial(orjson.dumps, option=orjson.OPT_NON_STR_KEYS)
except ImportError:
    import pydantic_core

    loads = pydantic_core.from_json
    dumps = dumps_with_int_keys = partial(pydantic_core.to_json, inf_nan_mode="null")
    fingerprint = lambda value: marshal.dumps(value, 2)  # noqa: E731 - later formats depend on reference counts
