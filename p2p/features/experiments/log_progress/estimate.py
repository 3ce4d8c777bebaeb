"""Chooses the bar that shows a job's progress, and estimates the remaining time. Pure, in milliseconds.

The bar that advanced last is shown, unless it is side work. Its rate is measured here, because the bar's own estimate
omits evaluations, and counts the steps before a resumed checkpoint as if they had just been made.
"""

from __future__ import annotations

from collections import deque

from coordination.reads.progress import BarProgress, ProgressReport, seconds_left
from coordination.wording import span
from p2p.features.experiments.log_progress import frames
from p2p.features.experiments.log_progress.frames import Epoch, ProgressBarFrame

MOST_BARS = 8
MOST_REPORTS = 120  # over which the rate is measured; each read of the log adds at most one
ABANDONED_MS = 600_000  # without a frame of any bar
ABANDONED_PAUSES = 3  # likewise, as a multiple of the longest pause of a slow bar


class Estimate:
    def __init__(self) -> None:
        self._bars: dict[tuple[str, int], _Bar] = {}  # by label and total, the most recently drawn last
        self._shown: _Bar | None = None
        self._heading: Epoch | None = None  # for the next frame
        self._drawn_at = 0

    def add(self, lines: list[str], at: int) -> None:
        """Takes new lines of the log, of which the last is unended and was written `at` this time."""
        for number, line in enumerate(lines, 1):
            frame = frames.parse(line)
            if frame is None:
                self._heading = frames.heading(line) or self._heading
                continue
            self._drawn_at = at
            may_be_nested = number == len(lines) and self._interrupts(frame)  # only the end of its line shows that
            if not frame.is_side_work and not may_be_nested:
                self._add_frame(frame._replace(epoch=frame.epoch or self._heading), at)
                self._heading = None
        if self._shown is not None:
            self._shown.measure(at)

    def _interrupts(self, frame: ProgressBarFrame) -> bool:
        return self._shown is not None and not self._shown.is_finished and self._shown.frame.key != frame.key

    def _add_frame(self, frame: ProgressBarFrame, at: int) -> None:
        bar = self._bars.pop(frame.key, None) or _Bar(frame, at)
        self._bars[frame.key] = bar
        if len(self._bars) > MOST_BARS:
            del self._bars[next(iter(self._bars))]
        has_advanced = frame.done > bar.frame.done
        bar.update(frame, at)
        if has_advanced and not bar.is_finished:
            self._shown = bar

    def progress(self, now: int) -> BarProgress | None:
        """None if no bar is in progress. A full bar says nothing about the work that follows it."""
        bar = self._shown
        if bar is None or bar.share == 1:
            return None
        if now - self._drawn_at > max(ABANDONED_MS, ABANDONED_PAUSES * bar.longest_pause_ms):
            return None
        return bar.progress(now)


class _Bar:
    """One bar, or the equal bars of successive epochs."""

    def __init__(self, frame: ProgressBarFrame, at: int) -> None:
        self.frame = frame
        self.longest_pause_ms = 0
        self._drawn_at = at
        self._first_epoch = 1
        self._has_restarted = False
        self._spans_epochs = False  # its epoch has changed while its count continued
        self._reports: deque[ProgressReport] = deque(maxlen=MOST_REPORTS)

    def update(self, frame: ProgressBarFrame, at: int) -> None:
        previous = self.frame
        self.frame = frame._replace(epoch=frame.epoch or previous.epoch)
        self.longest_pause_ms = max(self.longest_pause_ms, at - self._drawn_at)
        self._drawn_at = at
        if frame.done < previous.done // 2:  # a smaller step back comes from another process with the same bar
            self._has_restarted = True
        elif previous.epoch not in (None, self.frame.epoch):
            self._spans_epochs = True
        if frame.epoch is not None:
            self._first_epoch = min(self._first_epoch, frame.epoch.number)

    @property
    def _epoch(self) -> Epoch | None:
        """None unless each epoch has a bar of its own."""
        return None if self._spans_epochs and not self._has_restarted else self.frame.epoch

    @property
    def share(self) -> float:
        """Of all epochs if their number is known, and otherwise of this bar."""
        share, epoch = self.frame.done / self.frame.total, self._epoch
        if epoch is None or epoch.total is None:
            return share
        finished = epoch.number - self._first_epoch
        return (finished + share) / max(epoch.total, finished + 1)

    @property
    def is_finished(self) -> bool:
        return self._epoch is None and self.frame.done == self.frame.total

    def measure(self, at: int) -> None:
        if self._reports and self.share < self._reports[-1].share:
            self._reports.clear()
        if not self._reports or self.share > self._reports[-1].share:
            self._reports.append(ProgressReport(at, self.share))

    def progress(self, now: int) -> BarProgress:
        frame, epoch = self.frame, self._epoch
        count = f"{frame.done} of {frame.total}"
        left = seconds_left(self._reports[0], self._reports[-1], now)
        if epoch is not None and epoch.total is not None:
            return BarProgress(self.share, f"epoch {epoch.number} of {epoch.total}, step {count}", left)
        if epoch is not None:
            return self._of_part(f"epoch {epoch.number}, step {count}", "epoch", left)
        text = f"{frame.label}: {count}" if frame.label else f"step {count}"
        if self._has_restarted:
            return self._of_part(text, "pass", left)
        return BarProgress(self.share, text, left)

    def _of_part(self, text: str, part: str, left: float | None) -> BarProgress:
        """The job's remaining time is unknown, because any number of such bars may follow."""
        if left is not None:
            text += f", {span(max(round(left), 1))} left in this {part}"
        return BarProgress(self.share, text, None)
