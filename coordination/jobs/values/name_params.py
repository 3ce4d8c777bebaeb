"""Params in the names of files, as in ``games-{size}``. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

from coordination.jobs.values import choices
from coordination.jobs.values.file_names import check_name, split_version

PLACEHOLDER = re.compile(r"\{([A-Za-z_][A-Za-z0-9_]*)\}")


def params_in(text: str) -> list[str]:
    """A URL has none, because its braces may be part of a pattern."""
    return [] if "://" in text else PLACEHOLDER.findall(text)


def check_name_template(text: str) -> str:
    """Returns the text if some values make it a name. Raises ValueError."""
    check_name(PLACEHOLDER.sub("1", text))
    return text


def check_input_template(text: str) -> None:
    """Raises ValueError unless some values make the text a name, with or without a version."""
    example = PLACEHOLDER.sub("1", text)
    try:
        if choices.parse(example) is None:
            split_version(example)
    except ValueError as error:
        raise ValueError(str(error).replace(repr(example[:80]), repr(text[:80]))) from None


def filled_name(text: str, values: Mapping[str, str]) -> str:
    """Raises ValueError."""
    return check_name(_filled(text, values))


def filled_inputs(inputs: Mapping[str, str], values: Mapping[str, str]) -> dict[str, str]:
    """A path is filled in too if it is the name, as it is in a list of inputs. Raises ValueError."""
    filled = {}
    for path, text in inputs.items():
        if not params_in(text):
            filled[path] = text
            continue
        template, at, version = text.partition("@")
        name = filled_name(template, values)
        filled_text = name + at + _filled(version, values)
        if choices.parse(filled_text) is None:
            split_version(filled_text)
        filled[name if path == template else path] = filled_text
    return filled


def _filled(text: str, values: Mapping[str, str]) -> str:
    for param in params_in(text):
        if param not in values:
            raise ValueError(f"{text[:80]!r} needs the param {param!r}, with the same value for all runs of the job")
    return PLACEHOLDER.sub(lambda found: values[found[1]], text)
