"""The names of files that are no work, or that show a training. Pure. A name can only spare a job, never fail it."""

from __future__ import annotations

from p2p.snapshots import names

_LOG_FOLDERS = frozenset(b"log logs lightning_logs metrics mlruns wandb .hydra".split())
_LOG_WORDS = frozenset(b"trace traceback error err crash journal event note audit diary".split())
_MARKER_WORDS = frozenset(
    b"marker mark flag stamp sentinel lock pid done ok ready start started running ran seen once first attempt "
    b"attempted try tried tries retry retried fail failed failure flaky crashed".split()
)


def is_log(path: bytes) -> bool:
    is_named = names.is_monitoring(path) or names.is_about_machine(path)
    is_in_folder = not _LOG_FOLDERS.isdisjoint(path.split(b"/")[1:-1])
    is_likely = is_in_folder or not _LOG_WORDS.isdisjoint(names.words_in(names.name_of(path)))
    return is_named or (is_likely and not names.is_weights(path))


def is_metrics(path: bytes) -> bool:
    """Unlike a plain log, such a file is seldom shared by the stages of a script."""
    return names.is_event_log(path) or (is_log(path) and not names.is_plain_log(path))


def is_model(path: bytes) -> bool:
    return names.role_of(path) >= names.FileRole.STATE


def is_optimizer(path: bytes) -> bool:
    return not names.words_in(names.name_of(path)).isdisjoint((b"optim", b"optimizer")) and names.is_weights(path)


def is_draft(path: bytes) -> bool:
    """Whether it, or a folder above it, has a temporary name. No program takes such a file for finished work."""
    return any(map(names.is_temporary, path.split(b"/")[1:]))


def is_marker(path: bytes) -> bool:
    name = names.name_of(path)
    return name.startswith(b".") or not _MARKER_WORDS.isdisjoint(names.words_in(name))


def may_be_marker(path: bytes) -> bool:
    return is_marker(path) or not names.suffix(path)
