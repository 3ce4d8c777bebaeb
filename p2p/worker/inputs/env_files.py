"""Writes a job's ``.env`` files into its working directory, and finds the credentials in them.

They come with the job instead of in its upload, and belong to none of its snapshots and outputs.
"""

from __future__ import annotations

import base64
import io
from collections.abc import Iterator, Mapping
from pathlib import Path

from config import credentials
from p2p.job_folder.small_files import write_new
from p2p.worker.inputs.input_paths import make_parents


def write(work: Path, files: Mapping[str, str]) -> None:
    """Raises OSError and PathBlocked. Blocks."""
    for path, content in files.items():
        write_new(make_parents(work, path), base64.b64decode(content))


def credentials_in(content: str) -> Iterator[str]:
    """Those that may be masked. `content` is a value of the field `env_files`."""
    from dotenv.parser import parse_stream  # most nodes never need its memory

    text = base64.b64decode(content).decode("utf-8-sig", errors="replace")
    for name, value, _, _ in parse_stream(io.StringIO(text)):
        if name and value and credentials.is_in_variable(name, value) and not credentials.may_be_setting(name, value):
            yield value
    yield from credentials.in_text(text)
