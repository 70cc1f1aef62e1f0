"""The arithmetic of tests/bench/zones, and its table. A time is infinite if what it waits for has not happened."""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from report import table

SHORT_ROUND_TRIP_MS = 10
LONG_ROUND_TRIP_MS = 40
RECOVERY_SECONDS_MAX = 40
# Writes have resumed if the last one is at most this old.
RESUMED_SECONDS = 1


@dataclass(frozen=True)
class Row:
    title: str
    decimals: int = 1
    # Flotilla's own client cannot call etcd, so etcd's column shows the row with this name.
    etcd_row: str | None = None


ROWS = {
    "put": Row("round trips through a gateway: put"),
    "get": Row("round trips through a gateway: get"),
    "renewal": Row("round trips through a gateway: renewal of a lease"),
    "event": Row("round trips through a gateway: from a put to its event"),
    "list": Row("round trips through a gateway: list of 5,000 keys"),
    "lock": Row("round trips through a gateway: lock and unlock"),
    "txn-put": Row("round trips of Flotilla's client: a transaction that writes one key", etcd_row="put"),
    "raw-event": Row("round trips of Flotilla's client: from a raw put to its event", etcd_row="event"),
    "txn-event": Row("round trips of Flotilla's client: from a transactional put to its event", etcd_row="event"),
    "put-rate": Row("puts a second, 12 clients over three gateways", decimals=0),
    "lock-rate": Row("locks a second, 6 clients that contend for one", decimals=0),
    "leader-off": Row("seconds without writes when the leading machine loses power", decimals=2),
    "region-leader": Row("seconds from that power-off until a scheduler names a region's new leader", decimals=2),
    "follower-off": Row("seconds without writes when a machine that leads nothing loses power", decimals=2),
    "idle-syncs": Row("syncs a minute of an idle cluster with one lease", decimals=0),
}


def measured_row(row: str, system: str) -> str:
    """Returns the row whose figures a system shows in the given row."""
    return (ROWS[row].etcd_row or row) if system == "etcd" else row


def round_trips(short_seconds: Sequence[float], long_seconds: Sequence[float]) -> float:
    """Counts a call's serial round trips from its durations at two round-trip times. Processor time cancels out."""
    growth_ms = (median(long_seconds) - median(short_seconds)) * 1000
    return growth_ms / (LONG_ROUND_TRIP_MS - SHORT_ROUND_TRIP_MS)


def longest_pause(successes: Sequence[float], start: float, end: float) -> float:
    """Returns the longest time without a success. A reply in flight at the start does not hide the pause after it."""
    moments = [moment for moment in successes if start < moment <= end]
    if not moments or end - moments[-1] > RESUMED_SECONDS:
        return math.inf
    return max(later - earlier for earlier, later in zip([start, *moments], [*moments, end]))


def time_to_first(successes: Sequence[float], start: float) -> float:
    return min((moment - start for moment in successes if moment > start), default=math.inf)


def syncs_a_minute(trace: str, seconds: float) -> float:
    """Reads the output of strace, in which a call that overlaps another has a second line without a parenthesis."""
    return len(re.findall(r"\bf(?:data)?sync\(", trace)) * 60 / seconds


def cell(figures: Sequence[float], decimals: int) -> str:
    """Shows the range of the figures, and from three figures on also their median."""

    def text(figure: float) -> str:
        return f"over {RECOVERY_SECONDS_MAX}" if figure == math.inf else f"{figure:,.{decimals}f}"

    if not figures:
        return ""
    lowest = text(min(figures))
    highest = text(max(figures))
    if lowest == highest:
        return lowest
    if len(figures) == 2:
        return f"{lowest} to {highest}"
    return f"{text(median(figures))} ({lowest} to {highest})"


def comparison(rows: Sequence[str], systems: Sequence[str], figures: Mapping[tuple[str, str], Sequence[float]]) -> str:
    lines = []
    for row in rows:
        columns = [figures.get((measured_row(row, system), system), []) for system in systems]
        lines.append([ROWS[row].title, *(cell(column, ROWS[row].decimals) for column in columns)])
    return table(["seen from a fourth machine", *systems], lines)
