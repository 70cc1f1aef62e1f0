//! Programs neither see nor change the rows in which gateways keep the data of etcd's API.

use bytes::Bytes;
use client::database::Mode;
use client::{Client, Database, KeyRange, TxnOptions};
use etcd::api::link::writer_client::WriterClient;
use proto::flotillapb::HistoryRequest;
use proto::flotillapb::history_request::GatewayReport;
use proto::keyspb::keys_client::KeysClient;
use proto::keyspb::{Range, ReadRequest};
use proto::kvrpcpb::{DeleteRangeRequest, ScanLockRequest, ScanRequest};
use proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;
use tonic::Code;

use crate::access::only_region;
use crate::harness::certificates::Certificates;
use crate::harness::{Cluster, Commands, Playground, wait_for};

const RULES: &str = "servers = ['store', 'scheduler']\nadmins = ['admin']\n\
                     read_write = ['client', 'gate']\nclients.etc.prefix = 'etc'\n";
/// The keys of the program `client`. The second lies between rows.
const OWN_KEYS: [&str; 3] = ["a", "etcd/version", "z"];
const ROW: &str = "etcd/k/secret";
const ROW_REFUSAL: &str = "are the data of etcd's API";

/// A node with certificates.
struct Fixture {
    playground: Playground,
    certs: Certificates,
    _dir: TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let certs = Certificates(dir.path().join("data/certs"));
        std::fs::create_dir_all(&certs.0).expect("a directory");
        std::fs::write(certs.0.join("access.toml"), RULES).expect("a file");
        let playground = Playground::start(dir.path(), &["--tls", "--nodes", "1"]);
        let fixture = Fixture { playground, certs, _dir: dir };
        fixture.ok("", "cert create . --client etc");
        fixture.ok("", "cert create . --gateway gate");
        fixture.ok("admin", "--txn mput a 1 etcd/version 1 z 1");
        fixture
    }

    fn address(&self) -> &str {
        &self.playground.endpoints[0]
    }

    #[track_caller]
    fn ok(&self, name: &str, line: &str) -> String {
        let (code, text) = self.certs.run(name, self.address(), line);
        assert_eq!(code, 0, "{name}: {line}: {text}");
        text
    }

    #[track_caller]
    fn refuses(&self, name: &str, line: &str, reason: &str) {
        let (code, text) = self.certs.run(name, self.address(), line);
        assert!(code != 0 && text.contains(reason), "{name}: {line}: {code}: {text}");
    }

    #[track_caller]
    fn lists(&self, name: &str, options: &str, keys: &[&str]) {
        let text = self.ok(name, format!("--txn scan --keys-only -o plain {options}").trim_end());
        let listed = text.lines().filter(|line| !line.starts_with("note: "));
        assert_eq!(Vec::from_iter(listed), keys, "{name}: {options}");
    }

    async fn client(&self, name: &str) -> Client {
        self.certs.client(name, &self.playground.endpoints).await
    }

    /// Stores a key of etcd's API, and waits for its row.
    fn use_etcd(&self) {
        self.ok("client", "put secret value --etcd");
        self.lists("client", "", &OWN_KEYS);
        let get = format!("--txn get {ROW}");
        wait_for("the row", || {
            (self.certs.run("admin", self.address(), &get).0 == 0).then_some(())
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_admins_and_gateways_reach_the_rows_by_commands() {
    let f = Fixture::start();
    f.refuses("client", "--txn put etcd/new 1", "is reserved");
    f.ok("client", "backup save unused");
    f.use_etcd();
    for name in ["client", "etc"] {
        for verb in ["get", "mget etcd/version", "mvcc"] {
            f.refuses(name, &format!("--txn {verb} {ROW}"), ROW_REFUSAL);
        }
        f.refuses(name, "--txn incr etcd/new", "is reserved");
        f.ok(name, "--txn incr etcd/version");
        f.lists(name, "--prefix etcd/", &["etcd/version"]);
        f.refuses(name, "backup save rows --prefix etcd/", "only an admin");
    }
    for name in ["admin", "gate"] {
        assert!(f.ok(name, "--txn scan --keys-only --prefix etcd/").contains(ROW));
    }

    // The pages of a scan now begin and end within the prefix.
    f.ok("admin", "region split --txn etcd/k/a --wait");
    f.ok("admin", "region split --txn etcd/l/g --wait");
    for name in ["client", "admin"] {
        f.lists(name, "", &OWN_KEYS);
        f.lists(name, "--limit 2", &OWN_KEYS[..2]);
        f.lists(name, "--reverse", &["z", "etcd/version", "a"]);
        f.lists(name, "--prefix etc", &["etcd/version"]);
    }

    f.refuses("client", "backup save all", "only an admin");
    f.refuses("client", "backup follow followed", "only an admin");
    f.ok("client", "backup save part --prefix z");
    f.refuses("client", "backup save part --prefix sec", "such as \"secret\"");
    f.ok("admin", "backup save all");
    assert!(f.ok("admin", "backup verify all --prefix etcd/k/ --without-etcd").contains("1 key,"));

    f.ok("client", "--txn del-range --prefix etcd/ --yes");
    f.lists("client", "", &["a", "z"]);
    f.ok("admin", "--txn del-range --all --yes");
    f.lists("client", "", &[]);
    f.ok("admin", &format!("--txn get {ROW}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_of_a_program_reaches_the_rows() {
    let f = Fixture::start();
    let client = f.client("client").await;
    let before = client.timestamp().await.unwrap();
    let db = Database::from(client.clone());
    let mut reader = db.begin(Mode::Serializable).await.unwrap();
    assert_eq!(reader.scan(..).collect().await.unwrap().len(), OWN_KEYS.len());
    f.use_etcd();
    reader.put("z", "2").await.unwrap();
    reader.commit().await.expect("the rows are no conflict");
    let mut watch = client.watch(KeyRange::default(), before);
    assert_eq!(watch.next().await.unwrap().remove(0).key, "z");
    let mut locker = client.begin(TxnOptions::pessimistic()).await.unwrap();
    let refusal = locker.get_for_update(ROW).await.unwrap_err().to_string();
    assert!(refusal.contains(ROW_REFUSAL), "{refusal}");
    let mut writer = client.begin(TxnOptions::optimistic()).await.unwrap();
    writer.delete(ROW).await.unwrap();
    assert!(writer.commit().await.unwrap_err().to_string().contains(ROW_REFUSAL));

    let channel = f.certs.channel("client", f.address());
    let read = |range| ReadRequest { ranges: vec![range], ..ReadRequest::default() };
    let mut keys = KeysClient::new(channel.clone());
    let page = keys.read(read(Range { prefix: Some("etcd/k/".into()), ..Range::default() })).await;
    assert_eq!(page.unwrap().into_inner().rows, []);
    let row = keys.read(read(Range { key: Some(ROW.into()), ..Range::default() })).await;
    assert_eq!(row.unwrap_err().code(), Code::PermissionDenied);
    let link = WriterClient::new(channel).forward(futures::stream::empty()).await;
    assert_eq!(link.unwrap_err().code(), Code::PermissionDenied);
    let deleted = GatewayReport { prefix: "etcd/".into(), is_deleted: true, ..Default::default() };
    client
        .history(HistoryRequest { gateway: Some(deleted), ..Default::default() })
        .await
        .unwrap_err();

    check_calls_of_tikv(&f, &client).await;
}

async fn check_calls_of_tikv(f: &Fixture, client: &Client) {
    let (_, context) = only_region(client).await;
    let tikv = |name| TikvClient::new(f.certs.channel(name, f.address()));
    let version = client.timestamp().await.expect("a timestamp");
    for (reverse, expected) in [(false, ["a", "etcd/version"]), (true, ["z", "etcd/version"])] {
        let context = context.clone();
        let scan = ScanRequest { context, version, limit: 2, reverse, ..Default::default() };
        let pairs = tikv("client").kv_scan(scan).await.expect("an answer").into_inner().pairs;
        assert_eq!(Vec::from_iter(pairs.into_iter().map(|pair| pair.key)), expected);
    }

    let admin = f.client("admin").await;
    let mut holder = admin.begin(TxnOptions::pessimistic()).await.expect("a transaction");
    holder.lock_keys(vec!["etcd/k/held".into(), "z".into()]).await.expect("they are free");
    let max_version = client.timestamp().await.expect("a timestamp");
    let scan = ScanLockRequest { context: context.clone(), max_version, ..Default::default() };
    let locks = tikv("client").kv_scan_lock(scan).await.expect("an answer").into_inner().locks;
    assert_eq!(Vec::from_iter(locks.into_iter().map(|lock| lock.key)), [Bytes::from("z")]);
    holder.rollback().await.expect("it ends");

    let delete_all = async || {
        let all = DeleteRangeRequest { context: context.clone(), ..Default::default() };
        tikv("client").kv_delete_range(all).await.expect("an answer").into_inner()
    };
    assert!(delete_all().await.error.contains("etcd/version"));
    f.ok("client", "--txn del etcd/version");
    assert_eq!(delete_all().await, Default::default());
    f.lists("client", "", &[]);
    f.ok("admin", &format!("--txn get {ROW}"));
    let breaks = admin.history(HistoryRequest::default()).await.expect("records").breaks;
    assert!(!breaks.expect("a record").breaks.iter().any(|one| one.overlaps(b"etcd/", b"etcd0")));
}

#[test]
fn an_export_without_tls_has_no_rows_of_any_prefix_and_loads_again() {
    let playground = Playground::new(&["--stores=1", "--etcd", "--etcd-setting", "prefix=own/"]);
    playground.run("--txn put a 1").ends(0);
    playground.run("put k v --etcd").ends(0);
    wait_for("the stores know the prefix", || {
        (playground.run("--txn count").stdout == "1\n").then_some(())
    });
    assert_ne!(playground.run("--txn count --prefix own/").stdout, "0\n");
    let exported = playground.run("--txn export").bytes;
    playground.run("--txn del-range --all --yes").ends(0);
    playground.feed("--txn load -", exported).ends(0);
    playground.run("--txn scan -o plain").is(0, "a\t1\n");
    playground.run("get k --etcd").is(0, "v\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_does_not_take_the_stored_keys_of_a_program() {
    let mut cluster = Cluster::start(1).await;
    cluster.run("--txn put etcd/l/1 own").ends(0);
    assert_ne!(cluster.run("put k v --etcd --timeout 2s").code, 0);
    wait_for("the cause in the log", || cluster.logs().contains("etcd/l/1").then_some(()));
    cluster.run("--txn scan -o plain").is(0, "etcd/l/1\town\n");
    cluster.run("--txn del etcd/l/1").ends(0);
    cluster.restart_all();
    wait_for("a gateway", || (cluster.run("put k v --etcd").code == 0).then_some(()));
}
