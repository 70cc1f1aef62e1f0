"""Builds and installs each client with its driver, outside the checkout, and again when one of their files changes."""

import fcntl
import functools
import hashlib
import shutil
import sys

from toolchains import CACHE, CHECKOUT, python_libraries, require, run

# The program without which a language is skipped.
TOOLS = {"python": "python3", "go": "go", "typescript": "npm"}
# The language and the driver of each client.
CLIENTS = {
    "python": ("python", "driver"),
    "python-aio": ("python", "driver-aio"),
    "go": ("go", "driver"),
    "typescript": ("typescript", "driver"),
}


def python_tools():
    """Returns the PYTHONPATH of gRPC and its code generator."""
    return python_libraries(CHECKOUT / "clients/python/requirements-dev.txt")


@functools.cache
def installed(language):
    """Returns the directory that the language's `prepare` has filled."""
    require(TOOLS[language], shutil.which(TOOLS[language]))
    driver = CHECKOUT / "tests/clients/api/drivers" / language
    digest = hashlib.sha256(sys.version.encode())
    for folder in [CHECKOUT / "clients" / language, driver]:
        for file in sorted(folder.rglob("*")):
            if file.is_file() and "node_modules" not in file.parts:
                digest.update(bytes(file.relative_to(CHECKOUT)) + file.read_bytes())
    directory = CACHE / f"api-{language}"
    stamp = directory / "sources.sha256"
    CACHE.mkdir(parents=True, exist_ok=True)
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != digest.hexdigest():
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            run(driver / "prepare", directory)
            stamp.write_text(digest.hexdigest())
    return directory


def driver_program(client):
    language, name = CLIENTS[client]
    return installed(language) / name
