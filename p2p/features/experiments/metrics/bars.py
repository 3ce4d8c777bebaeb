"""Chooses the reports among the values of one metric, of which some may be in a progress bar. Pure.

A bar is redrawn at intervals of time, so the number of its frames says nothing about the progress. The bar of an epoch
shows either a *running* value, such as the mean loss so far, or a *standing* one, such as the last validation loss. Of
a running value only the last frame is a report. A standing value is a report once, although it is carried over into the
next epoch. Any other bar may span the whole training, so each change of its value is a report.
"""

from __future__ import annotations

from dataclasses import dataclass

from p2p.features.experiments.metrics.printed_lines import Printed

STANDING_POSITIONS = 3  # tqdm draws a running value at two positions
RUNNING_CHANGES = 3  # after which a value that happens to stay the same is not standing


@dataclass(slots=True)
class _EpochBar:
    epoch: int
    frame: Printed  # the newest
    position: tuple[int, int]
    is_reported: bool  # the frame's value
    has_reports: bool = False
    is_validated: bool = False  # it was drawn again after it was full and other lines followed, as Lightning does
    positions: int = 1  # at which the frame's value was drawn
    changes: int = 0  # of values that were not reported

    @property
    def is_full(self) -> bool:
        return self.position[0] >= self.position[1]


class Bars:
    def __init__(self, *, by_epoch: bool) -> None:
        """Without `by_epoch`, the job has a step pattern that is finer than epochs."""
        self._by_epoch = by_epoch
        self._bar: _EpochBar | None = None
        self._last: Printed | None = None  # the last report
        self._is_echo_due = False  # the last report was in a bar, and an ordinary line may repeat it
        self._has_lines = False  # the program prints the metric of each epoch in an ordinary line

    def add(self, printed: Printed) -> list[Printed]:
        if not printed.line.is_bar:
            return self._ordinary(printed)
        epoch, position = printed.line.epoch, printed.line.position
        if self._by_epoch and epoch is not None and position is not None:
            return [] if self._has_lines else self._in_epoch(printed, epoch, position)
        is_frame = printed.line.is_redrawn or self._is_echo_due or (position is not None and position[0] < position[1])
        if is_frame and self._repeats_at_step(printed):
            return []
        return self._close() + self._report(printed, is_frame=is_frame)

    def flush(self, *, final: bool) -> list[Printed]:
        """Call when all output so far is read."""
        if self._bar is not None and self._bar.is_full and self._bar.frame.line.is_ended and not final:
            return self._report_frame(self._bar)
        return self._close() if final else []

    def _ordinary(self, printed: Printed) -> list[Printed]:
        if self._bar is not None and self._bar.epoch == printed.line.epoch:
            self._bar, self._has_lines = None, True
        reports = self._close()
        if self._is_echo_due and self._repeats_at_step(printed):
            self._is_echo_due = False
            return reports
        return reports + self._report(printed, is_frame=False)

    def _in_epoch(self, printed: Printed, epoch: int, position: tuple[int, int]) -> list[Printed]:
        bar, reports = self._bar, list[Printed]()
        if bar is None or bar.epoch != epoch or (bar.is_full and position[0] < position[1]):
            reports = self._close()
            is_same_epoch = self._last is not None and self._last.line.epoch == epoch
            is_carried = self._repeats(printed) and (position[0] < position[1] or is_same_epoch)
            self._bar = _EpochBar(
                epoch, printed, position, is_reported=is_carried, has_reports=is_carried and is_same_epoch
            )
            return reports
        bar.is_validated |= bar.is_full and printed.line.is_redrawn and printed.order > bar.frame.order + 1
        if _is_equal(printed, bar.frame):
            bar.positions += position != bar.position
        else:
            if bar.is_full and bar.positions > 1 and not bar.changes:  # it stood through the whole epoch
                reports = self._report_frame(bar)
            bar.changes += not bar.is_reported
            bar.positions, bar.is_reported = 1, False
        bar.frame, bar.position = printed, position
        if bar.positions >= STANDING_POSITIONS and bar.changes < RUNNING_CHANGES:
            reports += self._report_frame(bar)
        return reports

    def _close(self) -> list[Printed]:
        bar, self._bar = self._bar, None
        if bar is None:
            return []
        has_own_step = self._last is not None and self._last.step != bar.frame.step
        if bar.is_full and not bar.has_reports and (bar.is_validated or has_own_step):
            bar.is_reported = False  # the epoch ended with the same value as the previous one
        return self._report_frame(bar)

    def _report_frame(self, bar: _EpochBar) -> list[Printed]:
        if bar.is_reported:
            return []
        bar.is_reported = bar.has_reports = True
        return self._report(bar.frame, is_frame=True)

    def _report(self, printed: Printed, *, is_frame: bool) -> list[Printed]:
        self._last, self._is_echo_due = printed, is_frame
        return [printed]

    def _repeats(self, printed: Printed) -> bool:
        return self._last is not None and _is_equal(printed, self._last)

    def _repeats_at_step(self, printed: Printed) -> bool:
        return self._last is not None and _is_equal(printed, self._last) and self._last.step == printed.step


def _is_equal(printed: Printed, other: Printed) -> bool:
    return repr(printed.value) == repr(other.value)  # also for NaN
