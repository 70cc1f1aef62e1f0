"""Lets another copy of the workspace compile in the same target directory as the checkout."""

import re


def with_version_suffix(manifest: str, suffix: str) -> str:
    """Returns the workspace's manifest with a version of its own.

    Cargo identifies a member by its name, version and relative path. With equal versions, it could take the compiled
    crates of one copy for those of the other.
    """
    changed, count = re.subn(r'^version = "([^"]+)"', rf'version = "\1-{suffix}"', manifest, flags=re.MULTILINE)
    if count != 1:
        raise ValueError(f"the workspace's manifest has {count} versions instead of one")
    return changed
