"""Runs the workloads of go-ycsb and JuiceFS's mdtest on a cluster, and reads their output.

Time and processor time count from the line with which a program starts its operations to the line
with which it ends them, so they include neither its start nor its connecting.

The rows `a` to `f` are YCSB's core workloads, with 64 threads. A transaction that loses a write
conflict is repeated until it commits, and counts once. go-ycsb's update reads the record first on
Flotilla, and only writes on etcd. A scan of E returns up to 100 records; etcd also counts all keys
behind them, and its driver does not decode them.
"""

import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from clusters import Cluster
from processes import Failure, cpu_seconds, last_lines, run_client

SYSTEMS = ("raw", "transactional", "etcd")
# The rows of each program, in the order in which they run. Rows that add records come last.
YCSB_ROWS = ("insert-1", "insert-64", "a", "b", "c", "f", "d", "e", "insert-4k", "insert-100k")
MDTEST_ROWS = ("mdtest-1", "mdtest-16")

THREADS = 64
# The core workloads as YCSB defines them. go-ycsb's own files choose keys uniformly.
MIXES: dict[str, dict[str, object]] = {
    "a": {"readproportion": 0.5, "updateproportion": 0.5},
    "b": {"readproportion": 0.95, "updateproportion": 0.05},
    "c": {"readproportion": 1},
    "d": {"readproportion": 0.95, "insertproportion": 0.05, "requestdistribution": "latest"},
    "e": {"scanproportion": 0.95, "insertproportion": 0.05, "maxscanlength": 100},
    "f": {"readproportion": 0.5, "readmodifywriteproportion": 0.5},
}
# Inserts into a table of their own: the threads, the bytes of a value, and the divisor of the operations.
SEPARATE_INSERTS = {"insert-1": (1, 256, 20), "insert-4k": (THREADS, 4 << 10, 2), "insert-100k": (8, 100 << 10, 40)}
# mdtest's default tree has two levels of three directories below its root.
MDTEST_DIRECTORIES = 13
SECONDS_PER_UNIT = {"h": 3600, "m": 60, "s": 1, "ms": 1e-3, "µs": 1e-6, "ns": 1e-9}

YCSB_START = re.compile(r"^connected$")
YCSB_END = re.compile(r"^finished in ([\d.]+) s with (\d+) conflicts$", re.MULTILINE)
MDTEST_START = re.compile(r"Created \d+ dirs in ")
MDTEST_END = re.compile(r"Created (\d+) files in (\S+) ")


@dataclass(frozen=True)
class Sample:
    """One run of one row on one system."""

    operations: int
    seconds: float
    server_cpu_seconds: float
    # Transactions that were repeated after a write conflict. They are not among the operations.
    conflicts: int = 0

    @property
    def rate(self) -> float:
        return self.operations / self.seconds

    @property
    def cpu_microseconds(self) -> float:
        """The processor time of all servers for one operation."""
        return self.server_cpu_seconds * 1e6 / self.operations


def measure(
    command: Sequence[str],
    cluster: Cluster,
    start: re.Pattern[str],
    end: re.Pattern[str],
    at_each: Callable[[], None] = lambda: None,
) -> tuple[str, float]:
    """Returns the output of a client, and the servers' processor time between two of its lines.

    `at_each` is called at both lines.
    """
    readings = []

    def on_line(line: str) -> None:
        if start.search(line) or end.search(line):
            readings.append(cpu_seconds(cluster.pids))
            at_each()

    output = run_client(command, cluster.pids, on_line)
    if len(readings) != 2:
        raise Failure(f"{command[0]} did not report its start and its end:\n{last_lines(output)}")
    return output, readings[1] - readings[0]


def ycsb_properties(row: str, records: int, operations: int) -> tuple[int, dict[str, object]]:
    """Returns the number of operations of a row, and its properties."""
    properties: dict[str, object] = {"fieldcount": 1, "fieldlength": 256, "threadcount": THREADS}
    if row == "insert-64":
        return records, {**properties, "dotransactions": "false", "recordcount": records}
    if row in SEPARATE_INSERTS:
        threads, value_bytes, divisor = SEPARATE_INSERTS[row]
        count = max(operations // divisor, threads)
        # These tables sort before the default one, so no other row reads them.
        properties.update(table=row, threadcount=threads, fieldlength=value_bytes)
        return count, {**properties, "dotransactions": "false", "recordcount": count}
    count = max(operations // 10, THREADS) if row == "e" else operations
    properties.update(readproportion=0, updateproportion=0, requestdistribution="zipfian", operationcount=count)
    # go-ycsb chooses among `insertcount` + 1 keys, and numbers new keys from `recordcount` on.
    # The new keys of E must differ from those of D.
    properties.update(insertcount=records - 1, recordcount=records + operations if row == "e" else records)
    return count, {**properties, **MIXES[row]}


def ycsb_command(binary: Path, system: str, cluster: Cluster, properties: Mapping[str, object]) -> list[str]:
    if system == "etcd":
        driver = ["db=etcd", f"etcd.endpoints={cluster.endpoints}"]
    else:
        driver = ["db=tikv", f"tikv.pd={cluster.endpoints}", f"tikv.type={'raw' if system == 'raw' else 'txn'}"]
    return [str(binary), *driver, *(f"{name}={value}" for name, value in properties.items())]


def ycsb(
    binary: Path, system: str, cluster: Cluster, rows: Sequence[str], records: int, operations: int
) -> Iterator[tuple[str, Sample]]:
    """Runs the rows on one cluster. If a row needs the records, they are loaded first."""
    needs_records = any(row in MIXES for row in rows)
    for row in YCSB_ROWS:
        if row in rows or (row == "insert-64" and needs_records):
            count, properties = ycsb_properties(row, records, operations)
            command = ycsb_command(binary, system, cluster, properties)
            output, cpu = measure(command, cluster, YCSB_START, YCSB_END)
            [(seconds, conflicts)] = YCSB_END.findall(output)
            if row in rows:
                yield row, Sample(count, float(seconds), cpu, int(conflicts))


def mdtest_sample(output: str, server_cpu_seconds: float) -> Sample:
    """After an error, mdtest still reports all files as created and ends with exit code 0."""
    if errors := [line for line in output.splitlines() if "<ERROR>" in line]:
        raise Failure(f"mdtest failed: {errors[0]}")
    [(files, duration)] = MDTEST_END.findall(output)
    parts = re.findall(r"([\d.]+)([^\d.]+)", duration)
    seconds = sum(float(number) * SECONDS_PER_UNIT[unit] for number, unit in parts)
    return Sample(int(files), seconds, server_cpu_seconds)


def mdtest(
    binary: Path, system: str, cluster: Cluster, rows: Sequence[str], files: int, work: Path
) -> Iterator[tuple[str, Sample]]:
    """Formats a volume, and creates empty files in it: `files` by 16 threads, a quarter by one."""
    juicefs = [str(binary), "--no-agent", "--no-color"]
    volume = f"{'etcd' if system == 'etcd' else 'tikv'}://{cluster.endpoints}/bench"
    run_client([*juicefs, "format", "--storage=file", f"--bucket={work}/blocks/", volume, "bench"], cluster.pids)
    for row, threads, count in zip(MDTEST_ROWS, (1, 16), (files / 4, files)):
        if row in rows:
            command = [*juicefs, "mdtest", "--no-usage-report", "--metrics=127.0.0.1:0", f"--cache-dir={work}/cache"]
            command += [f"--threads={threads}", f"--files={math.ceil(count / threads / MDTEST_DIRECTORIES)}"]
            yield row, mdtest_sample(*measure([*command, volume, f"/{row}"], cluster, MDTEST_START, MDTEST_END))
