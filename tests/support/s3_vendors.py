"""MinIO and Ceph on loopback. MinIO's bucket has versioning and Object Lock, and Ceph has a second one with those."""

import contextlib
import os
import shutil
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path

from polling import retry
from seaweed import KEY_ID, SECRET_KEY, START_SECONDS_MAX, S3Server, clean_environment, free_ports
from toolchains import conda_programs, require, run

LOCKED_BUCKET = "locked"
CEPH_PACKAGES = ["ceph-mon", "ceph-osd", "radosgw"]
# Every version of an object stays for a day, whoever asks to remove it.
RETENTION = b"""<ObjectLockConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
<ObjectLockEnabled>Enabled</ObjectLockEnabled>
<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>
</ObjectLockConfiguration>"""
CEPH_SETTINGS = """[global]
fsid = {cluster_id}
mon host = v2:127.0.0.1:{monitor_port}
public addr = 127.0.0.1
cluster addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
run dir = {directory}
crash dir = {directory}
admin socket = ""
log file = {directory}/log
mon cluster log file = {directory}/log
mon data = {directory}/mon
mon data avail crit = 0
mon allow pool size one = true
osd data = {directory}/osd
osd objectstore = memstore
memstore device bytes = 4000000000
osd pool default size = 1
osd pool default min size = 1
osd pool default pg num = 4
osd crush chooseleaf type = 0
rgw data = {directory}
rgw frontends = beast endpoint=127.0.0.1:{port}
"""


class Daemons:
    """Programs that write into one log, and end with the stack."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.stack = stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-s3-")))
        self.log = self.directory / "log"
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, *command: str | Path, **variables: str) -> None:
        environment = {**clean_environment(), "HOME": str(self.directory), **variables}
        with self.log.open("a") as log:
            process = subprocess.Popen(command, cwd=self.directory, env=environment, stdout=log, stderr=log)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        self.processes.append(process)

    def log_end(self) -> str:
        return self.log.read_text()[-2000:]

    def check_running(self) -> None:
        assert all(process.poll() is None for process in self.processes), f"a daemon has ended:\n{self.log_end()}"

    def create_locked_bucket(self, server: S3Server) -> None:
        def create() -> None:
            server.request("PUT", "", headers={"x-amz-bucket-object-lock-enabled": "true"})

        try:
            retry(create, (OSError,), seconds=START_SECONDS_MAX, interval=0.3, precondition=self.check_running)
        except OSError as error:
            raise AssertionError(f"{error}\n{self.log_end()}") from error
        server.request("PUT", "", RETENTION, query={"object-lock": ""})


@contextlib.contextmanager
def running_minio() -> Iterator[S3Server]:
    program = conda_programs("MINIO_BIN", "minio", ["minio-server"]) / "minio"
    with contextlib.ExitStack() as stack:
        daemons = Daemons(stack)
        port, console_port = free_ports(2)
        addresses = [f"--address=127.0.0.1:{port}", f"--console-address=127.0.0.1:{console_port}"]
        settings = {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off"}
        daemons.start(
            program, "server", *addresses, "data", MINIO_ROOT_USER=KEY_ID, MINIO_ROOT_PASSWORD=SECRET_KEY, **settings
        )
        server = S3Server(port)
        daemons.create_locked_bucket(server)
        yield server


def install_ceph() -> None:
    if not all(map(shutil.which, CEPH_PACKAGES)):
        require(f"the packages {' '.join(CEPH_PACKAGES)}", os.geteuid() == 0 and shutil.which("apt-get"))
        run("apt-get", "update")
        run(
            "env",
            "DEBIAN_FRONTEND=noninteractive",
            "apt-get",
            "install",
            "--yes",
            "--no-install-recommends",
            *CEPH_PACKAGES,
        )


@contextlib.contextmanager
def running_ceph() -> Iterator[S3Server]:
    """One monitor, one storage daemon that keeps its data in memory, and the gateway."""
    install_ceph()
    with contextlib.ExitStack() as stack:
        daemons = Daemons(stack)
        directory = daemons.directory
        port, monitor_port = free_ports(2)
        settings = CEPH_SETTINGS.format(
            cluster_id=uuid.uuid4(), directory=directory, port=port, monitor_port=monitor_port
        )
        (directory / "ceph.conf").write_text(settings)
        config = f"--conf={directory}/ceph.conf"
        run("ceph-mon", config, "--id=a", "--mkfs", "--keyring=/dev/null", f"--public-addr=127.0.0.1:{monitor_port}")
        daemons.start("ceph-mon", config, "--id=a", "-f")
        (directory / "osd").mkdir()
        run("ceph", config, "osd", "create")
        run("ceph-osd", config, "--id=0", "--mkfs")
        daemons.start("ceph-osd", config, "--id=0", "-f")
        keys = [f"--access-key={KEY_ID}", f"--secret={SECRET_KEY}"]
        run("radosgw-admin", config, "user", "create", "--uid=test", "--display-name=test", *keys)
        daemons.start("radosgw", config, "-f")
        daemons.create_locked_bucket(S3Server(port, LOCKED_BUCKET))
        server = S3Server(port)
        server.request("PUT", "")
        yield server
