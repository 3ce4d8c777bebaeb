"""Chooses the ``--resume-with`` that a warning suggests. Pure. Names decide only the text of that warning.

The suggestion must work in a new job, so each part of the path that may differ between runs becomes a wildcard. A
wildcard too many does little harm, because a pattern selects the newest match among the job's own files.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import PurePosixPath as Path

from coordination.jobs.values import resume_arguments
from coordination.reads.resume_warnings import MOST_CHARS
from coordination.wording import param_text
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.snapshots.resume_check.roles import essential

# The option of each trainer, and what shows it in the command, the checkpoint's path and the names inside that.
_TRAINERS = {
    "--resume_from_checkpoint ": r" trainer_state\.json",
    "--ckpt_path ": r"(?: fit |/lightning_logs/).*\.ckpt",
    "--trained-agent ": r"(?:rl_zoo3| --algo ).*\.zip",
    "resume=": r"\byolo .*/weights/last\.pt",
}
_TOPS = {"outputs": "$P2P_OUTPUT_DIR/", "checkpoints": "$P2P_CHECKPOINT_DIR/"}
_LAST = ("last", "latest")
_SAVE = {*_LAST, "checkpoint", "ckpt", "chkpt", "snapshot", "epoch", "step", "iter", "iteration"}
_MODEL = {"model", "state", "save"}
_USUAL = _SAVE | _MODEL | {"weight", "best", "out", "output", "result", "run", "log", "lightning", "h5", "hdf5", "bz2"}
_PARTS = ("optim", "sched", "ema", "rng", "replay", "vecnormalize")  # saved beside a model
_NUMBERED_SAVE = re.compile(rf"(?i)(?<![a-z])(?:{'|'.join(sorted(_SAVE))})[-_=.]?[a-z]?\d")
_WORD, _LETTERS = re.compile(r"[^\W_]+"), re.compile(r"[^\W\d_]+")
_NUMBERS = ("*", "[0-9]*", "*[0-9]")  # the later ones tell model_5.pt from model_best.pt and model_5_best.pt


def suggest(spec: ClaimedSpec, newest_first: Sequence[bytes], present: Collection[bytes], saved: bytes = b"") -> str:
    """The value of `ResumeCheck.checkpoint`. It takes the paths, as in a listing, of the restored checkpoints, of all
    that was restored, and of a file that the attempt has saved since."""
    file, paths = min(map(_path, essential(newest_first)), key=_preference), list(map(_path, present))
    path = _checkpoint(file, _names_in(file.parent, paths))
    evidence = " ".join([*spec.command, str(file), *_names_in(path, paths)])
    option = next((option for option, sign in _TRAINERS.items() if re.search(sign, evidence)), "")
    patterns = _patterns(spec, path, _path(saved) if saved else path, _varying_words(spec, newest_first, saved))
    alike = [other for other in paths if _matches(patterns[0], other)]
    rivals = [other for other in alike if _kind(other) != _kind(path)]
    steps = min(patterns, key=lambda steps: (not _matches(steps, path), sum(map(partial(_matches, steps), rivals))))
    if len("/".join(steps)) > MOST_CHARS - 50:
        steps = [resume_arguments.ANY_DEPTH, steps[-1]]
    return option + _top(spec, path) + "/".join(steps)


def _path(path: bytes) -> Path:
    return Path(os.fsdecode(path))


def _words(text: Path | str) -> set[str]:
    return set(_LETTERS.findall(str(text).lower()))


def _count(stems: tuple[str, ...], text: Path | str) -> int:
    """The number of words that start with one of the stems."""
    return sum(word.startswith(stems) for word in _words(text))


def _is_usual(word: str) -> bool:
    """Whether it is the same in every run of most programs that use it."""
    return word.lower().removesuffix("s") in _USUAL


def _names_in(folder: Path, paths: Sequence[Path]) -> list[str]:
    return [path.name for path in paths if path.parts[:-1] == folder.parts]


def _preference(path: Path) -> tuple[int, ...]:
    """Lowest for the checkpoint to resume from."""
    return str(path).lower().count("best"), _count(_PARTS, path), not _count(_LAST, path)


def _kind(path: Path) -> tuple[object, ...]:
    """Equal for the checkpoints of successive saves, and different for a best model or a log."""
    return _preference(path), _by_words(path.name)


def _checkpoint(file: Path, beside: Sequence[str]) -> Path:
    """The file, or the directory of which it is only a part."""
    if _words(file.name) & _SAVE:
        return file
    for folder in reversed(file.parents[:-2]):
        words, digits = _words(folder.name), sum(map(str.isdigit, folder.name))
        has_parts = folder == file.parent and _count(_PARTS, " ".join(beside)) and not re.search(r"\d", file.stem)
        is_bare_step = folder.name.isdigit() and not file.suffix  # above a usual file, it may be a time or a pid
        is_counted = 0 < digits < 8 and (words <= _MODEL if words else is_bare_step)
        if has_parts or is_counted or _NUMBERED_SAVE.search(folder.name):
            return folder
    return file


def _varying_words(spec: ClaimedSpec, restored: Sequence[bytes], saved: bytes) -> set[str]:
    """The words in the host's name and in an array member's values, and those that the attempt's own save has shown
    to change: it lacks them, although it is otherwise like a restored path."""
    new = _LETTERS.findall(os.fsdecode(saved))
    lacking = (set(_LETTERS.findall(os.fsdecode(path))).difference(new) for path in restored)
    changed = min(lacking, key=len) if saved else set()
    texts = [*changed, socket.gethostname(), *(map(param_text, spec.params.values()) if spec.array else ())]
    return {word for word in _LETTERS.findall(" ".join(texts)) if not _is_usual(word)}


def _patterns(spec: ClaimedSpec, path: Path, newest: Path, varying: set[str]) -> list[list[str]]:
    """The components of some patterns for a path, the most general first. A folder that the user has named stays as it
    is, if the `newest` save has it too."""
    declared = set(re.split(r"[\s/=]", " ".join([*spec.command, *spec.output_paths]))).intersection(newest.parts)

    def is_fixed(folder: str) -> bool:
        is_number = re.search(r"\d" if spec.array else r"\d{4}|\d\d[-_:]\d\d", folder)
        is_declared = folder in declared and not is_number and varying.isdisjoint(_LETTERS.findall(folder))
        return is_declared or all(map(_is_usual, _WORD.findall(folder)))

    def of_folder(folder: str, whole: str, number: str) -> str:
        if is_fixed(folder):
            return _escaped(folder)
        return whole if whole and not folder.startswith(".") else _by_words(folder, varying, number)

    return [
        [*(of_folder(folder, whole, number) for folder in path.parts[1:-1]), _by_words(path.name, varying, number)]
        for whole in (*_NUMBERS, "")
        for number in _NUMBERS
    ]


def _by_words(name: str, varying: Collection[str] = (), number: str = "*") -> str:
    """The pattern for a name, with `number` for its numbers and ``*`` for its ids and `varying` words."""

    def marked(word: re.Match[str]) -> str:
        letters = word[0].rstrip("0123456789")
        if letters and re.fullmatch(r"[0-9a-f]{7,}", word[0]):
            return "*"
        if _is_usual(word[0]) or not (letters in varying or re.search(r"\d", word[0])):
            return word[0]
        is_counter = letters.isalpha() and letters not in varying and len(word[0]) - len(letters) <= 3
        return f"{letters}#" if not letters or is_counter or _is_usual(letters) else "*"

    marks = re.sub(r"(?<=[=_])-(?=#)|-v(?=#\.ckpt$)", "*", _WORD.sub(marked, _escaped(name)))  # -0.5, last-v1.ckpt
    return re.sub(r"[#*](?:[-_.:]?[#*])*", lambda run: "*" if "*" in run[0] else number, marks)


def _escaped(name: str) -> str:
    """A question mark stands for each character that is special to a pattern, a placeholder or a shell."""
    return re.sub(r"[^\w.=+,@%:()-]", "?", name)


def _matches(steps: Sequence[str], path: Path) -> bool:
    return len(steps) == len(path.parts) - 1 and all(map(resume_arguments.matches, steps, path.parts[1:]))


def _top(spec: ClaimedSpec, path: Path) -> str:
    """With ``./``, a name is not taken for an option or a key, and counts as a path without a suffix."""
    place, first, *below = path.parts
    if place in _TOPS:
        return _TOPS[place]
    if any(Path("/", first, *below).is_relative_to(output) for output in spec.output_paths):
        return "/"
    return "./" if re.search("^-|=", first) or not (below or path.suffix in (".pt", ".pth", ".ckpt")) else ""
