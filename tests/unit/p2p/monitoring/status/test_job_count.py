"""When gossip announces a new number of running jobs."""

from p2p.monitoring.status.job_count import AnnouncedJobCount


def announced(*samples: tuple[int, int]) -> list[int]:
    """Each sample has the numbers of running and of claimed jobs. They are a second apart."""
    count = AnnouncedJobCount()
    return [count.sample(running, claimed, second) for second, (running, claimed) in enumerate(samples)]


def test_short_jobs_cause_one_announcement_in_ten_seconds() -> None:
    assert announced(*((1 + second % 7, 100 * second) for second in range(20))) == [1] * 10 + [4] * 10


def test_start_on_an_idle_node_and_exit_are_announced_immediately() -> None:
    assert announced((1, 1), (0, 1), (2, 3), (1, 3), (0, 3)) == [1, 0, 2, 1, 0]


def test_number_is_exact_once_no_job_arrives() -> None:
    assert announced((1, 1), (5, 5), (5, 5)) == [1, 1, 5]


def test_gap_between_short_jobs_is_not_announced() -> None:
    assert announced(*((second % 2, second) for second in range(1, 10)), (0, 10), (0, 11), (0, 11)) == [1] * 11 + [0]
