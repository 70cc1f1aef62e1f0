"""The arithmetic of tests/bench/growth, its targets and its tables."""

import operator
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from processes import Failure, last_lines
from report import table
from workloads import YCSB_END, Sample

RELATIONS = {"≤": operator.le, "<": operator.lt, "≥": operator.ge}
YCSB_SUMMARY = re.compile(r"^(?:READ|UPDATE|INSERT) .* Count: (\d+),.* 99th\(us\): (\d+)", re.MULTILINE)


@dataclass(frozen=True)
class Row:
    title: str
    decimals: int = 0
    # One of RELATIONS, and a limit. It applies to Flotilla's figures, as they are printed.
    target: tuple[str, float] | None = None


# The results of one system in one round.
Figures = dict[Row, float]


@dataclass(frozen=True)
class Load:
    """One run of go-ycsb."""

    sample: Sample
    p99_milliseconds: float
    raft_messages: float
    disk_bytes: int
    peer_ticks: float


def ycsb_results(output: str, cpu_seconds: float) -> tuple[Sample, float]:
    """Returns the sample of a run with one kind of operation, and the 99th percentile of its latency in ms."""
    [(seconds, conflicts)] = YCSB_END.findall(output)
    summaries = YCSB_SUMMARY.findall(output)
    if not summaries:
        raise Failure(f"go-ycsb reported no operations:\n{last_lines(output)}")
    # A long run also prints summaries of its progress.
    operations, p99_microseconds = summaries[-1]
    return Sample(int(operations), float(seconds), cpu_seconds, int(conflicts)), int(p99_microseconds) / 1000


def metric_sum(pages: Sequence[str], name: str) -> float:
    """Adds up a metric without labels over the stores' pages of metrics."""
    values = re.findall(rf"^{name} (\S+)$", "\n".join(pages), re.MULTILINE)
    if len(values) != len(pages):
        raise Failure(f"a store lacks the metric {name}")
    return sum(map(float, values))


def surviving_percent(cold_reads: int, warm_reads: int, reads_after: int) -> float:
    """The share of cached blocks that are still cached, from the file reads of three passes over the same keys."""
    cached = cold_reads - warm_reads
    if cached <= cold_reads / 2:
        raise Failure(f"the keys were not cached: one pass read {cold_reads} blocks, and the next {warm_reads}")
    lost = min(max(reads_after - warm_reads, 0), cached)
    return 100 * (1 - lost / cached)


def cell(row: Row, rounds: Sequence[Figures], is_judged: bool) -> str:
    values = [figures[row] for figures in rounds if row in figures]
    if not values:
        return ""
    figure = round(median(values), row.decimals)
    style = f",.{row.decimals}f"
    text = f"{figure:{style}}"
    if len(values) > 1:
        text += f" ({min(values):{style}} to {max(values):{style}})"
    if row.target and is_judged:
        relation, limit = row.target
        text += ", met" if RELATIONS[relation](figure, limit) else ", **missed**"
    return text


def part_table(title: str, results: Mapping[str, Sequence[Figures]]) -> str:
    """A table with a column for each system, from the figures of its rounds."""
    lines = []
    for row in dict.fromkeys(row for rounds in results.values() for row in rounds[0]):
        cells = [cell(row, rounds, is_judged=system != "etcd") for system, rounds in results.items()]
        lines.append([row.title, *cells, " ".join(map(str, row.target or ()))])
    return table([title, *results, "target"], lines)
