"""A playground for tests and benchmarks.

`Cluster` of src/test-cluster starts and stops it, so that folder must be in `sys.path`. This file adds the report of
the processes, and the commands that tests run.
"""

import json
import os
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest import mock

from flotilla_cluster import Cluster
from toolchains import run

# `Cluster` turns the stores' disk reserve off. This option restores the one that `flotilla playground` has by default.
WITH_DISK_RESERVE = f"--store-setting=reserve_disk_bytes={32 << 20}"


class Playground(Cluster):
    """A running cluster, whose processes and data end with the `with` block.

    `args` are options of `flotilla playground`. If `environment` is given, the playground gets it in place of the
    caller's, and keeps its data in that TMPDIR. A start that fails raises `RuntimeError` with the playground's output.
    """

    def __init__(
        self,
        *args: str,
        stores: int | None = None,
        nodes: int | None = None,
        binary: str | Path | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self.binary = binary or os.environ.get("FLOTILLA_BIN") or "flotilla"
        with tempfile.TemporaryDirectory() as directory:
            ready_file = Path(directory, "ready")
            options = [*args, f"--ready-file={ready_file}"]
            if environment is None:
                super().__init__(stores, options, self.binary, nodes=nodes)
            else:
                # `Cluster` has no parameter for variables; it passes on those of this process.
                with mock.patch.dict(os.environ, environment, clear=True):
                    super().__init__(stores, options, self.binary, nodes=nodes)
            # The addresses and process ids are those of the start. Even behind a forwarded port, they are the servers'.
            self.report: dict[str, Any] = json.loads(ready_file.read_text())

    def environment(self, role: str, **more: str) -> dict[str, str]:
        """Returns the variables of a client of this cluster. With TLS, `role` names its certificate."""
        variables = {name: value for name, value in os.environ.items() if not name.startswith("FLOTILLA_")}
        variables["FLOTILLA_ENDPOINTS"] = ",".join(self.endpoints)
        if certificates := self.report["certificates"]:
            variables["FLOTILLA_CA_PATH"] = f"{certificates}/ca.pem"
            variables["FLOTILLA_CERT_PATH"] = f"{certificates}/{role}.pem"
            variables["FLOTILLA_KEY_PATH"] = f"{certificates}/{role}.key"
        return {**variables, **more}

    def flotilla(self, *args: str | Path) -> str:
        """Runs a command as the admin, and returns the JSON that it prints. The command must succeed."""
        return run(self.binary, "--output=json", "--timeout=1m", *args, env=self.environment("admin"))

    def pause_leader_balancing(self) -> None:
        """Afterwards, leaders move only when a test moves or kills them."""
        for motive in ("balance-leader", "balance-hot"):
            self.flotilla("balance", "pause", motive)

    def leading_store(self, key: str, *options: str) -> str:
        """Returns the name of the process that leads the region of `key`. `options` are those of `region of-key`."""
        region = json.loads(self.flotilla("region", "of-key", *options, key))
        stores = json.loads(self.flotilla("store", "ls"))
        names = [store["labels"]["process"] for store in stores if store["id"] == region["leader_store"]]
        assert names, f"no leader is known: {region}"
        return str(names[0])
