"""The rows of the benchmark cover the calls and the verbs. No cluster is started."""

import re
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def lacking_rows(api: str, calls: list[str]) -> set[str]:
    """Returns the calls after which no row is named. The call HashKV needs API/hash-kv or API/hash-kv/VARIANT."""
    tables = "".join(file.read_text() for file in (ROOT / "tests/bench/go").glob("*.go"))
    timed = re.findall(rf'"{api}/([a-z-]+)["/]', tables)
    assert calls, "no call was found"
    return {call for call in calls if re.sub("(?<=[a-z])(?=[A-Z])", "-", call).lower() not in timed}


def calls_of(*files: Path) -> list[str]:
    return [call for file in files for call in re.findall(r"^\s*rpc (\w+)", file.read_text(), re.MULTILINE)]


class Coverage(unittest.TestCase):
    def test_each_call_of_etcds_api_has_a_row(self) -> None:
        # Only gateways make the calls of gateway.proto.
        files = [file for file in (ROOT / "src/etcd/proto").glob("*.proto") if file.name != "gateway.proto"]
        self.assertEqual(lacking_rows("etcd", calls_of(*files)), set())

    def test_each_call_of_the_api_for_keys_has_a_row(self) -> None:
        self.assertEqual(lacking_rows("keys", calls_of(ROOT / "proto/proto/keys.proto")), set())

    def test_each_verb_for_a_running_cluster_has_a_row(self) -> None:
        source = (ROOT / "src/flotilla/src/verbs/mod.rs").read_text()
        enums = "".join(re.findall(r"enum (?:Data|Cluster)Verb \{.*?^\}", source, re.MULTILINE | re.DOTALL))
        verbs = re.findall(r"^    ([A-Z]\w+)", enums, re.MULTILINE)
        # The first two run until they are stopped, and the others need a cluster that does not serve.
        self.assertEqual(lacking_rows("cli", verbs), {"Top", "Page", "Init", "Recover"})
