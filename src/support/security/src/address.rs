//! The address of a server: `host:port`, with an IPv6 address in brackets.

use std::fmt::{self, Display};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The length of the longest name in the DNS.
const HOST_BYTES_MAX: usize = 254;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name, or an IP address without brackets.
    pub host: String,
    pub port: u16,
}

/// Why a text is no address. The message continues a sentence that begins with a setting's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("must be host:port, which `{0}` is not")]
    Malformed(String),
    #[error("must have an IPv6 address in brackets, as in [::1]:2379, which `{0}` has not")]
    NoBrackets(String),
}

impl Address {
    /// Parses an address to which others connect.
    pub fn parse(text: &str) -> Result<Address, AddressError> {
        let address = Address::parse_listening(text)?;
        if address.host.contains(':') && !text.starts_with('[') {
            return Err(AddressError::NoBrackets(text.to_owned()));
        }
        Ok(address)
    }

    /// Like [`Address::parse`], but the text may begin with `http://` or `https://`.
    pub fn parse_url(url: &str) -> Result<Address, AddressError> {
        let bare = url.strip_prefix("http://").or(url.strip_prefix("https://")).unwrap_or(url);
        Address::parse(bare.trim_end_matches('/'))
    }

    /// Parses an address to listen on. It never becomes a part of a URL, so it needs no brackets.
    pub fn parse_listening(text: &str) -> Result<Address, AddressError> {
        let malformed = || AddressError::Malformed(text.to_owned());
        let (host, port) = text.rsplit_once(':').ok_or_else(malformed)?;
        let host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        let is_foreign = |letter: char| letter.is_control() || "/, []".contains(letter);
        if host.is_empty() || host.len() > HOST_BYTES_MAX || host.contains(is_foreign) {
            return Err(malformed());
        }
        Ok(Address { host: host.to_owned(), port: port.parse().map_err(|_| malformed())? })
    }

    /// Returns `None` if the host is a name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Whether the host stands for all interfaces, as `0.0.0.0` does.
    pub fn is_unspecified(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_unspecified())
    }

    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost") || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// Whether both name the same port of one machine, as far as that is known without a look-up.
    pub fn is_same_port(&self, other: &Address) -> bool {
        let are_local = self.is_loopback() && other.is_loopback();
        self.port == other.port && (are_local || self.host.eq_ignore_ascii_case(&other.host))
    }

    /// Puts the loopback address in place of all interfaces. Certificates name that one.
    pub fn connectable(self) -> Address {
        let host = match self.ip().filter(IpAddr::is_unspecified) {
            Some(IpAddr::V4(_)) => Ipv4Addr::LOCALHOST.to_string(),
            Some(IpAddr::V6(_)) => Ipv6Addr::LOCALHOST.to_string(),
            None => self.host,
        };
        Address { host, port: self.port }
    }
}

impl Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(formatter, "[{}]:{}", self.host, self.port),
            false => write!(formatter, "{}:{}", self.host, self.port),
        }
    }
}

/// Whether a text is an address that stands for all interfaces.
pub fn is_unspecified(text: &str) -> bool {
    Address::parse_listening(text).is_ok_and(|address| address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_written_as_it_was_read() {
        for text in ["a:1", "10.0.0.1:2379", "[::1]:0", "db.example.:65535"] {
            assert_eq!(Address::parse(text).unwrap().to_string(), text);
            assert_eq!(Address::parse_url(&format!("https://{text}/")).unwrap().to_string(), text);
        }
        for text in ["", "a", ":1", "a:", "a:65536", "a:1,b:2", "[::1:2", "http://a:1", "a\n:1"] {
            assert_eq!(Address::parse(text), Err(AddressError::Malformed(text.to_owned())));
        }
    }

    #[test]
    fn only_an_address_to_listen_on_may_lack_the_brackets() {
        assert_eq!(Address::parse("::1:2379"), Err(AddressError::NoBrackets("::1:2379".into())));
        assert_eq!(Address::parse_listening("::1:2379").unwrap().to_string(), "[::1]:2379");
    }
}
