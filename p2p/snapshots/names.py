"""The classifier: what the name of a file suggests about it. Pure.

These are guesses. The user's declarations (`SnapshotPlaces.is_for_resuming`) and the node's observations outrank them.
A guess may choose a warning, keep a file, or make a snapshot wait. It must never be the only reason to leave out a
file, and it never decides whether a job is retried.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Iterable
from functools import lru_cache


class FileRole(enum.IntEnum):
    """What a file seems to hold. A later role is likelier to be a checkpoint."""

    LOG = enum.auto()
    RECORD = enum.auto()  # settings, source code, a picture or a tokenizer
    RESULT = enum.auto()  # which a retry is expected to write again
    UNKNOWN = enum.auto()
    ARRAYS = enum.auto()  # a format that weights have too
    STATE = enum.auto()
    WEIGHTS = enum.auto()


def _set(text: bytes) -> frozenset[bytes]:
    return frozenset(text.split())


REPOSITORIES = _set(b".git .hg .svn .jj .bzr")
_MODEL_FORMATS = _set(b"pt pth ckpt safetensors distcp keras h5 hdf5")
_ARRAY_FORMATS = _set(b"pt pth ckpt safetensors distcp keras bin pkl pickle npy npz msgpack joblib onnx zip tar")
_LOG_FORMATS = _set(b"log out err csv tsv jsonl ndjson")
_SETTINGS_FORMATS = _set(b"yaml yml toml ini cfg conf gin env")
_SETTINGS_NAMES = (b"args", b"config", b"params", b"command")
_PRESENTATION_FORMATS = _set(b"md html pdf png jpg jpeg gif svg webp tif tiff wav flac mp3 mp4")
_RECORD_FORMATS = _PRESENTATION_FORMATS | _set(b"py pyc sh ipynb patch diff cache keep gitkeep")
_RECORD_FOLDERS = _set(b"wandb .git .hydra __pycache__")
_RECORD_WORDS = _set(
    b"config cfg arg argument hparam hyperparam hyperparameter option setting command requirement lock pid host "
    b"hostname id runid tokenizer vocab merge token template"
)
_RESULT_WORDS = _set(
    b"result output answer prediction pred submission embedding feature summary report score metric eval stat status"
)
_MONITORING_WORDS = _set(
    b"log stdout stderr debug history metric loss losses stat status heartbeat monitor progress timing mlflow"
)
_MACHINE_WORDS = _set(b"gpu cpu mem memory smi usage util utilization power vmstat iostat")
_MONITORING_FOLDERS = _RECORD_FOLDERS | _set(b"log logs lightning_logs metrics mlruns")
_SUMMARY_WORDS = _set(b"summary report verdict")
_ROW_FORMATS = _set(b"csv tsv jsonl ndjson")
_TABLE_FORMATS = _set(b"parquet arrow feather avro orc tfrecord tfrecords db sqlite sqlite3 duckdb mdb")
_CHECKPOINT_WORDS = _set(b"checkpoint ckpt chkpt state resume")
_RESUMING_WORDS = _CHECKPOINT_WORDS | _set(b"optim optimizer last latest epoch step iter progress restart")
_STATE_WORDS = _RESUMING_WORDS | _set(
    b"model weight best save saved snapshot backup count counter net network agent policy actor learner trainer study"
)
_TEMPORARY_SUFFIXES = (b".tmp", b".temp", b".part", b".partial", b".new")
_TEMPORARY = re.compile(
    rb"\.(?:tmp|temp|part|new)$|[._-]partial$|(?:\.orbax-checkpoint)?[_-]tmp(?:-\d+)?$|^\.?tmp[._-]"
)
_RANDOM = re.compile(rb"tmp[a-z0-9_]{8}(?:\..*)?|\.tmp[A-Za-z0-9]{6}")  # of Python's tempfile, and of Rust's
_WORD = re.compile(rb"[a-z]+")
_NUMBERED = re.compile(rb"[A-Za-z0-9]*[0-9][A-Za-z0-9]*(?:\.[0-9]+)*")
_UUID = re.compile(rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_COUNTED = re.compile(rb"([A-Za-z]+)[0-9]+")


def role_of(path: bytes) -> FileRole:
    words, is_arrays = words_in(name_of(path)), is_weights(path)
    if suffix(path) in _MODEL_FORMATS or path.endswith(b".pth.tar"):
        return FileRole.WEIGHTS
    if is_log(path):
        return FileRole.LOG
    if _is_record(path, words):
        return FileRole.RECORD
    if words & _RESULT_WORDS and not words & _CHECKPOINT_WORDS and not (is_arrays and words & _STATE_WORDS):
        return FileRole.RESULT
    if words_in(path) & _STATE_WORDS:
        return FileRole.WEIGHTS if is_arrays else FileRole.STATE
    return FileRole.ARRAYS if is_arrays else FileRole.UNKNOWN


def _is_record(path: bytes, words: frozenset[bytes]) -> bool:
    if suffix(path) in _RECORD_FORMATS or not _RECORD_FOLDERS.isdisjoint(path.split(b"/")[:-1]):
        return True
    if suffix(path) in _SETTINGS_FORMATS:
        return not words & _RESUMING_WORDS
    return bool(words & _RECORD_WORDS or (words & {b"opt", b"param"} and suffix(path) in (b"json", b"txt")))


def is_checkpoint(path: bytes) -> bool:
    """Whether a saved file is named like one to resume from, and not only like a trained model."""
    words = words_in(name_of(path))
    return bool(words & _RESUMING_WORDS or words_in(path) & _CHECKPOINT_WORDS) and b"final" not in words


def precedes_checkpoints(path: bytes) -> bool:
    """Whether it is one of the logs, settings or pictures that programs write before their first checkpoint."""
    is_settings = suffix(path) in (b"json", b"txt") and name_of(path).rpartition(b".")[0].endswith(_SETTINGS_NAMES)
    has_format = suffix(path) in _SETTINGS_FORMATS | _RECORD_FORMATS or suffix(path) == b"lock"
    return is_log(path) or is_settings or (has_format and role_of(path) is FileRole.RECORD)


def is_log(path: bytes) -> bool:
    last_part = name_of(path).removesuffix(b".txt").replace(b"_", b".").replace(b"-", b".").rpartition(b".")[2]
    return suffix(path) in _LOG_FORMATS or last_part in (b"log", b"logs", b"stdout", b"stderr") or is_event_log(path)


def is_plain_log(path: bytes) -> bool:
    return is_log(path) and not has_rows(path)


def has_rows(path: bytes) -> bool:
    return suffix(path) in _ROW_FORMATS


def is_monitoring(path: bytes) -> bool:
    """Whether it is named like a plain log or a file of metrics. Unlike `is_log`, this excludes ``answers.jsonl``."""
    if is_plain_log(path):
        return True
    return bool(words_in(name_of(path)) & _MONITORING_WORDS) and not is_weights(path)


def is_about_machine(path: bytes) -> bool:
    """Whether it is named like the samples of a system monitor."""
    return bool(words_in(name_of(path)) & _MACHINE_WORDS) and not is_weights(path)


def is_status(path: bytes) -> bool:
    """Whether it is named like a file that a program rewrites for people to look at, such as a summary or a plot."""
    is_summary = suffix(path) in _PRESENTATION_FORMATS or bool(words_in(name_of(path)) & _SUMMARY_WORDS)
    return is_monitoring(path) or (is_summary and not is_numbered(path))


def may_be_results(path: bytes) -> bool:
    """Whether a program may collect its results in this file, or in the sequence to which it belongs."""
    if is_monitoring(path) or not _MONITORING_FOLDERS.isdisjoint(path.split(b"/")[:-1]):
        return False
    if path.endswith((b"-shm", b"-journal")):  # SQLite keeps no new rows in these
        return False
    return role_of(path) is not FileRole.RECORD or suffix(path) in _PRESENTATION_FORMATS or is_table(path)


def is_table(path: bytes) -> bool:
    """Whether it has the suffix of a database, or of a binary format for rows."""
    return suffix(path).removesuffix(b"-wal") in _TABLE_FORMATS


def is_event_log(path: bytes) -> bool:
    """Whether it has the name that TensorBoard or wandb gives its binary log."""
    return b"tfevents" in name_of(path) or suffix(path) == b"wandb"


def is_weights(path: bytes) -> bool:
    """Whether it has the suffix of a format that is useless until the file is complete."""
    return suffix(path) in _ARRAY_FORMATS or (suffix(path).startswith(b"data-") and b"-of-" in suffix(path))


def may_be_weights(path: bytes) -> bool:
    return is_weights(path) or not suffix(path)


def is_shard(path: bytes) -> bool:
    """Whether the files of its sequence may all belong to one save."""
    return any(part in path for part in (b"-of-", b"shard", b"rank", b".distcp"))


def is_separate(sequence: bytes) -> bool:
    """Whether each file of a sequence seems to be of use alone, as a game is."""
    return b"#" in name_of(sequence) and not is_shard(sequence) and words_in(sequence).isdisjoint(_STATE_WORDS)


def has_header(path: bytes) -> bool:
    """Whether its later lines may be useless without the first."""
    return suffix(path) in (b"csv", b"tsv")


def is_temporary(path: bytes) -> bool:
    """Whether its own name looks temporary. That of a directory above it says nothing about it."""
    return _TEMPORARY.search(name_of(path)) is not None or is_random(path)


def is_random(path: bytes) -> bool:
    return _RANDOM.fullmatch(name_of(path)) is not None


def has_temporary_suffix(path: bytes) -> bool:
    return path.endswith(_TEMPORARY_SUFFIXES)


def beside_finished(temporary: Collection[bytes], paths: Iterable[bytes]) -> list[bytes]:
    """Those of the `temporary` paths that have a finished version among the `paths`, as ``step-2.tmp`` has in
    ``step-1``."""
    finished = {sequence_of(path) for path in paths if not is_temporary(path)} if temporary else set()
    renamed = {path: parent_of(path) + b"/" + _TEMPORARY.sub(b"", name_of(path)) for path in temporary}
    return [path for path, target in renamed.items() if sequence_of(target) in finished]


def is_numbered(path: bytes) -> bool:
    return b"#" in _pattern(name_of(path))


def sequence_of(path: bytes) -> bytes:
    """The path without its counters, times and random parts: ``checkpoint-500/model.pt`` is ``checkpoint-#/model.pt``.
    Successive saves write the same sequence. A repository is one sequence, because each commit writes other names."""
    parts = path.split(b"/")
    if not REPOSITORIES.isdisjoint(parts):
        parts = parts[: next(n for n, part in enumerate(parts, 1) if part in REPOSITORIES)]
    return b"/".join(map(_pattern, parts))


@lru_cache(maxsize=4_096)
def _pattern(name: bytes) -> bytes:
    name = _UUID.sub(b"0", name)  # some of its groups may lack digits
    return _NUMBERED.sub(lambda word: counted[1] + b"#" if (counted := _COUNTED.fullmatch(word[0])) else b"#", name)


def words_in(text: bytes) -> frozenset[bytes]:
    """In lower case, and also in the singular."""
    words = _WORD.findall(text.lower())
    return frozenset([*words, *(word.removesuffix(b"s") for word in words)])


def name_of(path: bytes) -> bytes:
    return path.rpartition(b"/")[2]


def parent_of(path: bytes) -> bytes:
    return path.rpartition(b"/")[0]


def suffix(path: bytes) -> bytes:
    _, dot, after = name_of(path).rpartition(b".")
    return after if dot else b""
