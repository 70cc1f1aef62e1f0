"""The backup verbs with S3, when the storage, the network or the command fails."""

import shutil
import signal
import ssl
import time
from collections import Counter

from harness import OUTAGE_SECONDS, Case
from polling import wait_until
from s3_vendors import LOCKED_BUCKET
from seaweed import SECRET_KEY, running_seaweed
from toolchains import require, run

# A backup of this many MiB has at least two parts, even if it is compressed.
LARGE_MIB = 14
WITHIN_FIRST_PART = 4 << 20
WITHIN_SECOND_PART = 9 << 20
# A piece of a base that has two such values is sent in parts.
LARGE_VALUE_BYTES = 23 << 18
# This is far below the ten minutes for which a transfer waits.
STOP_SECONDS_MAX = 40


def files_and_directories(case: Case) -> None:
    case.new_cluster(1)
    file = f"{case.url}/shop 1+ü%.backup"
    case.start("backup", "verify", file).ends(3, "there is no backup")
    saved = case.json("backup", "save", file)
    assert case.s3.keys(case.prefix) == [f"{case.prefix}shop 1+ü%.backup"]
    case.json("backup", "save", f"{case.url}/nightly/")
    newest = case.json("backup", "save", f"{case.url}/nightly")
    assert len(case.s3.keys(f"{case.prefix}nightly/")) == 2
    assert case.json("backup", "verify", f"{case.url}/nightly")["file"] == newest["file"]
    case.s3.request("PUT", f"{case.prefix}empty")
    case.start("backup", "verify", f"{case.url}/empty").ends(1, "incomplete")

    exported = case.start("export").ends()
    case.new_cluster()
    case.start("backup", "save", file).ends(2, "another cluster")
    assert case.json("backup", "restore", file, TMPDIR=str(case.directory / "missing"))["raw"] == saved["raw"]
    assert case.start("export").ends() == exported


def wrong_settings(case: Case) -> None:
    case.new_cluster()
    verbs = ["save", "follow", "verify", "restore", "list"]
    for verb in verbs:
        # If a metadata service were asked after all, it would be the relay, which counts that.
        no_keys = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}
        no_keys["AWS_METADATA_ENDPOINT"] = f"http://{case.relay.address}"
        case.start("backup", verb, case.url, **no_keys).ends(2, "S3 needs keys")
    case.start("backup", "save", f"s3://id:{SECRET_KEY}@backups/a").ends(2, "s3://bucket/path")
    case.start("backup", "save", case.url, AWS_ENDPOINT_URL=f"http://id:{SECRET_KEY}@{case.relay.address}").ends(2)
    case.start("backup", "save", case.url, AWS_SESSION_TOKEN=f"{SECRET_KEY}\n").ends(2, "line break")
    assert case.relay.connections == 0

    for verb in verbs:
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]:
            case.start("backup", verb, case.url, **{name: f"{SECRET_KEY}x"}).ends(1, f"{name} is wrong")
        case.start("backup", verb, "s3://missing/a").ends(1, "no such bucket")
    assert not case.s3.keys(case.prefix)


def tls(case: Case) -> None:
    require("openssl", shutil.which("openssl"))
    for name in ["server", "other"]:
        request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        run("openssl", *request.split(), *extensions.split(), cwd=case.directory)
    case.relay.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    case.relay.tls.load_cert_chain(case.directory / "server.pem", case.directory / "server.key")
    case.environment["AWS_ENDPOINT_URL"] = f"https://{case.relay.address}"
    case.new_cluster(1)
    case.start("backup", "follow", case.url, SSL_CERT_FILE="other.pem").ends(1, "AWS_CA_BUNDLE")
    saved = case.json("backup", "save", case.url, AWS_CA_BUNDLE="server.pem")
    assert case.json("backup", "verify", case.url, SSL_CERT_FILE="server.pem")["raw"] == saved["raw"]


def save_killed_in_upload(case: Case) -> None:
    case.new_cluster(LARGE_MIB)
    file = f"{case.url}/file"
    # Only raw data are collected on disk.
    no_disk = {"TMPDIR": str(case.directory / "missing")}
    case.start("backup", "save", file, **no_disk).ends(1, "TMPDIR")
    case.start("--txn", "put", "txn/key", "value").ends()
    assert case.json("backup", "save", f"{case.url}-txn", "--prefix", "txn/", **no_disk)["transactional"]["keys"] == 1
    # The first save succeeds although it does not learn that its upload was completed.
    case.relay.unanswered = [b"POST ", b"?uploadId="]
    saved = case.json("backup", "save", file)
    assert not case.relay.unanswered
    case.relay.leave_after(WITHIN_SECOND_PART)
    save = case.start("backup", "save", file)
    wait_until("the upload is interrupted", case.relay.is_away)
    save.kill()
    case.relay.come_back()
    assert case.s3.keys(case.prefix) == [f"{case.prefix}file"]
    assert case.json("backup", "verify", file)["timestamp"] == saved["timestamp"]


def follower_killed_in_upload(case: Case) -> None:
    case.new_cluster(LARGE_MIB, LARGE_VALUE_BYTES)
    case.relay.leave_after(WITHIN_FIRST_PART)
    follower = case.start("backup", "follow", case.url)
    wait_until("the upload is interrupted", case.relay.is_away)
    follower.kill()
    case.relay.come_back()
    [unfinished] = case.s3.uploads(case.prefix)
    assert unfinished not in case.s3.keys(case.prefix)
    case.check_progress(case.follow())
    assert unfinished not in case.s3.uploads(case.prefix)
    assert case.json("backup", "verify", case.url)["raw"]["keys"] == 2


def follower_stopped_in_outage(case: Case) -> None:
    case.new_cluster(LARGE_MIB)
    case.relay.leave_after(WITHIN_SECOND_PART, is_silent=True)
    follower = case.start("backup", "follow", case.url)
    wait_until("the upload is interrupted", case.relay.is_away)
    follower.child.terminate()
    follower.ends(0, "stopped", STOP_SECONDS_MAX)
    case.relay.leave_after(0)
    case.start("backup", "verify", case.url).ends(1, "the storage is unavailable", STOP_SECONDS_MAX)


def follower_started_in_outage(case: Case) -> None:
    case.new_cluster()
    case.relay.leave_after(0)
    follower = case.start("backup", "follow", case.url, "--wait")
    wait_until("the follower waits", lambda: follower.has_said("waiting to start"))
    case.relay.come_back()
    wait_until("the follower has a base", lambda: follower.has_said("following"))
    case.check_progress(follower)


def lease_lost_in_upload(case: Case) -> None:
    case.new_cluster(LARGE_MIB, LARGE_VALUE_BYTES)
    case.relay.leave_after(WITHIN_FIRST_PART)
    follower = case.start("backup", "follow", case.url)
    wait_until("the upload is interrupted", case.relay.is_away)
    [unfinished] = case.s3.uploads(case.prefix)
    # A renewal is valid for 5 s.
    time.sleep(6)
    for key in case.s3.keys(f"{case.prefix}follow.lease"):
        case.s3.request("DELETE", key)
    case.relay.come_back()
    follower.ends(1, "the lease is lost")
    assert unfinished not in case.s3.uploads(case.prefix) + case.s3.keys(case.prefix)


def run_through_outage(case: Case, verb: str) -> None:
    case.relay.leave_after(WITHIN_SECOND_PART)
    command = case.start("backup", verb, case.url)
    wait_until("the transfer is interrupted", case.relay.is_away)
    time.sleep(OUTAGE_SECONDS)
    case.relay.come_back()
    assert f"{LARGE_MIB * 64} keys" in command.ends()


def upload_outlasts_outage(case: Case) -> None:
    case.new_cluster(LARGE_MIB)
    run_through_outage(case, "save")
    case.start("backup", "verify", case.url).ends()


def download_outlasts_outage(case: Case) -> None:
    case.new_cluster(LARGE_MIB)
    case.start("backup", "save", case.url).ends()
    run_through_outage(case, "verify")


def object_removed_in_download(case: Case) -> None:
    """A reader of a continuous backup goes on with other files only if it learns that this one is gone."""
    case.new_cluster(LARGE_MIB)
    case.start("backup", "save", case.url).ends()
    case.relay.leave_after(WITHIN_FIRST_PART)
    verify = case.start("backup", "verify", case.url)
    wait_until("the download is interrupted", case.relay.is_away)
    case.s3.request("DELETE", case.prefix.rstrip("/"))
    case.relay.come_back()
    verify.ends(1, "there is no such object")


def follower_outlasts_killed_server(case: Case) -> None:
    server = case.stack.enter_context(running_seaweed())
    case.environment.update(server.variables())
    case.new_cluster()
    follower = case.follow()
    server.kill()
    case.start("--txn", "put", "during", "the outage").ends()
    case.start("put", "during", "the outage").ends()
    moment = case.json("tso")["timestamp"]
    time.sleep(OUTAGE_SECONDS)
    wait_until("the follower reports the outage", lambda: follower.has_said("the storage is unavailable"))
    later = case.json("tso")["timestamp"]
    server.start()
    case.check_progress(follower)
    follower.child.terminate()
    follower.ends()
    assert case.json("backup", "verify", case.url)["raw"]["keys"] == 1
    # Both kinds of data have changed just before that timestamp, so it lies between two moments.
    assert case.json("backup", "verify", case.url, "--at", moment, "--allow-inexact")["transactional"]["keys"] == 1
    assert case.json("backup", "verify", case.url, "--at", later)["raw"]["keys"] == 1


def many_objects(case: Case) -> None:
    # These names sort before those of a backup, which are then on the second page of a listing.
    for number in range(1050):
        case.s3.request("PUT", f"{case.prefix}0-{number}.txt")
    case.new_cluster(1)
    saved = case.json("backup", "save", case.url)
    assert case.json("backup", "verify", case.url)["file"] == saved["file"]
    case.check_progress(case.follow())
    case.new_cluster()
    assert case.json("backup", "restore", case.url)["raw"] == saved["raw"]


def two_followers(case: Case) -> None:
    case.new_cluster()
    both = [case.start("backup", "follow", case.url) for _ in range(2)]
    wait_until("one follower has ended", lambda: not all(follower.is_running() for follower in both))
    refused, first = sorted(both, key=lambda follower: follower.is_running())
    refused.ends(1, "another backup process is writing there")
    case.relay.unanswered = [b"PUT ", b"follow.lease"]
    wait_until("the answer to a renewal is lost", lambda: not case.relay.unanswered)
    case.start("backup", "follow", case.url).ends(1, "another backup process is writing there")
    wait_until("the follower has a base", lambda: first.has_said("following"))
    case.check_progress(first)

    first.child.send_signal(signal.SIGSTOP)
    moment = case.json("tso")["timestamp"]
    second = case.follow()
    case.check_progress(second)
    first.child.send_signal(signal.SIGCONT)
    first.ends(1, "the lease is lost")
    case.check_progress(second)
    case.json("backup", "verify", case.url, "--at", moment)
    second.child.terminate()
    second.ends()
    assert second.stderr().count("following") == 1, f"the first follower has disturbed it:\n{second.stderr()}"
    newest = max(case.s3.keys(f"{case.prefix}follow.lease"), key=lambda key: int(key.rsplit(".", 1)[1]))
    assert '"is_released":true' in case.s3.request("GET", newest)


def names_are_written_once(case: Case) -> None:
    """With a short `--keep`, a follower also removes files, and changes its catalogue often."""
    case.new_cluster(LARGE_MIB)
    follower = case.start("backup", "follow", case.url, "--keep", "4s")
    wait_until("the follower has removed its first base", lambda: follower.has_said(".base: its moments are older"))

    def changes() -> list[str]:
        return sorted(key for key in case.s3.keys(case.prefix) if key.endswith(".changes"))

    # A `verify` beside the follower would have to end before its moment is removed.
    earlier = set(changes())
    case.start("--txn", "put", "new", "value").ends()
    wait_until("the follower has written further files", lambda: len(set(changes()) - earlier) >= 2)
    rewritten = {key: count for key, count in Counter(case.s3.versions(case.prefix)).items() if count > 1}
    assert all(key.endswith(("follow.head", "follow.catalogue")) and count <= 2 for key, count in rewritten.items()), (
        rewritten
    )

    # The lease still tells that the newest files are missing, although the head is old.
    time.sleep(5)
    follower.kill()
    assert case.json("backup", "verify", case.url)["transactional"]["keys"] == 1
    for key in changes()[-3:]:
        case.s3.request("DELETE", key)
    case.start("backup", "verify", case.url).ends(1, "missing")


def locked_bucket_of_ceph(case: Case) -> None:
    """Ceph 16 ignores the conditions of writes in a bucket with versioning. A later release may not."""
    case.new_cluster(LARGE_MIB)
    url = f"s3://{LOCKED_BUCKET}/{case.prefix}"
    saved = case.json("backup", "save", f"{url}saved")
    assert case.json("backup", "verify", f"{url}saved")["raw"] == saved["raw"]
    follower = case.start("backup", "follow", f"{url}followed")
    wait_until("the follower has begun or ended", lambda: "following" in follower.stderr() or not follower.is_running())
    if not follower.is_running():
        follower.ends(1, "the storage ignores If-None-Match")


CASES = [
    files_and_directories,
    wrong_settings,
    tls,
    save_killed_in_upload,
    follower_killed_in_upload,
    follower_stopped_in_outage,
    follower_started_in_outage,
    lease_lost_in_upload,
    upload_outlasts_outage,
    download_outlasts_outage,
    object_removed_in_download,
    follower_outlasts_killed_server,
    many_objects,
    two_followers,
    names_are_written_once,
]
# These depend on how a server behaves.
VENDOR_CASES = [
    files_and_directories,
    save_killed_in_upload,
    follower_killed_in_upload,
    lease_lost_in_upload,
    object_removed_in_download,
    many_objects,
    two_followers,
    names_are_written_once,
]
