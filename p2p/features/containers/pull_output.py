"""Reads what an engine prints to a terminal while it pulls: its progress, and the cause of a failure. Pure."""

from __future__ import annotations

import re
from collections import deque

from coordination.wording import size_of

MOST_LINES, LONGEST_LINE = 2_000, 64_000  # enough for the manifest of an image
NOT_FOUND, DENIED = "the image was not found", "access was denied, or the repository does not exist"
# The first match wins. Podman also lists the errors of its mirrors, which may simply lack the image.
_CAUSES = {
    "the node has no space left for the image": r"no space left|disk quota exceeded",
    "the image is not built for the node's architecture": (
        r"no matching manifest|no image found in (manifest list|image index)|no child with platform"
        r"|does not satisfy.*platform|no match for platform"
    ),
    "the registry limits the rate of pulls": r"toomanyrequests|too many requests",
    "the registry's certificate is not trusted": r"x509:|HTTP response to HTTPS client",
    "the registry is unreachable": (
        r"dial tcp|no such host|connection (refused|reset)|timeout|deadline exceeded|unexpected EOF|HTTP status: 5\d\d"
    ),
    DENIED: r"unauthorized|authenticat|credentials|access denied|denied:|is denied|forbidden|auth token",
    NOT_FOUND: r"(manifest|name|blob)[ _]unknown|not found",
}
_ESCAPE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_LEVEL = re.compile(r"([A-Z]+) +\[U=\d+,P=\d+\] *\S+\(\) *|[\d/]{10} [\d:]{8} +(\w+) ")  # of Apptainer with --debug
_CONVERTED = re.compile(r"GetManifest digest for \S+ is ([0-9a-f]{64})$")
_DIGEST = re.compile(r"(?:^Digest: sha256:|source image digest for \S+ is (?:sha256:)?)([0-9a-f]{64})$")
_LAYER = re.compile(r"(?:Copying blob (?:sha256:)?)?([0-9a-f]{12})[0-9a-f]*:? (.+)")
_BYTES = re.compile(r"(\d+(?:\.\d+)?) ?([kMGT]?)(i?)B ?/ ?(\d+(?:\.\d+)?) ?([kMGT]?)(i?)B", re.IGNORECASE | re.ASCII)
_IS_DOWNLOADED = re.compile(r"done|complete|Verifying|Extracting")


def cause_of(message: str) -> str:
    """The cause of a failed pull in a few words, or "" if the message is of no known kind."""
    words = re.sub(r"\S*/\S*", "", message)  # without references and URLs, since an image may be named "timeout"
    return next((cause for cause, pattern in _CAUSES.items() if re.search(pattern, words, re.IGNORECASE)), "")


class PullOutput:
    """The output of one command."""

    def __init__(self) -> None:
        self.lines = deque[str](maxlen=MOST_LINES)  # without progress bars
        self.digest = ""  # of the tag, if the engine has printed it. Podman does not
        self.converted = ""  # the name of the image's file in Apptainer's cache
        self._layers: dict[str, tuple[float, float]] = {}  # the bytes received, and in all
        self._rest = ""

    def add(self, text: str) -> None:
        *lines, self._rest = re.split(r"[\r\n]", self._rest[-LONGEST_LINE:] + text)
        for line in filter(None, (_ESCAPE.sub("", line).strip() for line in lines)):
            self._add_line(line)

    def _add_line(self, line: str) -> None:
        if digest := _DIGEST.search(line):
            self.digest = f"sha256:{digest[1]}"
        if level := _LEVEL.match(line):
            self.lines += [line[level.end() :]] * ((level[1] or level[2]).upper() not in ("DEBUG", "VERBOSE"))
            self.converted = found[1] if (found := _CONVERTED.search(line)) else self.converted
        elif layer := _LAYER.fullmatch(line):
            if _IS_DOWNLOADED.search(layer[2]) and layer[1] in self._layers:
                self._layers[layer[1]] = (self._layers[layer[1]][1],) * 2
            elif (sizes := _BYTES.search(layer[2])) and "Extracting" not in layer[2]:
                self._layers[layer[1]] = _sizes(sizes)
        elif sizes := _BYTES.match(line):  # Apptainer does not name its layers
            self._layers[sizes[4]] = _sizes(sizes)
        elif not line.startswith("Copying config"):
            self.lines.append(line)

    @property
    def has_downloaded(self) -> bool:
        return any(received for received, _ in self._layers.values())

    @property
    def progress(self) -> str:
        """Such as ``1.2 GB of 3.4 GB``. The total grows while the engine starts on further layers."""
        if not self.has_downloaded:
            return ""
        received, total = (sum(column) for column in zip(*self._layers.values(), strict=True))
        return f"{size_of(received)} of {size_of(total)}" if received < total else f"unpacking {size_of(total)}"


def _sizes(found: re.Match[str]) -> tuple[float, float]:
    received, total = (
        float(number) * (1_024 if is_binary else 1_000) ** " KMGT".index(unit.upper() or " ")
        for number, unit, is_binary in (found.groups()[:3], found.groups()[3:])
    )
    return received, total
