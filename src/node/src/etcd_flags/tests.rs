//! Tests of the translation, from a command line to a table of settings.

use std::path::Path;

use input::settings::{Setting, SettingsTable};
use settings::Table;

use super::*;

struct Node;

impl SettingsTable for Node {
    const VERB: &'static str = "node";

    fn defaults() -> Vec<Setting> {
        node::Options::settings()
    }
}

/// Words such as `ETCD_NAME=a` are variables.
fn translated(line: &str) -> Result<(Table, StandIn), String> {
    let words = line.split_whitespace().map(str::to_owned);
    let (variables, arguments): (Vec<_>, Vec<_>) =
        words.partition(|word| word.starts_with("ETCD_"));
    let pairs = variables.iter().map(|word| word.split_once('=').unwrap());
    let variables: Vec<_> = pairs.map(|(name, value)| (name.into(), value.into())).collect();
    let mut settings = Given::in_file::<Node>("", "").unwrap();
    let stand_in = StandIn::translate(&Flags::read(&arguments, &variables)?, &mut settings)?;
    Ok((settings.parse(Ok).unwrap(), stand_in))
}

#[track_caller]
fn assert_settings(line: &str, expected: &str) -> StandIn {
    let (settings, stand_in) = translated(line).unwrap();
    for (name, value) in expected.parse::<Table>().unwrap() {
        assert!(Node::defaults().iter().any(|setting| setting.name == name), "{name}");
        assert_eq!(settings[&name], value, "{name}");
    }
    stand_in
}

fn with_file(dir: &Path, text: &str) -> String {
    let path = dir.join("etcd.yml");
    std::fs::write(&path, text).unwrap();
    format!("--config-file {}", path.display())
}

#[test]
fn without_flags_a_node_has_the_ports_and_the_history_of_etcd() {
    let stand_in = assert_settings(
        "",
        "addr = '127.0.0.1:2380'
         peers = ['default=localhost:2380']
         listen_client_urls = ['http://127.0.0.1:2379']
         advertise_client_urls = ['http://localhost:2379']
         data_dir = 'default.etcd'
         client_cert_auth = false
         history_ms = 0",
    );
    assert_eq!(stand_in.warnings, [""; 0]);
}

#[test]
fn of_several_peer_urls_a_node_listens_on_the_one_that_the_others_call() {
    assert_settings(
        "--name a --listen-peer-urls http://192.168.0.1:2380,http://10.0.0.1:2380 \
         --initial-cluster a=http://10.0.0.1:2380,a=http://192.168.0.1:2380",
        "addr = '10.0.0.1:2380'
         advertise_addr = '10.0.0.1:2380'",
    );
}

#[test]
fn flags_and_variables_are_read_in_all_spellings() {
    let stand_in = assert_settings(
        "-name a --max-txn-ops=9 -quota-backend-bytes -1 --pre-vote --enable-grpc-gateway=F \
         --experimental-watch-progress-notify-interval 1m0.5s ETCD_AUTO_COMPACTION_RETENTION=2 \
         ETCD_SNAPSHOT_COUNT=5 ETCD_NAME= ETCD_ROOT_PASSWORD=secret",
        "member_name = 'a'
         max_txn_ops = 9
         quota_bytes = 0
         serve_json = false
         watch_progress_ms = 60_500
         history_ms = 7_200_000",
    );
    assert_eq!(stand_in.ignored, ["--pre-vote", "ETCD_SNAPSHOT_COUNT"]);
    assert_eq!(stand_in.warnings, ["ETCD_ROOT_PASSWORD: it is unknown"]);
}

#[test]
fn an_odd_number_of_members_founds_the_cluster_and_the_others_join() {
    let four = "--initial-cluster d=http://d:1,b=http://b:1,a=http://a:1,c/c=http://c:1";
    let founder = "peers = ['a=a:1', 'b=b:1', 'c-1=c:1']\njoin = []\nadvertise_addr = 'b:1'";
    assert_settings(&format!("--name b {four}"), founder);
    assert_settings(&format!("--name d {four}"), "peers = ['d=d:1']\njoin = ['a:1', 'b:1', 'c:1']");
    let added = format!("--name a {four} --initial-cluster-state existing");
    assert_settings(&added, "peers = ['a=a:1']\njoin = ['b:1', 'c:1', 'd:1']");
    assert_settings(&format!("--name d {four},e=http://e:1"), "replicas = 5\njoin = []");
}

#[test]
fn a_member_with_a_cluster_takes_only_addresses_from_the_initial_flags() {
    let dir = tempfile::tempdir().unwrap();
    let own = format!("--data-dir {} --listen-peer-urls http://0.0.0.0:1", dir.path().display());
    let first = format!("{own} --name a --initial-cluster a=http://a:1,b=http://b:1,c=http://c:1");
    translated(&first).unwrap().1.first_members.save(dir.path()).unwrap();
    assert_settings(&own, "peers = ['default=127.0.0.1:1']");

    std::fs::create_dir(dir.path().join("store")).unwrap();
    std::fs::write(dir.path().join("store/schedulers"), "7 a:1").unwrap();
    assert_settings(&own, "peers = ['a=a:1', 'b=b:1', 'c=c:1']\nadvertise_addr = 'a:1'");
    let later = "--initial-cluster b=http://moved:1,d=http://d:1 --initial-cluster-state existing";
    assert_settings(
        &format!("{own} {later}"),
        "peers = ['a=a:1', 'b=moved:1', 'c=c:1']\njoin = []",
    );
}

/// Starts a member in `dir`, which then has a cluster. Returns the address that it advertises.
fn start(dir: &Path, flags: &str) -> String {
    let line = format!("--name a --data-dir {} {flags}", dir.display());
    let (settings, stand_in) = translated(&line).unwrap();
    stand_in.first_members.save(dir).unwrap();
    std::fs::create_dir_all(dir.join("store")).unwrap();
    std::fs::write(dir.join("store/schedulers"), "7 a:1").unwrap();
    settings["advertise_addr"].as_str().unwrap().to_owned()
}

#[test]
fn a_member_keeps_its_listed_address_if_it_advertises_another_name_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let advertised = "--initial-advertise-peer-urls http://localhost:1";
    let both = format!("{advertised} --initial-cluster a=http://127.0.0.1:1");
    for flags in [&both, &both, advertised, &both] {
        assert_eq!(start(dir.path(), flags), "127.0.0.1:1", "{flags}");
    }

    let of_version_0_1_5 = r#"{"name": "a", "peers": {"a": "127.0.0.1:1"}, "join": []}"#;
    std::fs::write(dir.path().join("first-members.json"), of_version_0_1_5).unwrap();
    assert_eq!(start(dir.path(), &both), "127.0.0.1:1");
}

#[test]
fn a_member_moves_when_one_of_its_flags_changes() {
    let dir = tempfile::tempdir().unwrap();
    for (flags, port) in [
        ("--initial-cluster a=http://[::1]:1 --initial-advertise-peer-urls http://[::1]:1", 1),
        ("--initial-cluster a=http://[::1]:1 --initial-advertise-peer-urls http://[::1]:2", 2),
        ("--initial-cluster a=http://[::1]:1", 2),
        ("--initial-cluster a=http://[::1]:1 --initial-advertise-peer-urls http://[::1]:1", 1),
        ("--initial-cluster a=http://[::1]:3", 3),
        ("", 3),
        ("--listen-peer-urls http://[::1]:4", 4),
    ] {
        assert_eq!(start(dir.path(), flags), format!("[::1]:{port}"), "{flags}");
    }
}

#[test]
fn a_file_replaces_flags_and_has_a_section_for_each_side() {
    let dir = tempfile::tempdir().unwrap();
    let text = "\u{feff}name: 7\r\nwal-dir:\r\nproxy: 'off'\r\nlog-outputs: [stderr]\r
listen-client-urls: https://10.0.0.1:1
listen-peer-urls: https://10.0.0.1:2
auto-compaction-mode: revision
auto-compaction-retention: '1000'
client-transport-security: {cert-file: c.pem, key-file: c.key, client-cert-auth: false}
peer-transport-security: {cert-file: p.pem, trusted-ca-file: ca.pem, allowed-cn: [x, y]}";
    let stand_in = assert_settings(
        &format!("{} --name other", with_file(dir.path(), text)),
        "member_name = '7'
         history_revisions = 1000
         cert_file = 'c.pem'
         trusted_ca_file = ''
         cert_path = 'p.pem'
         ca_path = 'ca.pem'
         cert_allowed_cn = ['x', 'y']",
    );
    assert_eq!(stand_in.warnings, ["--name: --config-file replaces it"]);
}

#[test]
fn what_cannot_work_or_would_protect_less_is_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("member/snap")).unwrap();
    std::fs::write(dir.path().join("member/snap/db"), "damaged").unwrap();
    let of_etcd = format!("--data-dir {}", dir.path().display());
    let file = with_file(dir.path(), "client-transport-security: {allowed-hostname: [a]}");
    for (line, expected) in [
        (&of_etcd[..], "cannot be adopted: it is no snapshot or database"),
        (&file, "client-transport-security.allowed-hostname: Flotilla would admit"),
        ("--data-dri a", "did you mean `data-dir`"),
        ("--data-dir --name a", "--data-dir: it needs a value"),
        ("gateway start", "'gateway' is not a flag"),
        ("--name a ETCD_NAME=a", "ETCD_NAME and --name are both given"),
        ("ETCD_HOST_WHITELIST=a", "ETCD_HOST_WHITELIST: Flotilla has no list of hosts"),
        ("--listen-client-urls https://a:1 --auto-tls --client-cert-auth", "--trusted-ca-file"),
        ("--listen-peer-urls https://a:1 --peer-auto-tls --peer-client-cert-auth", "https needs"),
        ("--listen-client-urls unix://a:1", "no Unix sockets"),
        ("--initial-cluster a=http://a:1", "must list 'default'"),
        (
            "--initial-cluster default=http://127.0.0.2:1 \
             --initial-advertise-peer-urls http://127.0.0.3:1",
            "must list 'default'",
        ),
        ("--initial-cluster default=http://a:1,b=https://b:1", "all peers must use TLS"),
        ("--initial-cluster-state existing", "no member to join"),
        ("--auto-compaction-retention 1h30", "not a duration"),
        ("--auth-token jwt", "sign-method"),
    ] {
        let error = translated(line).err().unwrap_or_else(|| panic!("{line} is accepted"));
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn a_peer_port_that_admits_other_machines_unchecked_gets_a_warning() {
    for line in ["http://0.0.0.0:1", "https://10.0.0.1:1 --peer-auto-tls"] {
        let (_, stand_in) = translated(&format!("--listen-peer-urls {line}")).unwrap();
        assert!(stand_in.warnings[0].contains("without a password"), "{line}");
    }
}

#[test]
fn only_a_lone_member_may_have_a_peer_certificate_without_an_authority() {
    let lone = "--name a --listen-peer-urls https://a:1 --peer-cert-file a.pem --peer-key-file k";
    let stand_in = assert_settings(lone, "ca_path = 'a.pem'");
    assert!(stand_in.warnings[0].contains("trusts only its own certificate"));
    let first_of_two = format!("{lone} --initial-cluster a=https://a:1,b=https://b:1");
    let error = translated(&first_of_two).err().unwrap();
    assert!(error.contains("--peer-trusted-ca-file"), "{error}");
}
