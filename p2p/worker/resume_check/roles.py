"""What the paths of a listing suggest: which files are checkpoints, and whether a new one starts a run again. Pure.

A file counts as a checkpoint if its path suggests one, as ``last.pt`` and ``state.json`` do. Other names count only in
a job that has `resume_with` or has reported a series of values, so a retry may rewrite ``predictions.npy``.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

from p2p.worker.snapshots import names
from p2p.worker.snapshots.names import is_weights, name_of, parent_of


def _words(words: bytes) -> re.Pattern[bytes]:
    return re.compile(rb"(?<![a-z])(?:%s)s?(?![a-z])" % words, re.IGNORECASE)


WEIGHTS = 2  # the highest `likelihood`
_STATE = _words(rb"checkpoint|ckpt|chkpt|model|weight|optim|optimizer|state|last|latest|best|epoch|step|iter|resume")
_COUNTER = _words(rb"checkpoint|ckpt|chkpt|model|weight|state|snapshot|epoch|step|iter|iteration")
_SAVE = _words(
    rb"save|saved|snapshot|backup|progress|restart|count|counter|net|network|agent|policy|actor|learner|trainer|study"
)
_RESULT = _words(
    rb"result|output|answer|prediction|pred|submission|embedding|feature|summary|report|score|metric|eval|stat|status"
)
_NO_RESULT = _words(rb"checkpoint|ckpt|chkpt|state|resume")
_RESUMING = _words(rb"checkpoint|ckpt|chkpt|optim|optimizer|state|last|latest|epoch|step|iter|resume|progress|restart")
_SETTINGS = _words(rb"config|cfg|arg|argument|hparam|hyperparam|hyperparameter|opt(?=s?\.(?:txt|json))|option|setting")
_SETTINGS_FORMAT = re.compile(rb"\.(?:ya?ml|toml|ini|cfg|conf|gin|env)$|(?<![a-z])params\.(?:json|txt)$")
_NEVER = re.compile(
    rb"\.(?:pyc?|sh|ipynb|md|html|pdf|png|jpe?g|gif|svg|mp4|patch|diff|cache)$|/(?:wandb|\.git|\.hydra|__pycache__)/"
    rb"|[/._-](?:lock|pid|host|hostname|(?:run|wandb)_?id)(?:\.txt)?$"
    rb"|/(?:tokenizer|vocab|merges|special_tokens|added_tokens|chat_template|requirements)[^/]*$"
)
_MODEL_FORMAT = re.compile(rb"\.(?:pt|pth|pth\.tar|ckpt|safetensors|distcp|keras|h5|hdf5)$")
_TIME = rb"(?<!\d)(?:20[2-9]\d[-_.]?(?:0[1-9]|1[0-2])[-_.]?[0-3]\d|\d\d[-:_]\d\d[-:_]\d\d(?!\d)|1[6-9]\d{8})"
_NEW_FILE = re.compile(_TIME + rb"|-v\d+\.ckpt$")
_NEW_FOLDER = re.compile(
    _TIME + rb"|(?<![a-z])(?:version|train|exp|experiment|run|attempt|v\d+)[-_]?\d+$"
    rb"|^(?=.*\d[a-z])(?:[0-9a-z]{8}|[-0-9a-f]{32,36})$"  # a random id
)
_VERSION, _LAST_NUMBER, _NUMBER = re.compile(rb"-v\d+(?=\.ckpt$)"), re.compile(rb"[-_]?\d+$"), re.compile(rb"\d+")


def may_be_checkpoint(path: bytes) -> bool:
    """False for logs, configuration, source code and pictures. Any other file may hold a program's state."""
    name = name_of(path)
    if names.is_log(path) or _NEVER.search(path):
        return False
    if _SETTINGS.search(name):
        return bool(_MODEL_FORMAT.search(name))
    return not _SETTINGS_FORMAT.search(name) or bool(_COUNTER.search(name) and not name.startswith(b"model"))


def likelihood(path: bytes) -> int:
    """How much a file that `may_be_checkpoint` looks like one: 2 for saved weights, 1 for other state, otherwise 0."""
    is_state = bool(_STATE.search(path) or _MODEL_FORMAT.search(path))
    return is_state + bool(is_weights(path) or _MODEL_FORMAT.search(path))


def is_result(path: bytes) -> bool:
    """Whether a file is named like something that a program computes, and that a retry is expected to write again."""
    name = name_of(path)
    return bool(_RESULT.search(name)) and not _NO_RESULT.search(name) and likelihood(name) < WEIGHTS


def has_checkpoint(paths: Iterable[bytes], *, is_training: bool) -> bool:
    """Whether one of these files, which `may_be_checkpoint`, is meant for resuming. Only in a training may that have
    any name."""
    return any(not is_result(path) and (is_training or _is_save(path) or _SAVE.search(name_of(path))) for path in paths)


def is_for_resuming(path: bytes) -> bool:
    """Whether a saved file is named like a checkpoint, and not only like a trained model."""
    name = name_of(path)
    return bool(_RESUMING.search(name) or _NO_RESULT.search(path)) and b"final" not in name


def essential(newest_first: Sequence[bytes]) -> Sequence[bytes]:
    """The files that a resuming program would not replace before it has read one. If no name is a hint, that is the
    newest file, because a program writes its state last and notes about its start first."""
    paths = [path for path in newest_first if not is_result(path)] or newest_first
    best = max(map(likelihood, paths), default=0)
    return [path for path in paths if likelihood(path) == best] if best else paths[:1]


def for_option(newest_first: Sequence[bytes]) -> bytes:
    """The path or pattern that a program's option to resume would probably take."""
    path = min(essential(newest_first), key=lambda path: (b"last" not in name_of(path), b"best" in name_of(path)))
    if _is_counter(name_of(parent_of(path))):
        path = parent_of(path)
    name = name_of(path)
    return parent_of(path) + b"/" + re.sub(rb"(?<!\.h)\d+(?:\.\d+)?", b"*", name) if _is_counter(name) else path


def _is_counter(name: bytes) -> bool:
    return name.isdigit() or bool(_COUNTER.search(name) and _NUMBER.search(name))


class EarlierSaves:
    """`paths` are all files and directories that existed when the attempt started."""

    def __init__(self, paths: Collection[bytes]) -> None:
        self._paths = paths
        self._by_name = defaultdict[bytes, list[bytes]](list)
        for path in filter(_is_save, paths):
            self._by_name[_name_pattern(path)].append(path)

    def starts_again(self, path: bytes) -> bool:
        """Whether a new file is a checkpoint in the folder of a new run, or has a lower number than an earlier one. A
        program that only skips the files that exist reads none of them either, but its new files continue a series."""
        alike = self._by_name.get(_name_pattern(path))
        if not alike or not _is_save(path):
            return False
        new = path
        while parent_of(parent_of(new)) and parent_of(new) not in self._paths:
            new = parent_of(new)
        if new == path and _NEW_FILE.search(name_of(new)):
            return True
        if new != path and (_NEW_FOLDER.search(name_of(new)) or _LAST_NUMBER.sub(b"", new) in self._paths):
            return True
        series = names.series_of(path)
        earlier = (_numbers(other) for other in alike if names.series_of(other) == series)
        return _is_counter(name_of(new)) and _numbers(path) < max(earlier, default=[])


def _is_save(path: bytes) -> bool:
    return bool(_STATE.search(path) or _MODEL_FORMAT.search(path)) and may_be_checkpoint(path)


def _name_pattern(path: bytes) -> bytes:
    return names.series_of(_VERSION.sub(b"", name_of(path)))


def _numbers(path: bytes) -> list[int]:
    return [int(number) for number in _NUMBER.findall(path)]
