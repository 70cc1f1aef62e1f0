//! The secret by which a member of a cluster without verified certificates shows that it is one.
//!
//! Each member has its own, and tells anybody its SHA-256 digest. A connection begins with the
//! secret, so whoever can read the traffic learns it, as with a password.

use std::path::Path;
use std::{fmt, fs, io};

use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};

/// The answer of a server that has read a secret. It does not say whether the server knows it.
pub const SECRET_RECEIVED: &[u8] = b"RECEIVED\r\n";

#[derive(Clone, PartialEq, Eq)]
pub struct PeerSecret([u8; 32]);

impl PeerSecret {
    pub fn generate() -> io::Result<PeerSecret> {
        let random = generate(&SystemRandom::new());
        let random = random.map_err(|_| io::Error::other("the system provides no randomness"))?;
        Ok(PeerSecret(random.expose()))
    }

    /// Reads a file that holds [`PeerSecret::expose`].
    pub fn read(path: &Path) -> io::Result<PeerSecret> {
        let invalid = "it is no peer secret, which is one line of 64 hexadecimal digits";
        PeerSecret::parse(fs::read(path)?.trim_ascii())
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, invalid))
    }

    pub(crate) fn parse(digits: &[u8]) -> Option<PeerSecret> {
        hex::FromHex::from_hex(digits).ok().map(PeerSecret)
    }

    /// The secret in hexadecimal digits.
    pub fn expose(&self) -> String {
        hex::encode(self.0)
    }

    /// The public digest in hexadecimal digits.
    pub fn digest(&self) -> String {
        hex::encode(digest(&SHA256, &self.0))
    }
}

/// Does not show the secret.
impl fmt::Debug for PeerSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("PeerSecret")
    }
}
