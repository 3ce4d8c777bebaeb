"""Replaces the node's guesses with wrong ones. A guess may choose a moment, but never the content of a snapshot."""

from __future__ import annotations

import inspect
import sys
from functools import cache
from random import Random

from p2p.runner.linux import processes
from p2p.snapshots import formats, names
from p2p.snapshots.doubts import judge
from p2p.snapshots.doubts.evidence import Doubt
from p2p.snapshots.doubts.open_files import OpenFiles
from p2p.snapshots.growth import Growth
from p2p.snapshots.instant import Instants, PauseChoice
from p2p.snapshots.storing.mirror import FileCopy
from p2p.transfer.content import CHUNK_BYTES
from tests.unit.p2p.worker.snapshots.real_programs.launchers import EPOLL_SCRIPT

SHARES = (0.1, 0.5, 0.9, 1.0)  # of the questions that one classifier answers with yes


def real_doubts(random):
    return judge.doubt_about


def random_doubts(random):
    share = random.choice([0.3, 0.8, 0.97])

    def doubt_about(evidence):
        if random.random() > share:
            return None
        paths = sorted(evidence.listing) or [b""]
        new = [path for path in paths if path not in evidence.previous]
        chosen = random.choice(new or paths)
        with_contents = [path for path in paths if path == chosen or path.startswith(chosen + b"/")]
        drafts = random.choice([[], new, with_contents, random.choices(paths, k=random.randint(1, 3))])
        is_certain = random.random() < 0.5
        return Doubt("of chance", random.choice(paths), is_certain, frozenset(evidence.listing.keys() & drafts))

    return doubt_about


def constant_doubts(random):
    is_certain = random.random() < 0.5
    return lambda evidence: Doubt("of principle", max(evidence.listing, default=b""), is_certain)


def _coin(random):
    """Gives a new answer each time."""
    share = random.choice(SHARES)
    return lambda *arguments, **options: random.random() < share


def _by_path(random, answers):
    """Gives each path the same answer each time, as the functions of `names` do."""
    salt = random.random()
    return cache(lambda path: Random(f"{salt} {path}").choice(answers))


def _sequences(random):
    """Puts a path into its real sequence, into one of its own, or into that of its whole folder."""
    choose = _by_path(random, [names.sequence_of, bytes, lambda path: names.parent_of(path) + b"/#"])
    return lambda path: choose(path)(path)


def _name_classifiers(random):
    """Finds them by their annotations, so that a new one is random too."""
    for name, function in inspect.getmembers(names, inspect.isfunction):
        result = function.__annotations__.get("return")
        if result == "Role":
            yield function, _by_path(random, list(names.FileRole))
        elif result == "bool" and not name.startswith("_"):
            yield function, _by_path(random, random.choice([(True, False), (True, False, False, False), (True,)]))


def _replace_everywhere(monkeypatch, replacements):
    """Also in the modules that have imported a function by its name."""
    by_identity = {id(function): replacement for function, replacement in replacements}
    for module in [module for name, module in sys.modules.items() if name.startswith("p2p.")]:
        for name, value in list(vars(module).items()):
            if id(value) in by_identity:
                monkeypatch.setattr(module, name, by_identity[id(value)])


def randomize_classifiers(monkeypatch, random):
    """Everything that the node concludes from a file's name, format or earlier behaviour."""
    others = [
        (names.sequence_of, _sequences(random)),
        (formats.stays_open, _coin(random)),
        (formats.is_whole, lambda *arguments: random.choice([True, False, None])),
    ]
    _replace_everywhere(monkeypatch, [*_name_classifiers(random), *others])
    for method in ("is_log", "is_rewritten", "is_repeated", "is_rotated"):
        monkeypatch.setattr(Growth, method, _coin(random))
    monkeypatch.setattr(OpenFiles, "is_stream", _coin(random))


def randomize_reading(monkeypatch, random):
    """Which files are copied ahead, and which of their chunks are read first."""
    monkeypatch.setattr(Instants, "_is_busy", _coin(random))
    is_hot = _coin(random)
    monkeypatch.setattr(FileCopy, "hot_chunks", lambda self: set(filter(is_hot, range(-(-self.size // CHUNK_BYTES)))))


def randomize_pauses(monkeypatch, random):
    """Also pauses launchers, except the one that no pause can spare."""

    def choose(self, changing):
        share = random.choice(SHARES)
        chosen = (process for process in self._writers.processes() if random.random() < share)
        return [process for process in chosen if EPOLL_SCRIPT.name not in processes.command_of(process.pid, 1000)]

    monkeypatch.setattr(PauseChoice, "processes", choose)
