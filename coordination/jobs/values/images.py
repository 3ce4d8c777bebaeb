"""References to container images, and the variables that hold a registry's credentials. Pure."""

from __future__ import annotations

import re

USERNAME, PASSWORD = "REGISTRY_USERNAME", "REGISTRY_PASSWORD"
DEFAULT_REGISTRY = "docker.io"
_PART = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_REFERENCE = re.compile(
    rf"(?:[A-Za-z0-9][A-Za-z0-9.-]*(?::[0-9]+)?/)?{_PART}(?:/{_PART})*(?::\w[\w.-]{{0,127}})?(?:@sha256:[0-9a-f]{{64}})?",
    re.ASCII,
)


def checked(text: str) -> str:
    """Removes the prefix that Apptainer's users write. Raises ValueError."""
    reference = text.removeprefix("docker://")
    if not _REFERENCE.fullmatch(reference) or reference.endswith(".sif"):
        raise ValueError(
            f"{text[:80]!r} is not an image in a registry, such as python:3.12 or registry.example.org/team/train:v2"
        )
    return reference


def registry_of(reference: str) -> str:
    first, slash, _ = reference.partition("/")
    return first if slash and ("." in first or ":" in first or first == "localhost") else DEFAULT_REGISTRY


def qualified(reference: str) -> str:
    """The reference with its registry, so that a short name means the same to every engine."""
    registry = registry_of(reference)
    return reference if reference.startswith(f"{registry}/") else f"{registry}/{reference}"


def is_pinned(reference: str) -> bool:
    return "@" in reference


def is_local(reference: str) -> bool:
    """Whether this is how Podman names an image that was built on the machine."""
    return reference.startswith("localhost/")
