"""The choice of rows and the report of tests/bench/api/time-calls."""

from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from statistics import median

from processes import Failure
from report import ratio, table


@dataclass(frozen=True)
class Row:
    name: str
    # The rows of a group share their clusters.
    group: str
    beside: str
    # This is the highest acceptable ratio of our time to the reference's.
    target: float
    is_headline: bool = False
    is_long: bool = False


@dataclass(frozen=True)
class Case:
    size: int
    age: str

    def __str__(self) -> str:
        return f"{self.size:,} keys, {self.age}"


# Our seconds and those of the reference, in one round.
type Sample = tuple[float, float]
type Samples = dict[tuple[str, Case], list[Sample]]


def select(rows: Sequence[Row], patterns: Sequence[str] | None, is_headline: bool, with_long: bool) -> list[Row]:
    rows = [row for row in rows if (row.is_headline or not is_headline) and (with_long or not row.is_long)]
    for pattern in patterns or []:
        if not any(fnmatchcase(row.name, pattern) for row in rows):
            raise Failure(f"no row matches {pattern!r}; --list prints the rows")
    return [row for row in rows if any(fnmatchcase(row.name, pattern) for pattern in patterns or ["*"])]


def duration(seconds: float) -> str:
    if seconds < 1e-3:
        return f"{seconds * 1e6:.0f} µs"
    return f"{seconds * 1e3:.1f} ms" if seconds < 1 else f"{seconds:.2f} s"


def cell(rounds: Sequence[Sample]) -> str:
    if not rounds:
        return "not measured"
    ours, theirs = zip(*rounds)
    return f"{ratio(ours, theirs)}: {duration(median(ours))} / {duration(median(theirs))}"


def excess(row: Row, rounds: Sequence[Sample]) -> float:
    """The median ratio over the target, so above 1 is a miss. A row that was not measured misses by infinity."""
    return median(ours / theirs for ours, theirs in rounds) / row.target if rounds else float("inf")


def rows_table(rows: Sequence[Row], cases: Sequence[Case], samples: Samples) -> str:
    def marked(row: Row, case: Case) -> str:
        rounds = samples.get((row.name, case), [])
        return cell(rounds) + (" **MISS**" if excess(row, rounds) > 1 else "")

    lines = [[row.name, f"{row.target:g}", *(marked(row, case) for case in cases), row.beside] for row in rows]
    return table(["row", "target", *map(str, cases), "beside"], lines)


def report(rows: Sequence[Row], cases: Sequence[Case], samples: Samples, is_worst_first: bool) -> str:
    worst = {row: max(excess(row, samples.get((row.name, case), [])) for case in cases) for row in rows}
    if is_worst_first:
        rows = sorted(rows, key=lambda row: -worst[row])
    misses = sum(figure > 1 for figure in worst.values())
    return (
        f"{rows_table(rows, cases, samples)}\n\nEach cell has the ratio, our time and that of the reference. "
        f"{misses} of {len(rows)} rows miss their target."
    )
