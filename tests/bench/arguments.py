"""Parsers for the values of the benchmark's options."""

import argparse
import math
import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path


def at_least(minimum: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not text.isdecimal() or int(text) < minimum:
            raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of at least {minimum}")
        return int(text)

    return parse


def ascending_numbers(minimum: int) -> Callable[[str], list[int]]:
    return lambda text: sorted(set(map(at_least(minimum), text.split(","))))


def seconds(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number")
    return float(text)


def some_of(known: Sequence[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        names = text.lower().split(",")
        if unknown := [name for name in names if name not in known]:
            raise argparse.ArgumentTypeError(f"{unknown[0]!r} is not one of {', '.join(known)}")
        return [name for name in known if name in names]

    return parse


def executable(text: str) -> Path:
    if found := shutil.which(text):
        return Path(found).absolute()
    raise argparse.ArgumentTypeError(f"{text!r} is not an executable file")


def directory(text: str) -> Path:
    if os.path.isdir(text):
        return Path(text).absolute()
    raise argparse.ArgumentTypeError(f"{text!r} is not a directory")
