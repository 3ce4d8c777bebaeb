"""User-facing messages follow the rules of coordination/wording.py, as far as a program can check. Run with -s to print
them all for review."""

from __future__ import annotations

import re

import pytest

from tests.support.sources.sentences import Sentence, classes, sentences

pytestmark = pytest.mark.system

# Style problems and the patterns that detect them.
FAULTS = {
    "two spaces": re.compile(r"[a-z]  +[a-z]"),
    "a space before punctuation": re.compile(r"[a-z] [,;!?](\s|$)"),
    "a large number with %g": re.compile(r":[.\d]*g\} ?([kMGT]i?B|bytes|jobs)\b"),
    "seconds that are minutes": re.compile(r"/ ?1_?000:\.0f\} s\b"),
    "a duration with its unit written out": re.compile(r"\d\} ?(secs?|seconds|msecs?|milliseconds)\b"),
    "an unformatted number of bytes": re.compile(r"MAX_\w*BYTES\} bytes"),
    "an apology or a shout": re.compile(r"!$|\b([Ss]orry|[Oo]ops|[Pp]lease|[Uu]nfortunately)\b"),
}
MOST_CHARACTERS = 420
LAID_OUT = ("p2p/cli/top/", "p2p/cli/fleet/commands.py")  # these align keys and commands in columns
SCRIPTS = ("p2p/features/pools/join_line.py",)  # its texts are programs


def wrong(sentence: Sentence, names: frozenset[str]) -> list[str]:
    text = sentence.text
    laid_out = "\n" in text or sentence.where.startswith(LAID_OUT)
    found = [fault for fault, pattern in FAULTS.items() if not laid_out and pattern.search(text)]
    if named := names.intersection(re.findall(r"\w+", re.sub(r"\{[^}]*\}", "", text))):
        found.append(f"the name of a class, {min(named)}")
    if len(text) > MOST_CHARACTERS and "\n" not in text:
        found.append(f"{len(text)} characters")
    return found


def test_user_facing_messages_follow_the_style_rules() -> None:
    told, names = [sentence for sentence in sentences() if not sentence.where.startswith(SCRIPTS)], classes()
    for sentence in told:
        print(f"{sentence.where}: {sentence.text}")
    assert len(told) > 1_000, "most messages were not extracted"
    assert [
        f"{sentence.where}: {'; '.join(found)}: {sentence.text}"
        for sentence in told
        if (found := wrong(sentence, names))
    ] == []
