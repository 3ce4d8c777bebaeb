"""How `bench.survey` chooses, counts and ranks its rows."""

import pytest

from bench.survey.__main__ import chosen_rows, name_of
from bench.survey.relay import Relay
from bench.survey.rows import Cost, Result, Subject, Target, curl, setup
from bench.survey.table import SUBJECTS

USUAL = Cost(node_ms=10, client_ms=200, node_mb=0, client_mb=30)


def test_rows_have_distinct_names():
    names = [name_of(subject, row) for subject in SUBJECTS for row in subject.rows if row.name]
    assert len(names) == len(set(names))


def test_chosen_row_runs_after_earlier_writes_and_without_other_rows():
    fill, read, write, wanted, later = rows = [
        setup("true"),
        curl("read", Target.LEVEL, "/"),
        curl("write", Target.LEVEL, "/").writes(),
        curl("wanted", Target.LEVEL, "/"),
        curl("later", Target.LEVEL, "/").writes(),
    ]
    subject = Subject("subject", 1, "items", rows)
    assert chosen_rows(subject, ["subject/wanted/curl"]) == [fill, write, wanted]
    assert chosen_rows(subject, ["/read/", "later"]) == [fill, read, write, later]
    assert chosen_rows(subject, ["other"]) == []


@pytest.mark.parametrize(
    ("target", "large", "score"),
    [
        (Target.LINEAR, USUAL._replace(node_ms=240), 2),
        (Target.LINEAR, USUAL._replace(client_mb=720), 2),
        (Target.LEVEL, USUAL._replace(node_ms=100), 5),  # the client's start does not hide the node's growth
        (Target.LEVEL, USUAL._replace(node_mb=5), 0.5),  # noise
        (Target.EVERYDAY, USUAL._replace(node_ms=18), 0.9),
    ],
)
def test_score_is_worst_figure_against_its_target(target, large, score):
    assert Result("row", curl("row", target, "/"), USUAL, large).score == pytest.approx(score)


def test_everyday_read_misses_its_target_even_if_it_is_level():
    slow = USUAL._replace(node_ms=60)
    assert Result("row", curl("row", Target.EVERYDAY, "/"), slow, slow).score == 3


def test_single_slow_read_is_compared_with_first_read_of_usual_size():
    first, slow = USUAL._replace(node_ms=500), USUAL._replace(node_ms=5_000)
    assert Result.of("row", curl("row", Target.LINEAR, "/"), [first, USUAL], [slow]).growth.node_ms == 10


def test_relay_counts_overlapping_requests_once_and_pauses_not_at_all():
    with Relay(0, iter([1, 2, 4, 5, 50, 51]).__next__) as relay:
        first, second = relay.note(), relay.note()
        relay.note(first)
        relay.note(second)
        relay.note(relay.note())
    assert relay.seconds == (5 - 1) + (51 - 50)
