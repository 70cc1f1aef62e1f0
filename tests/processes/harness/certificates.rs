//! A directory with `ca.pem`, and `NAME.pem` and `NAME.key` for each holder.

use std::path::PathBuf;
use std::process::Command;

use client::{Client, Security, SecurityConfig};
use tonic::transport::{Channel, Endpoint};

use super::{Cluster, Outcome, ServerProcess, command, patient, wait_for_async};

pub(crate) struct Certificates(pub(crate) PathBuf);

impl Certificates {
    /// Creates certificates for a cluster that is not started yet, and gives all its processes
    /// that of a store and these access rules.
    pub(crate) fn for_cluster(cluster: &mut Cluster, rules: &str) -> Certificates {
        let certs = Certificates(cluster.dir.path().to_owned());
        assert_eq!(certs.run("", "", "cert create . --host 127.0.0.1").0, 0);
        let access = certs.0.join("access.toml");
        std::fs::write(&access, rules).expect("a file");
        for process in cluster.processes() {
            certs.give_to(process, "store");
            process.set_flag("access-path", access.to_str().expect("text"));
        }
        certs
    }

    /// Runs `openssl` in the directory, and returns its output.
    pub(crate) fn openssl(&self, args: &str) -> Vec<u8> {
        let output = Command::new("openssl").args(args.split(' ')).current_dir(&self.0).output();
        let output = output.expect("openssl is installed");
        assert!(output.status.success(), "{args}: {output:?}");
        output.stdout
    }

    pub(crate) fn create_authority(&self, name: &str) {
        let files = format!("-keyout {name}.key -out {name}.pem");
        self.openssl(&format!(
            "req -x509 -newkey rsa:2048 -nodes -days 900 -subj /CN={name} {files}"
        ));
    }

    /// Issues a certificate with a new key. With negative `days` it has expired.
    pub(crate) fn issue(&self, name: &str, authority: &str, days: i32, extension: &str) {
        let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key");
        self.openssl(&format!("req {key} -subj /CN={name} -addext {extension} -out csr"));
        let issuer = format!("-CA {authority}.pem -CAkey {authority}.key -copy_extensions copy");
        self.openssl(&format!("x509 -req -in csr {issuer} -days {days} -out {name}.pem"));
    }

    fn flags(&self, name: &str) -> [(&'static str, String); 3] {
        let file = |name: &str, end: &str| format!("{}/{name}.{end}", self.0.display());
        [
            ("ca-path", file("ca", "pem")),
            ("cert-path", file(name, "pem")),
            ("key-path", file(name, "key")),
        ]
    }

    /// Gives a process the certificate of `name` for its next start.
    pub(crate) fn give_to(&self, process: &mut ServerProcess, name: &str) {
        self.flags(name).iter().for_each(|(flag, path)| process.set_flag(flag, path));
    }

    pub(crate) fn security(&self, name: &str) -> Security {
        let [ca, cert, key] = self.flags(name).map(|(_, path)| path);
        Security::load(SecurityConfig::new(ca, cert, key)).expect("the files are valid")
    }

    pub(crate) async fn client(&self, name: &str, endpoints: &[String]) -> Client {
        let security = self.security(name);
        let connect = async || Client::connect_with(endpoints, patient(), &security).await.ok();
        wait_for_async("a scheduler that answers", connect).await
    }

    pub(crate) fn channel(&self, name: &str, address: &str) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
        self.security(name).connect_lazy(&endpoint)
    }

    /// Runs a command as `name`, or without a certificate. Returns its exit code and all output.
    pub(crate) fn run(&self, name: &str, endpoint: &str, args: &str) -> (i32, String) {
        let mut command = command(&self.0);
        command.args(args.split(' ')).env("FLOTILLA_ENDPOINTS", endpoint).current_dir(&self.0);
        if !name.is_empty() {
            command.args(self.flags(name).map(|(flag, path)| format!("--{flag}={path}")));
        }
        let outcome = Outcome::of(&mut command);
        (outcome.code, outcome.text())
    }
}
