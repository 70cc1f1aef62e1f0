"""Processor time and memory of three idle stores and a scheduler, with the status page open in
Chromium. Exits with 1 if a process uses 1 % of a core or 64 MiB."""

import argparse
import math
import os
import pathlib
import sys
import time

from harness import Browser, Playground, boundary, wait_until


def usage(process):
    """Processor seconds and resident MiB."""
    fields = pathlib.Path(f"/proc/{process['pid']}/stat").read_text().rsplit(")", 1)[1].split()
    seconds = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return seconds, int(fields[21]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def wait_for_regions(cluster, wanted):
    wait_until(f"there are {wanted} regions", lambda: cluster.status()["regions"]["count"] >= wanted)


def split(cluster, regions):
    cluster.run("balance", "pause", "merge-small")
    for have in range(2, regions, 64):
        wanted = min(have + 64, regions)
        cluster.run("region", "split", *(f"--at={boundary(f'k{n:06}')}" for n in range(have, wanted)))
        wait_for_regions(cluster, wanted)


def is_balanced(cluster: Playground) -> bool:
    """Whether no operator runs, and no region has had an event in the last six seconds."""
    status = cluster.status()
    ages_ms = [status["time_ms"] - event["time_ms"] for event in status["events"] if event["region"]]
    return not status["operator_count"] and all(age_ms >= 6000 for age_ms in ages_ms)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--regions", type=int, default=2)
parser.add_argument("--seconds", type=int, default=60)
args = parser.parse_args()

with Playground() as cluster, Browser() as page:
    split(cluster, args.regions)
    page.open(cluster.url)
    page.expect("#totals", "regions")
    # Leaders are balanced first, then the regions become idle.
    wait_until("the leaders are balanced", lambda: is_balanced(cluster), seconds=math.inf, interval=1)
    time.sleep(15)
    processes = cluster.report["processes"]
    polls, before = page.evaluate("state.request"), list(map(usage, processes))
    time.sleep(args.seconds)
    after, polls = list(map(usage, processes)), page.evaluate("state.request") - polls
    print(f"{page.text('#totals')}; {polls} requests of the page in {args.seconds} s")

is_met = polls >= args.seconds / 2
for process, (earlier, _), (seconds, mib) in zip(processes, before, after):
    percent = 100 * (seconds - earlier) / args.seconds
    is_met &= percent < 1 and mib < 64
    print(f"{process['name']:12} {percent:5.2f} % of a core {mib:6.1f} MiB")
sys.exit(0 if is_met else 1)
