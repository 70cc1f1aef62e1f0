//! Leases, uploads and downloads on a store in memory. `tests/backups` uses a real server.

use std::io::{Read, Write};
use std::time::Duration;

use object_store::memory::InMemory;
use reqwest::StatusCode;

use super::*;
use crate::files::Cursor;

/// A successor has waited this long, so no earlier renewal is valid when it begins.
const SHORT_TAKEOVER: Duration = Duration::from_millis(300);

fn bucket() -> Bucket {
    Bucket::new(Arc::new(InMemory::new()))
}

fn acquire(bucket: &Bucket, takeover_time: Duration) -> Arc<Lease> {
    block_on(Lease::acquire(bucket, LEASE.into(), takeover_time)).unwrap()
}

fn upload(bucket: &Bucket, fence: Fence, bytes: &[u8]) -> Arc<dyn File> {
    let file: Arc<dyn File> = Arc::new(Upload::new(bucket, "object".into(), fence));
    Cursor::new(&file).write_all(bytes).unwrap();
    file
}

fn open(bucket: &Bucket) -> io::Result<Cursor> {
    let download = Download::open(bucket, "object".into(), &OpenBytes::default())?;
    Ok(Cursor::new(&(Arc::new(download) as Arc<dyn File>)))
}

#[test]
fn an_object_appears_only_when_complete_and_reads_as_written() {
    let part = upload::part_bytes(0);
    let pattern = (0..251).collect::<Vec<u8>>().repeat(part / 100);
    for size in [0, 1, part, part + 1, 2 * part] {
        let bucket = bucket();
        let file = upload(&bucket, Fence::default(), &pattern[..size]);
        assert_eq!(open(&bucket).err().unwrap().kind(), ErrorKind::NotFound);
        file.sync().unwrap();
        let mut read = Vec::new();
        open(&bucket).unwrap().read_to_end(&mut read).unwrap();
        assert!(read == pattern[..size], "{size} bytes");
    }
}

#[test]
fn a_reader_notices_a_replaced_object() {
    let bucket = bucket();
    upload(&bucket, Fence::default(), &vec![1; 1 << 20]).sync().unwrap();
    let mut reader = open(&bucket).unwrap();
    upload(&bucket, Fence::default(), &vec![2; 1 << 20]).sync().unwrap();
    assert!(reader.read_to_end(&mut Vec::new()).unwrap_err().to_string().contains("replaced"));
}

#[test]
fn parts_are_within_the_limits_of_s3_and_reach_two_tebibytes() {
    let sizes = || (0..upload::PARTS_MAX).map(upload::part_bytes);
    assert!(sizes().all(|size| (5 << 20..=5 << 30).contains(&size)));
    assert!(sizes().sum::<usize>() >= 2 << 40);
}

#[test]
fn a_lost_lease_allows_no_write_even_after_its_successor_has_gone() {
    let bucket = bucket();
    let first = acquire(&bucket, SHORT_TAKEOVER);
    let second = acquire(&bucket, SHORT_TAKEOVER).keep();
    assert!(upload(&bucket, Fence::of(&first), b"late").sync().is_err());
    drop(second);
    assert!(upload(&bucket, Fence::of(&first), b"later").sync().is_err());
    assert!(open(&bucket).is_err());
}

#[test]
fn a_lease_outlasts_a_lost_answer() {
    let bucket = bucket();
    let lease = acquire(&bucket, lease::TAKEOVER_TIME);
    block_on(async {
        let json = bucket.store.get(&LEASE.into()).await.unwrap().bytes().await.unwrap();
        bucket.store.put(&LEASE.into(), json.into()).await.unwrap();
    });
    // A multipart upload always renews the lease.
    upload(&bucket, Fence::of(&lease), &vec![0; upload::part_bytes(0) + 1]).sync().unwrap();
}

#[test]
fn a_released_lease_is_free_at_once_and_allows_no_write() {
    let bucket = bucket();
    let first = acquire(&bucket, Duration::MAX);
    let fence = Fence::of(&first);
    drop(first.keep());
    assert!(block_on(fence.check()).is_err());
    acquire(&bucket, Duration::MAX);
}

#[test]
fn answers_are_classified_and_their_bodies_are_not_shown() {
    for (status, code, kind) in [
        (503, "SlowDown", ErrorKind::HostUnreachable),
        (502, "", ErrorKind::HostUnreachable),
        (200, "InternalError", ErrorKind::HostUnreachable),
        (409, "ConditionalRequestConflict", ErrorKind::HostUnreachable),
        (501, "NotImplemented", ErrorKind::Other),
        (404, "NoSuchKey", ErrorKind::NotFound),
        (404, "NoSuchBucket", ErrorKind::Other),
        (400, "ExpiredToken", ErrorKind::PermissionDenied),
    ] {
        let body = format!("<Error><Code>{code}</Code><Token-0>hidden</Token-0></Error>");
        let error = errors::explain_answer(StatusCode::from_u16(status).unwrap(), &body);
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(code) && !error.to_string().contains("hidden"));
    }
}

#[test]
fn a_url_has_a_bucket_and_a_plain_path() {
    for (url, key) in [("s3://b", ""), ("s3://b/", ""), ("s3://b/a c/d/", "a c/d")] {
        assert_eq!(parse_url(Path::new(url)), Ok(("b", Key::parse(key).unwrap())));
    }
    for url in ["s3://", "s3://../a", "s3://id:key@b/a", "s3://b/a?key=1", "s3://b/a/../c"] {
        assert!(parse_url(Path::new(url)).is_err(), "{url}");
    }
}

#[test]
fn the_variables_of_a_role_do_not_replace_keys() {
    let names =
        ["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
    let variables = names.map(|name| (name.to_owned(), "set".to_owned())).into();
    assert!(settings::check_credentials(&variables).unwrap_err().starts_with("S3 needs keys"));
}
