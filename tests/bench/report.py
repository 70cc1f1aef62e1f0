"""The choice of rows, and the Markdown tables of their figures."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from statistics import median
from typing import Literal

from processes import Failure
from ratios import confidence_interval, median_and_range


@dataclass(frozen=True)
class Row:
    name: str
    suite: str
    # The rows of a group share their clusters.
    group: str
    beside: str
    # For a call, this is the highest acceptable ratio of our time to etcd's.
    target: float
    is_headline: bool = False
    is_long: bool = False


@dataclass(frozen=True)
class Dataset:
    size: int
    age: str

    def __str__(self) -> str:
        return f"{self.size:,} keys, {self.age}"


def duration(seconds: float) -> str:
    if seconds < 1e-3:
        return f"{seconds * 1e6:.0f} µs"
    return f"{seconds * 1e3:.1f} ms" if seconds < 1 else f"{seconds:.2f} s"


@dataclass(frozen=True)
class Figure:
    title: str
    show: Callable[[float], str]
    is_more_better: bool = False


# A call has only the first figure, and idle servers have only the last.
FIGURES = {
    "time": Figure("time", duration),
    "rate": Figure("operations a second", "{:,.0f}".format, is_more_better=True),
    "latency": Figure("median latency", duration),
    "server_cpu": Figure("servers' CPU per operation", duration),
    "client_cpu": Figure("client's CPU per operation", duration),
    "syncs": Figure("log syncs per operation", "{:.3f}".format),
    "idle_cpu": Figure("servers' idle CPU", "{:.2%}".format),
}

# The reference is etcd, another build of Flotilla, or nothing.
type Reference = Literal["etcd", "build"] | None
# A sample has the figures of one round: ours, and then those of the reference if there is one.
type Sample = Sequence[Mapping[str, float]]


def select(rows: Sequence[Row], patterns: Sequence[str] | None, is_headline: bool, with_long: bool) -> list[Row]:
    rows = [row for row in rows if (row.is_headline or not is_headline) and (with_long or not row.is_long)]
    for pattern in patterns or []:
        if not any(fnmatchcase(row.name, pattern) for row in rows):
            raise Failure(f"no row matches {pattern!r}; --list prints the rows")
    return [row for row in rows if any(fnmatchcase(row.name, pattern) for pattern in patterns or ["*"])]


def table(header: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [header, ["---"] * len(header), *lines])


def ratios(rounds: Sequence[Sample], figure: str) -> list[float]:
    """Our figure over the reference's, in each round. There are none if a figure is 0, as syncs of reads may be."""
    pairs = [[side[figure] for side in sample] for sample in rounds]
    return [ours / theirs for ours, theirs in pairs] if all(len(pair) == 2 and all(pair) for pair in pairs) else []


def cell(rounds: Sequence[Sample], figure: str, reference: Reference) -> str:
    """The ratio, and then the median figure of each side."""
    medians = " / ".join(FIGURES[figure].show(median(one[figure] for one in side)) for side in zip(*rounds))
    if not (measured := ratios(rounds, figure)):
        return medians
    if reference != "build":
        return f"{median_and_range(measured)}: {medians}"
    interval = confidence_interval(measured)
    if interval.low <= 1 <= interval.high:
        return f"{interval}: {medians}"
    is_better = (interval.low > 1) == FIGURES[figure].is_more_better
    return f"{interval}: {medians} **{'better' if is_better else 'WORSE'}**"


@dataclass
class Results:
    """The samples of the rows of one suite."""

    rows: Sequence[Row]
    datasets: Sequence[Dataset]
    reference: Reference
    samples: dict[tuple[str, Dataset], list[Sample]] = field(default_factory=dict)

    def rounds(self, row: Row, dataset: Dataset) -> list[Sample]:
        return self.samples.get((row.name, dataset), [])

    def loads_report(self) -> str:
        """A table for each dataset, with a column for each figure."""
        figures = [name for name in FIGURES if any(name in rounds[0][0] for rounds in self.samples.values())]

        def cells(rounds: Sequence[Sample]) -> list[str]:
            if not rounds:
                return ["not measured"] * len(figures)
            return [cell(rounds, name, self.reference) if name in rounds[0][0] else "" for name in figures]

        titles = [FIGURES[name].title for name in figures]
        return "\n\n".join(
            table([str(dataset), *titles], [[row.name, *cells(self.rounds(row, dataset))] for row in self.rows])
            for dataset in self.datasets
        )

    def calls_report(self, is_worst_first: bool) -> str:
        """One table, with a column for each dataset. Only a comparison with etcd has targets."""
        worst = {row: max(self.excess(row, dataset) for dataset in self.datasets) for row in self.rows}
        rows = sorted(self.rows, key=lambda row: -worst[row]) if is_worst_first else self.rows
        titles = [str(dataset) for dataset in self.datasets]
        if self.reference != "etcd":
            return table(["row", *titles], [[row.name, *self.times(row)] for row in rows])
        lines = [[row.name, f"{row.target:g}", *self.times(row), row.beside] for row in rows]
        misses = sum(excess > 1 for excess in worst.values())
        return (
            f"{table(['row', 'target', *titles, 'beside'], lines)}\n\n{misses} of {len(rows)} rows miss their target."
        )

    def times(self, row: Row) -> list[str]:
        def marked(dataset: Dataset) -> str:
            rounds = self.rounds(row, dataset)
            is_miss = self.reference == "etcd" and self.excess(row, dataset) > 1
            return (cell(rounds, "time", self.reference) if rounds else "not measured") + (" **MISS**" * is_miss)

        return [marked(dataset) for dataset in self.datasets]

    def excess(self, row: Row, dataset: Dataset) -> float:
        """The median ratio over the target, so above 1 is a miss. A row that was not measured misses by infinity."""
        target = row.target if self.reference == "etcd" else 1
        return median(ratios(self.rounds(row, dataset), "time") or [float("inf")]) / target
