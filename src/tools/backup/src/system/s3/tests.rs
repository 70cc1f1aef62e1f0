//! Leases, uploads and downloads on a store in memory. `tests/backups` uses a real server.

use std::io::{Read, Write};
use std::time::Duration;

use object_store::ObjectStore;
use object_store::list::{PaginatedListOptions, PaginatedListResult};
use object_store::memory::InMemory;
use reqwest::StatusCode;

use super::*;
use crate::files::Cursor;

/// A successor has waited this long, so no earlier renewal is valid when it begins.
const SHORT_TAKEOVER: Duration = Duration::from_millis(300);

/// Every other page is empty, the first one too, and the rest have one object.
#[async_trait::async_trait]
impl bucket::Store for InMemory {
    async fn page(
        &self,
        prefix: &str,
        options: PaginatedListOptions,
    ) -> object_store::Result<PaginatedListResult> {
        let token = options.page_token.unwrap_or_else(|| "empty ".to_owned());
        let (kind, last) = token.split_once(' ').unwrap();
        let offset = options.offset.unwrap_or_default();
        let mut result = self.list_with_delimiter(Some(&prefix.into())).await?;
        result.common_prefixes.clear();
        result.objects.retain(|object| object.location.as_ref() > last.max(offset.as_str()));
        result.objects.truncate(usize::from(kind != "empty"));
        let page_token = match kind {
            "empty" => Some(format!("full {last}")),
            _ => result.objects.first().map(|object| format!("empty {}", object.location)),
        };
        Ok(PaginatedListResult { result, page_token })
    }
}

fn bucket() -> Bucket {
    Bucket::new(Arc::new(InMemory::new()))
}

fn objects(bucket: &Bucket, location: &str) -> LeaseObjects {
    LeaseObjects {
        bucket: bucket.clone(),
        directory: Key::default(),
        location: location.to_owned(),
    }
}

fn acquire(bucket: &Bucket, takeover_time: Duration) -> Arc<Lease> {
    block_on(Lease::acquire(objects(bucket, "here"), takeover_time)).unwrap()
}

/// Listing an upload always renews the lease.
fn renew(lease: &Arc<Lease>) -> io::Result<()> {
    block_on(lease.objects.bucket.call(Limits::SMALL, || async {
        Fence::of(lease).record_upload(&"elsewhere/object".into(), "1").await
    }))
}

fn put(bucket: &Bucket, name: &str, contents: impl Into<bytes::Bytes>) {
    block_on(bucket.store.put(&name.into(), contents.into().into())).unwrap();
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
    let part = upload::PART_BYTES_MIN;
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
fn an_empty_page_does_not_end_a_listing() {
    let bucket = bucket();
    put(&bucket, "shop/a", "1");
    put(&bucket, "shop/b", "22");
    let files = S3Files { bucket, open_bytes: OpenBytes::default(), fence: Mutex::default() };
    let shop = Path::new("s3://b/shop");
    assert!(files.kind(shop).unwrap() == Kind::Directory);
    assert!(files.kind(Path::new("s3://b/other")).unwrap() == Kind::Missing);
    assert_eq!(files.list(shop).unwrap(), [("a".to_owned(), 1), ("b".to_owned(), 2)]);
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
fn parts_are_within_the_limits_of_s3_and_leave_room_for_growth() {
    for expected in [0, 20 << 30, 1 << 40, 5 << 40] {
        let part = upload::part_bytes_for(expected);
        assert!((5 << 20..=5 << 30).contains(&part));
        assert!((part * upload::PARTS_MAX) as u64 >= (3 * expected).max(78 << 30));
    }
}

#[track_caller]
fn assert_lost(outcome: io::Result<()>) {
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("the lease is lost"), "{error}");
}

#[test]
fn a_lost_lease_allows_no_write_even_after_its_successor_has_gone() {
    let bucket = bucket();
    let first = acquire(&bucket, SHORT_TAKEOVER);
    let second = acquire(&bucket, SHORT_TAKEOVER).keep();
    assert_lost(upload(&bucket, Fence::of(&first), b"late").sync());
    drop(second);
    assert_lost(upload(&bucket, Fence::of(&first), b"later").sync());
    assert_eq!(open(&bucket).err().map(|error| error.kind()), Some(ErrorKind::NotFound));
}

/// The first holder's renewal never becomes old, as if its clocks stood still.
#[test]
fn a_holder_whose_clocks_stood_still_writes_nothing_after_a_takeover() {
    for has_successor_gone in [false, true] {
        let bucket = bucket();
        let first = acquire(&bucket, Duration::MAX);
        let second = acquire(&bucket, Duration::ZERO);
        if has_successor_gone {
            drop(second.keep());
        }
        assert_lost(upload(&bucket, Fence::of(&first), b"late").sync());
        assert_eq!(open(&bucket).err().map(|error| error.kind()), Some(ErrorKind::NotFound));
    }
}

#[test]
fn a_lease_outlasts_a_lost_answer() {
    let bucket = bucket();
    let lease = acquire(&bucket, lease::TAKEOVER_TIME);
    let json = block_on(async { bucket.store.get(&"follow.lease.1".into()).await?.bytes().await });
    put(&bucket, "follow.lease.2", json.unwrap());
    renew(&lease).unwrap();
}

#[test]
fn a_number_that_a_successor_has_freed_does_not_renew_a_lost_lease() {
    let bucket = bucket();
    let first = acquire(&bucket, SHORT_TAKEOVER);
    drop(acquire(&bucket, SHORT_TAKEOVER).keep());
    let freed = block_on(bucket.head(&"follow.lease.2".into()));
    assert_eq!(freed.unwrap_err().kind(), ErrorKind::NotFound);
    assert_lost(renew(&first));
}

#[test]
fn the_lease_of_an_earlier_release_is_awaited() {
    let bucket = bucket();
    let held = r#"{"holder":"1","writes":7,"is_released":false,"uploads":{}}"#;
    put(&bucket, lease::objects::NAME, held);
    let stopped = Bucket::new(Arc::clone(&bucket.store));
    stopped.stop_waiting();
    let awaited = block_on(Lease::acquire(objects(&stopped, "here"), Duration::MAX));
    assert!(awaited.err().unwrap().to_string().contains("has not expired yet"));
    let lease = acquire(&bucket, SHORT_TAKEOVER);
    renew(&lease).unwrap();
}

#[test]
fn a_note_outlasts_its_holder_but_does_not_count_in_a_copy() {
    let bucket = bucket();
    let first = acquire(&bucket, Duration::MAX);
    first.set_note("7 9".to_owned());
    drop(first.keep());
    assert_eq!(acquire(&bucket, Duration::MAX).note(), "7 9");
    assert_eq!(block_on(objects(&bucket, "here").read_note()).unwrap(), "7 9");
    assert_eq!(block_on(objects(&bucket, "there").read_note()).unwrap(), "");
}

#[test]
fn a_released_lease_is_free_at_once_and_allows_no_write() {
    let bucket = bucket();
    let first = acquire(&bucket, Duration::MAX);
    let fence = Fence::of(&first);
    drop(first.keep());
    assert_lost(block_on(fence.check()));
    acquire(&bucket, Duration::MAX);
}

#[test]
fn answers_are_classified_and_only_their_messages_are_shown() {
    for (status, code, kind) in [
        (503, "SlowDown", ErrorKind::HostUnreachable),
        (502, "", ErrorKind::HostUnreachable),
        (200, "InternalError", ErrorKind::HostUnreachable),
        (409, "ConditionalRequestConflict", ErrorKind::HostUnreachable),
        (501, "NotImplemented", ErrorKind::Unsupported),
        (404, "NoSuchKey", ErrorKind::NotFound),
        (404, "NoSuchBucket", ErrorKind::Other),
        (400, "ExpiredToken", ErrorKind::PermissionDenied),
    ] {
        let body = format!(
            "<Error><Code>{code}</Code><Message>a &lt; b\n</Message><Token-0>hidden</Token-0></Error>"
        );
        let error = errors::explain_answer(StatusCode::from_u16(status).unwrap(), &body);
        assert_eq!(error.kind(), kind, "{error}");
        assert_eq!(errors::is_throttled(&error), code == "SlowDown");
        assert!(
            error.to_string().contains("a < b") && !error.to_string().contains('\n'),
            "{error}"
        );
        assert!(error.to_string().contains(code) && !error.to_string().contains("hidden"));
    }
}

#[test]
fn throttling_is_recognised_without_a_body_and_from_sts() {
    let sts = "<ErrorResponse><Error><Code>Throttling</Code></Error></ErrorResponse>";
    let proxy = "<html>No server is available</html>";
    for (status, body, is_throttled) in [(503, "", true), (400, sts, true), (503, proxy, false)] {
        let error = errors::explain_answer(StatusCode::from_u16(status).unwrap(), body);
        assert_eq!(error.kind(), ErrorKind::HostUnreachable, "{error}");
        assert_eq!(errors::is_throttled(&error), is_throttled, "{error}");
    }
}

#[test]
fn a_url_has_a_bucket_and_a_plain_path() {
    for (url, key) in [("s3://b", ""), ("s3://b/", ""), ("s3://b/a c/d/", "a c/d")] {
        assert_eq!(parse_url(Path::new(url)), Ok(("b", Key::parse(key).unwrap())));
    }
    for url in ["s3://", "s3://../a", "s3://id:key@b/a", "s3://b/a?key=1", "s3://b/a/../c"] {
        assert!(parse_url(Path::new(url)).unwrap_err().contains("a URL of S3"), "{url}");
    }
}

#[test]
fn the_variables_of_a_role_do_not_replace_keys() {
    let names =
        ["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
    let variables = names.map(|name| (name.to_owned(), "set".to_owned())).into();
    assert!(settings::check_credentials(&variables).unwrap_err().starts_with("S3 needs keys"));
}
