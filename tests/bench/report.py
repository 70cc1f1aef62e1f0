"""The Markdown tables of a run: ratios to etcd, and the figures behind them."""

from collections.abc import Mapping, Sequence
from statistics import median

from workloads import SYSTEMS, Sample

# The samples of a row and a system, one for each round.
Samples = Mapping[tuple[str, str], Sequence[Sample]]

TITLES = {
    "insert-1": "go-ycsb, inserts, 1 thread",
    "insert-64": "go-ycsb, inserts, 64 threads",
    "insert-4k": "go-ycsb, inserts of 4 KiB, 64 threads",
    "insert-100k": "go-ycsb, inserts of 100 KiB, 8 threads",
    "a": "go-ycsb, workload A, 64 threads",
    "mdtest-1": "JuiceFS `mdtest`, files created, 1 thread",
    "mdtest-16": "JuiceFS `mdtest`, files created, 16 threads",
    **{row: f"go-ycsb, workload {row.upper()}, 64 threads" for row in "bcdef"},
}


def table(header: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [header, ["---"] * len(header), *lines])


def ratio(ours: Sequence[float], etcds: Sequence[float]) -> str:
    """The median and the range of the rounds' ratios. Without a figure of each, it is empty."""
    if not ours or not etcds or 0 in etcds:
        return ""
    ratios = [our / etcd for our, etcd in zip(ours, etcds)]
    return f"{median(ratios):.2f}" + (f" ({min(ratios):.2f} to {max(ratios):.2f})" if len(ratios) > 1 else "")


def ratio_table(samples: Samples) -> str | None:
    def line(title: str, row: str, is_cpu: bool = False) -> list[str]:
        def figures(system: str) -> list[float]:
            return [sample.cpu_microseconds if is_cpu else sample.rate for sample in samples.get((row, system), [])]

        return [title, *(ratio(figures(system), figures("etcd")) for system in ("raw", "transactional"))]

    lines = []
    for row, title in TITLES.items():
        lines.append(line(title, row))
        if row == "a":
            lines.append(line(f"{TITLES['c']}: the servers' processor time", "c", is_cpu=True))
    lines = [cells for cells in lines if any(cells[1:])]
    return table(["/ etcd", "raw", "transactional"], lines) if lines else None


def figures(rounds: Sequence[Sample]) -> str:
    if not rounds:
        return ""
    rate, cpu = median(sample.rate for sample in rounds), median(sample.cpu_microseconds for sample in rounds)
    conflicts = median(sample.conflicts / sample.operations for sample in rounds)
    return f"{rate:,.0f}/s, {cpu:,.0f} µs" + (f", {conflicts:.2g} conflicts" if conflicts else "")


def figure_table(samples: Samples) -> str:
    systems = [system for system in SYSTEMS if any(system == measured for _, measured in samples)]
    lines = [[title, *(figures(samples.get((row, system), [])) for system in systems)] for row, title in TITLES.items()]
    header = ["operations a second; the servers' processor time and conflicts per operation", *systems]
    return table(header, [cells for cells in lines if any(cells[1:])])


def tables(samples: Samples) -> str:
    return "\n\n".join(filter(None, [ratio_table(samples), figure_table(samples)]))
