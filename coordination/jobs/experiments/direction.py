"""Evidence for the direction of a metric, for objectives and thresholds that were written without one. Pure.

This evidence never changes a default. A name that contradicts the default gets a submission rejected. Curves that do so
cause warnings, and keep early stopping from stopping runs. The command line imports this module, so it uses only the
standard library.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

RELIABLE_REPORTS = 4  # the trend of fewer reports may be noise, and counts less
NEAR_HIGHEST = 0.9  # of the range of a run's values

_LOSS = (
    r"loss(es)?|errors?|perplexity|"
    r"(?<![a-z])(err|ppl|r?msl?e|mae|mase|s?mape|wer|cer|eer|fid|nll|bp[bcd]|lpips|ece|brier(_?score)?)(?![a-z])"
)
_COST = r"latency|regret|penalty|cross_?entropy|divergence|(?<![a-z])(cost|time|duration|seconds|std|kl)(?![a-z])"
_GAIN = (
    r"accuracy|precision|recall|reward|bleu|rouge|"
    r"(?<![a-z])(acc|f1|auc|auroc|m?ap|m?iou|dice|r2|psnr|ssim|score)(?![a-z])|"
    r"success|return|winrate|fitness|profit|throughput|likelihood|exact_?match|f_?measure|true_?(posi|nega)tive|"
    r"sensitivity|specificity|spearman|pearson|matthews|correlation|jaccard|explained_variance|"
    r"(?<![a-z])(top|pass|hits?)[-_@]?(at_?)?[0-9k]|"
    r"(?<![a-z])((ep)?rews?|wins?|won|solved|elo|hits?|correct|ndcg|mrr|mcc|kappa|auprc|em|meteor|cider|chrf|sharpe)"
    r"(?![a-z])"
)
_NEGATED = r"(?<![a-z])neg(ative)?[-_ ]"


def by_name(name: str) -> str | None:
    """The direction that the name of a metric suggests: ``min``, ``max``, or None if it suggests both or neither."""
    forms = name.lower(), re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower()

    def has(pattern: str) -> bool:
        return any(re.search(pattern, form) for form in forms)

    if has(_NEGATED):
        return None
    if has(f"({_LOSS}|error_?rate)$"):  # as in reward_loss
        return "min"
    is_lower, is_higher = has(f"{_LOSS}|{_COST}"), has(_GAIN)
    return None if is_lower == is_higher else "min" if is_lower else "max"


def trend(values: Sequence[float]) -> float:
    """From -1 if a run's values fall to 1 if they rise. Later values are compared with the first few, and only the
    sign counts, so neither an outlier nor overfitting after a good start reverses the result."""
    finite = [value for value in values if math.isfinite(value)]
    if len(finite) < 2:
        return 0.0
    first = math.isqrt(len(finite))
    start = finite[0] + sum(value - finite[0] for value in finite[:first]) / first  # a mean, exact for equal values
    signs = [(value > start) - (value < start) for value in finite[first:]]
    return sum(signs) / len(signs) * min(len(finite) / RELIABLE_REPORTS, 1.0)


class TrendVote(NamedTuple):
    """The `trend` of the first `reports` values of one run."""

    trend: float
    reports: int


def votes_for_rising(votes: Sequence[TrendVote]) -> bool:
    """Whether the curves of an array rise on the whole. One curve alone may have diverged. A tie counts as rising while
    all curves are too short to be reliable. Voters apply this rule to journal entries, so it must not change."""
    total = math.fsum(vote.trend for vote in votes)
    is_open = any(vote.trend for vote in votes) and all(vote.reports < RELIABLE_REPORTS for vote in votes)
    return len(votes) > 1 and (total > 0 or (total == 0 and is_open))


def ends_high(summaries: Iterable[Mapping[str, Any]]) -> bool:
    """Whether most runs whose values changed are near their highest value. For when only summaries are at hand."""
    are_high = [
        summary["last"] - summary["min"] >= NEAR_HIGHEST * (summary["max"] - summary["min"])
        for summary in summaries
        if summary["last"] is not None and summary["min"] != summary["max"]
    ]
    return 2 * sum(are_high) > len(are_high)
