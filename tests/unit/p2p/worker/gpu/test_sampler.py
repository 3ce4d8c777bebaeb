"""A hung driver blocks only one thread, and its GPUs are unhealthy only while it hangs."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator

import pytest

from p2p.worker.gpu import probe as probes
from p2p.worker.gpu.devices import GpuMemoryHolder, GpuReading, NodeGpuReading, ProcessInfo
from p2p.worker.gpu.probe import NoVerdict
from p2p.worker.gpu.sampler import GpuSampler
from tests.support.nodes import wait_until
from tests.support.patience import HUNG

GPU = GpuReading(uuid="G1", memory_mb=1_000)


class Driver:
    """A fake NVML whose calls block until `answer` is set."""

    def __init__(self) -> None:
        self.answer = threading.Event()
        self.answer.set()
        self.looks, self.hanging = 0, 0
        self.error: Exception | None = None
        self.gpus: tuple[GpuReading, ...] = (GPU,)

    def look(self) -> NodeGpuReading:
        self.looks += 1
        self.hanging += 1
        self.answer.wait()
        self.hanging -= 1
        if self.error is not None:
            raise self.error
        return NodeGpuReading(gpus=self.gpus)


Sampling = Callable[..., GpuSampler]


@pytest.fixture
def driver() -> Driver:
    return Driver()


@pytest.fixture
def sampling(driver: Driver) -> Iterator[Sampling]:
    made: list[GpuSampler] = []

    def make(**changes: object) -> GpuSampler:
        settings = {"interval_seconds": 0.01, "deadline_seconds": 0.2, **changes}
        made.append(GpuSampler(driver.look, **settings))  # type: ignore[arg-type]
        return made[-1]

    yield make
    driver.answer.set()
    for sampler in made:
        wait_until(sampler.stop)  # a blocked thread has to wake first


def test_sampler_samples_repeatedly(driver: Driver, sampling: Sampling) -> None:
    sampler = sampling()
    assert sampler.reading.sampled is False
    sampler.start()
    assert sampler.reading.gpus == (GPU,)
    driver.gpus = (GpuReading(uuid="G1", memory_mb=1_000, used_mb=7),)
    wait_until(lambda: sampler.reading.gpus[0].used_mb == 7)


def test_gpus_are_unhealthy_while_the_driver_hangs(driver: Driver, sampling: Sampling) -> None:
    sampler = sampling()
    sampler.start()
    threads = threading.active_count()
    driver.answer.clear()
    wait_until(lambda: sampler.reading.error)
    assert sampler.reading.error == "NVML has not responded for over 0.2 s"
    assert [gpu.why for gpu in sampler.reading.gpus] == [sampler.reading.error]
    for _ in range(50):
        sampler.poke()
        assert sampler.reading.error is not None, "reading never blocks"
    assert (driver.hanging, threading.active_count()) == (1, threads), "only one thread hangs"
    driver.answer.set()
    wait_until(lambda: sampler.reading.error is None)
    assert sampler.reading.gpus[0].healthy


def test_hung_driver_delays_startup_only_until_the_deadline(driver: Driver, sampling: Sampling) -> None:
    driver.answer.clear()
    sampler = sampling()
    sampler.start()
    wait_until(lambda: sampler.reading.error)
    assert sampler.reading.gpus == ()
    assert not sampler.stop(), "the hung thread is abandoned"
    driver.answer.set()


def test_gpus_appear_when_a_driver_that_hung_at_the_start_comes_back(driver: Driver, sampling: Sampling) -> None:
    driver.answer.clear()
    sampler = sampling(deadline_seconds=0.05)
    sampler.start()
    driver.answer.set()
    wait_until(lambda: sampler.reading.gpus == (GPU,))


def test_sampler_recovers_from_a_failed_sample(driver: Driver, sampling: Sampling) -> None:
    sampler = sampling()
    sampler.start()
    driver.error = ValueError("what is this?")
    wait_until(lambda: sampler.reading.error == "reading the GPUs failed: ValueError: what is this?")
    assert not sampler.reading.gpus[0].healthy
    driver.error = None
    wait_until(lambda: sampler.reading.gpus[0].healthy)


def test_poke_samples_immediately(driver: Driver, sampling: Sampling) -> None:
    sampler = sampling(interval_seconds=3_600)
    sampler.start()
    sampler.poke()
    wait_until(lambda: driver.looks == 2)


def test_processes_are_identified_on_the_sampler_thread(driver: Driver, sampling: Sampling) -> None:
    where: list[str] = []

    def identify(pid: int) -> ProcessInfo | None:
        where.append(threading.current_thread().name)
        return ProcessInfo(5, pid, "python") if pid == 7 else None

    told = GpuMemoryHolder(0, 10, None, ProcessInfo(0, 0, "a stranger"))
    driver.gpus = (GpuReading(uuid="G1", holders=(GpuMemoryHolder(7, 10), GpuMemoryHolder(8, 10), told)),)
    sampler = sampling(identify=identify)
    sampler.start()
    assert sampler.reading.gpus[0].holders == (
        GpuMemoryHolder(7, 10, None, ProcessInfo(5, 7, "python")),
        GpuMemoryHolder(8, 10),
        told,
    )
    assert set(where) == {"gpu-sampler"}


def test_on_sample_callback_is_called(driver: Driver, sampling: Sampling) -> None:
    told = threading.Event()
    sampler = sampling(on_sample=told.set)
    sampler.start()
    assert told.wait(HUNG)


async def test_reading_again_waits_for_a_new_reading_but_not_for_a_hung_driver(
    sampling: Sampling, driver: Driver
) -> None:
    sampler = sampling(interval_seconds=3_600, deadline_seconds=HUNG)
    sampler.start()
    driver.gpus = (GpuReading(uuid="G1", xids=(79,)),)
    assert (await sampler.read_again()).fault_of(("G1",)) is not None
    hung = sampling(interval_seconds=3_600)
    hung.start()
    driver.answer.clear()
    await hung.read_again()
    assert not driver.answer.is_set()


async def test_probe_without_a_verdict_changes_nothing(sampling: Sampling) -> None:
    verdict: list[str | None] = []

    def probe() -> str | None:
        if not verdict:
            raise NoVerdict("slow")
        return verdict[0]

    sampler = sampling(probe=probe, interval_seconds=3_600, deadline_seconds=HUNG)
    sampler.start()
    seen = []
    for verdict[:] in ([], ["mismatch"], [], [None]):
        seen.append((await sampler.read_again(probe=True)).gpus[0].why)
    assert seen == [None, "mismatch", "mismatch", None]


def test_slow_probe_has_no_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probes, "PROGRAM", "import signal; signal.pause()")
    monkeypatch.setattr(probes, "DEADLINE_SECONDS", 0.01)
    with pytest.raises(NoVerdict):
        probes.probe()
