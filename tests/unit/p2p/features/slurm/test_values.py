"""Slurm's syntax for times, GPUs, dependencies, file names and job numbers."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from config.units import InvalidValue
from p2p.cli.job_numbers import id_of
from p2p.features.slurm.in_job import file_names, values

NOW = datetime(2026, 1, 31, 12, 0, 30, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("10", 600),
        ("10:30", 630),
        ("1:00:00", 3_600),
        ("100:00:00", 360_000),
        ("1-12", 129_600),
        ("1-12:30", 131_400),
        ("0-4:00:05", 14_405),
        ("0", None),
        ("UNLIMITED", None),
    ],
)
def test_a_number_alone_is_minutes(text: str, seconds: int | None) -> None:
    assert values.seconds(text) == seconds


@pytest.mark.parametrize(
    ("parse", "text", "found"),
    [
        (values.gpus, "2", (2, None)),
        (values.gpus, "a100", (1, "a100")),
        (values.gpus, "rtx_3090:4", (4, "rtx-3090")),
        (values.gpus, "1g.10gb:2", (2, "1g.10gb")),
        (values.gres, "gpu", ((1, None), [])),
        (values.gres, "gpu:a100:2,lscratch:100", ((2, "a100"), ["lscratch"])),
        (values.gres, "gres:gpu=3", ((3, None), [])),
        (values.signal, "USR1@90", ("USR1", 90, False)),
        (values.signal, "B:SIGTERM@300", ("TERM", 300, True)),
        (values.signal, "15", ("15", 60, False)),
        (values.whole, "2-4", 2),
        (values.dependencies, "afterok:1:2,afterany:3", ["1", "2", "3:ended"]),
        (values.dependencies, "afternotok:4_2,singleton", ["4_2:failed", "singleton"]),
    ],
)
def test_values_are_read_as_slurm_reads_them(parse: Any, text: str, found: object) -> None:
    assert parse(text) == found


@pytest.mark.parametrize(
    ("parse", "text", "why"),
    [
        (values.seconds, "2h", "must be minutes"),
        (values.gpus, "a100:1,v100:1", "several models"),
        (values.gres, "shard:9", "--gpu-share"),
        (values.whole, "0", "at least 1"),
        (values.signal, "@90", "must be a signal"),
        (values.dependencies, "after:1", "'after' is not supported"),
        (values.dependencies, "aftercorr:1", "afterok, afterany, afternotok or singleton"),
        (values.dependencies, "afterok:1?afterany:2", "one of several"),
        (values.dependencies, "afterok", "needs the number of a job"),
        (lambda text: values.moment(text, NOW), "soon", "must be a time such as now"),
    ],
)
def test_invalid_value_error_gives_the_expected_form(parse: Any, text: str, why: str) -> None:
    with pytest.raises(InvalidValue, match=why):
        parse(text)


@pytest.mark.parametrize(
    ("text", "then"),
    [
        ("now+2hours", "2026-01-31T14:00:30"),
        ("now+90", "2026-01-31T12:02:00"),
        ("16:30", "2026-01-31T16:30:00"),
        ("9:15", "2026-02-01T09:15:00"),
        ("noon", "2026-02-01T12:00:00"),
        ("tomorrow", "2026-02-01T00:00:00"),
        ("2031-01-31T08:00+00:00", "2031-01-31T08:00:00"),
    ],
)
def test_begin_time_is_parsed_as_in_slurm(text: str, then: str) -> None:
    assert values.moment(text, NOW) == datetime.fromisoformat(f"{then}+00:00").timestamp()


@pytest.mark.parametrize(
    ("pattern", "name"),
    [
        ("logs/%x_%A_%a.out", "logs/it's $HOME_1797887258123_7.out"),
        ("%j", "1797887258123000007"),
        ("%3a-%b-%u-%N%%", "007-7-ann-box 1%"),
        ("$(id) `id` '%t' %q", "$(id) `id` '0' %q"),
        ("\\%j", "%j"),
    ],
)
def test_file_name_pattern_is_expanded(pattern: str, name: str) -> None:
    environment = {
        "SLURM_JOB_NAME": "it's $HOME", "SLURM_ARRAY_JOB_ID": "1797887258123", "SLURM_ARRAY_TASK_ID": "7",
        "SLURM_JOB_ID": "1797887258123000007", "SLURM_JOB_USER": "ann", "SLURMD_NODENAME": "box 1", "SLURM_PROCID": "0",
    }  # fmt: skip
    assert file_names.expand(pattern, environment) == name


@pytest.mark.parametrize(
    ("text", "id"),
    [("1m8", "1m8"), ("1m8_4", "1m8.4"), ("1mad74.4", "1mad74.4"), ("12", "12"), ("my_job", "my_job")],
)
def test_an_id_stays_an_id(text: str, id: str) -> None:
    assert id_of(text) == id
