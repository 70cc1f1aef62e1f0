//! Raw values with a time to live, compare-and-swap, column families, and the coprocessor call,
//! which no store serves.

use std::time::Duration;

use flotilla_published_client::Playground;
use tikv_client::{ColumnFamily, Error, Key, RawClient};

fn text(value: Option<Vec<u8>>) -> Option<String> {
    value.map(|value| String::from_utf8(value).expect("ours"))
}

async fn read(client: &RawClient, key: &str) -> Option<String> {
    text(client.get(key.to_owned()).await.expect("get"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_beyond_put_and_get() {
    let playground = Playground::start();
    let client = RawClient::new(playground.endpoints()).await.expect("it connects");
    values_expire(&client).await;
    counters_are_swapped(&client).await;
    column_families_are_separate(&client).await;
    keys_of_many_ranges(&client).await;
    no_coprocessor(&client).await;
}

/// `put_with_ttl`, `batch_put_with_ttl`, `get_key_ttl_secs`.
async fn values_expire(client: &RawClient) {
    let ttl = async |key: &str| client.get_key_ttl_secs(key.to_owned()).await.expect("ttl");
    let pairs = [("t/long", "1"), ("t/ever", "2")].map(|(k, v)| (k.to_owned(), v.to_owned()));
    client.batch_put_with_ttl(pairs, [1_000, 0]).await.expect("batch_put_with_ttl");
    assert!(ttl("t/long").await.is_some_and(|left| (900..=1_000).contains(&left)));
    assert_eq!((ttl("t/ever").await, ttl("t/none").await), (Some(0), None));
    client.put_with_ttl("t/short".to_owned(), "3".to_owned(), 1).await.expect("put_with_ttl");
    client.put("t/long".to_owned(), "4".to_owned()).await.expect("put");
    assert_eq!(ttl("t/long").await, Some(0), "a plain put has no time to live");
    let gone = async {
        while read(client, "t/short").await.is_some() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), gone).await.expect("it expires");
    assert_eq!(ttl("t/short").await, None);
    let left = client.scan_keys("t/".to_owned().."t0".to_owned(), 9).await.expect("scan_keys");
    assert_eq!(left.len(), 2);
}

/// `compare_and_swap`: its results, and that no concurrent increment of a counter is lost.
async fn counters_are_swapped(client: &RawClient) {
    const CLIENTS: u64 = 8;
    const TURNS: u64 = 25;
    let key = || "c".to_owned();
    let plain = client.compare_and_swap(key(), None, "0".to_owned()).await;
    assert!(matches!(plain, Err(Error::UnsupportedMode)), "{plain:?}");
    let atomic = client.with_atomic_for_cas();
    let first = atomic.compare_and_swap(key(), None, "0".to_owned()).await.expect("cas");
    assert_eq!(first, (None, true));
    let again = atomic.compare_and_swap(key(), None, "1".to_owned()).await.expect("cas");
    assert_eq!(again, (Some(b"0".to_vec()), false));
    let count = |client: RawClient| async move {
        for _ in 0..TURNS {
            let mut known = client.get("c".to_owned()).await.expect("get");
            loop {
                let number: u64 = text(known.clone()).expect("it is there").parse().expect("ours");
                let more = (number + 1).to_string();
                let swapped = client.compare_and_swap("c".to_owned(), known, more).await;
                match swapped.expect("cas") {
                    (_, true) => break,
                    (found, false) => known = found,
                }
            }
        }
    };
    let clients: Vec<_> = (0..CLIENTS).map(|_| tokio::spawn(count(atomic.clone()))).collect();
    for client in clients {
        client.await.expect("it ends");
    }
    // The count may be higher: after a late response this client retries and takes its own swap for
    // that of another client.
    let counted: u64 = read(client, "c").await.expect("it is there").parse().expect("ours");
    assert!(counted >= CLIENTS * TURNS, "{counted}");
}

/// `with_cf`.
async fn column_families_are_separate(client: &RawClient) {
    let lock = client.with_cf(ColumnFamily::Lock);
    let write = client.with_cf(ColumnFamily::Write);
    lock.put("f".to_owned(), "lock".to_owned()).await.expect("put");
    write.put("f".to_owned(), "write".to_owned()).await.expect("put");
    assert_eq!(read(client, "f").await, None);
    assert_eq!(read(&lock, "f").await.as_deref(), Some("lock"));
    lock.delete("f".to_owned()).await.expect("delete");
    assert_eq!(read(&write, "f").await.as_deref(), Some("write"));
}

/// `batch_scan_keys`.
async fn keys_of_many_ranges(client: &RawClient) {
    let pairs = (0..30).map(|n| (format!("s/{n:02}"), "v".to_owned()));
    client.batch_put(pairs).await.expect("batch_put");
    let ranges = [("s/00", "s/03"), ("s/20", "s/30")].map(|(a, b)| a.to_owned()..b.to_owned());
    let found = client.batch_scan_keys(ranges, 5).await.expect("batch_scan_keys");
    let wanted = ["s/00", "s/01", "s/02", "s/20", "s/21", "s/22", "s/23", "s/24"];
    assert_eq!(found, wanted.map(|key| Key::from(key.to_owned())));
}

/// `coprocessor`: refused with an error that names it.
async fn no_coprocessor(client: &RawClient) {
    let range = "a".to_owned().."z".to_owned();
    let answer = client.coprocessor("sum", "1.0.0", [range], |_, _| Vec::new()).await;
    let error = answer.expect_err("no store serves one").to_string();
    assert!(error.contains("no coprocessor"), "{error}");
}
