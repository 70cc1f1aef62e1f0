"""What the ratios of several rounds say: their median and range, or their mean and its confidence interval."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean, median, stdev

# The 97.5 % quantiles of Student's t distribution for the fewest degrees of freedom.
T_QUANTILES = {1: 12.706, 2: 4.303, 3: 3.182}
# For more, these are the coefficients of the quantile's expansion in powers of 1 / degrees of freedom.
T_SERIES = [1.959964, 2.372271, 2.822499, 2.555850, 1.589534]


@dataclass(frozen=True)
class Estimate:
    middle: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{self.middle:.2f}" + (f" ({self.low:.2f} to {self.high:.2f})" if self.low < self.high else "")


def median_and_range(ratios: Sequence[float]) -> Estimate:
    return Estimate(median(ratios), min(ratios), max(ratios))


def confidence_interval(ratios: Sequence[float]) -> Estimate:
    """The geometric mean of positive ratios, with its 95 % confidence interval.

    The interval is that of Student's t for the logarithms. On that scale, half and double are equally far from 1, so
    it does not matter which side is the denominator. A single ratio excludes nothing.
    """
    if len(ratios) == 1:
        return Estimate(ratios[0], 0, math.inf)
    logarithms = [math.log(ratio) for ratio in ratios]
    mean = fmean(logarithms)
    margin = t_quantile(len(ratios) - 1) * stdev(logarithms) / math.sqrt(len(ratios))
    return Estimate(math.exp(mean), math.exp(mean - margin), math.exp(mean + margin))


def t_quantile(degrees_of_freedom: int) -> float:
    """The result is exact to within 0.001."""
    series = sum(coefficient / degrees_of_freedom**power for power, coefficient in enumerate(T_SERIES))
    return T_QUANTILES.get(degrees_of_freedom, series)
