"""How the benchmark of long-lived workers derives losses and delays from the programs' events."""

from __future__ import annotations

from types import SimpleNamespace

from bench.long_lived.__main__ import loop_delays, losses


def bed_with(**events):
    return SimpleNamespace(events=lambda name: events.get(name, []))


def played(*batches):
    return [{"batch": batch, "at": float(at)} for at, batch in enumerate(batches)]


def test_training_whose_model_was_lost_uses_no_batch():
    trained = [
        {"generation": 1, "at": 9.0, "batches": ["a", "b"]},
        {"generation": 1, "at": 40.0, "batches": ["a", "c"]},
        {"generation": 2, "at": 90.0, "batches": ["c", "d"]},
    ]
    figures = losses(bed_with(played=played(*"abcd"), trained=trained), cut_at=10.0, end=100.0)
    assert figures["batches that no training used"] == 1
    assert figures["batches that were used twice"] == 1
    assert figures["seconds of the longest pause in training"] == 50


def test_loop_that_never_resumes_pauses_until_the_end():
    trained = [{"generation": 1, "at": 9.0, "batches": ["a"]}]
    figures = losses(bed_with(played=played("a"), trained=trained), cut_at=10.0, end=100.0)
    assert figures["seconds of the longest pause in training"] == 90
    assert figures["seconds from the cut to the last training"] == 0


def test_worker_that_skips_a_model_has_it_with_the_next():
    trained = [{"generation": 1, "began": 9.0, "at": 10.0, "batches": list("abcdefghi")}]
    loads = [("x", 1, 11.0), ("y", 1, 12.0), ("z", 2, 14.0), ("x", 2, 15.0)]
    loaded = [{"worker": worker, "generation": generation, "at": at} for worker, generation, at in loads]
    assert loop_delays(bed_with(played=played(*"abcdefghi"), trained=trained, loaded=loaded)) == {
        "median seconds from the eighth batch to its training": 2,
        "median seconds from a training to all workers": 4,
    }
