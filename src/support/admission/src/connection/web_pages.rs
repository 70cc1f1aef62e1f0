//! Refuses the requests that a web page makes a browser send. Only the status page may read.
//!
//! A browser names the page in `Origin` with every request but `GET` and `HEAD`. Over HTTPS and to
//! `localhost` it also says in `Sec-Fetch-Site` whether the page is from another site. A page can
//! remove neither header.
//!
//! That leaves a page whose own name has begun to resolve to loopback (DNS rebinding). Its `GET`
//! has neither header, and only `Host` tells it from one of the status page. Other programs and
//! proxies use any names for loopback, so that check applies only to browsers that call directly.

use std::net::IpAddr;
use std::sync::LazyLock;

use tonic::codegen::http::uri::Authority;
use tonic::codegen::http::{HeaderMap, Method, header};

use super::caller::Caller;

const FETCH_SITE: &str = "sec-fetch-site";
const FETCH_MODE: &str = "sec-fetch-mode";
const HTTP_PORT: u16 = 80;

const FROM_PAGE: &str = "web pages may not call this server";
const FOREIGN_HOST: &str = "a browser must call a server at loopback by `localhost` or by its IP \
                            address, and a proxy must send one of these as `Host`";

/// Many systems resolve their own name to loopback.
static MACHINE_NAME: LazyLock<Option<String>> =
    LazyLock::new(|| Some(nix::unistd::gethostname().ok()?.to_str()?.to_ascii_lowercase()));

/// Returns the text for the caller if the request is refused, which is also logged.
pub(crate) fn check(caller: &Caller, method: &Method, headers: &HeaderMap) -> Result<(), String> {
    let local = caller.0.local_address;
    // A foreign name fails a TLS handshake, and browsers use HTTP/2 only within TLS.
    let may_be_rebound =
        !caller.0.is_http2 && !caller.uses_tls() && local.ip().to_canonical().is_loopback();
    let reason = refusal(method, headers, may_be_rebound.then_some(local.port()));
    reason.map_or(Ok(()), |reason| Err(caller.refuse("a browser's request", reason)))
}

/// `loopback_port` is the server's port, if the request has come there in plaintext at loopback.
fn refusal(
    method: &Method,
    headers: &HeaderMap,
    loopback_port: Option<u16>,
) -> Option<&'static str> {
    let only_reads = method == Method::GET || method == Method::HEAD;
    let follows_link = || headers.get(FETCH_MODE).is_some_and(|mode| mode == "navigate");
    let is_allowed_site = headers.get(FETCH_SITE).is_none_or(|site| {
        only_reads && (site == "same-origin" || site == "none" || follows_link())
    });
    if headers.contains_key(header::ORIGIN) || !is_allowed_site {
        return Some(FROM_PAGE);
    }
    let port = loopback_port.filter(|_| only_reads && is_from_browser(headers))?;
    (!has_safe_host(headers, port)).then_some(FOREIGN_HOST)
}

/// In Firefox a page can replace `User-Agent`, but it can only change `Accept-Language`. The
/// `fetch` of Node.js sends that header too, with a mode that a rebound request never has.
fn is_from_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
        || (headers.contains_key(header::ACCEPT_LANGUAGE) && !headers.contains_key(FETCH_MODE))
}

/// Whether `Host` has a name that no other site can own, or shows that a proxy was called.
fn has_safe_host(headers: &HeaderMap, own_port: u16) -> bool {
    let host = headers.get(header::HOST).map(|host| Authority::try_from(host.as_bytes()));
    let Some(Ok(host)) = host else { return false };
    let name = host.host().trim_end_matches('.').to_ascii_lowercase();
    let port = host.port_u16().unwrap_or(HTTP_PORT);
    // Any other port may be a forwarded one, unless the browser has used HTTPS.
    let is_proxy = port != own_port && (port == HTTP_PORT || headers.contains_key(FETCH_SITE));
    is_proxy
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || name.rsplit('.').next() == Some("localhost")
        || MACHINE_NAME.as_ref() == Some(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROWSER: &str = "User-Agent: Mozilla/5.0\nAccept-Language: en";

    fn parse_headers(head: &str) -> HeaderMap {
        let lines = head.lines().map(|line| line.split_once(": ").expect("a header"));
        let parse = |(name, value): (&str, &str)| {
            (name.parse::<header::HeaderName>().expect("a name"), value.parse().expect("a value"))
        };
        lines.map(parse).collect()
    }

    fn at_loopback(method: &Method, head: &str) -> Option<&'static str> {
        refusal(method, &parse_headers(head), Some(2379))
    }

    #[test]
    fn a_page_of_another_site_can_only_link_to_the_server() {
        for (method, head, expected) in [
            (Method::POST, "Origin: http://localhost:2379", Some(FROM_PAGE)),
            (Method::POST, "Sec-Fetch-Site: cross-site\nSec-Fetch-Mode: navigate", Some(FROM_PAGE)),
            (Method::GET, "Origin: null", Some(FROM_PAGE)),
            (Method::GET, "Sec-Fetch-Site: same-site\nSec-Fetch-Mode: no-cors", Some(FROM_PAGE)),
            (Method::GET, "Sec-Fetch-Site: cross-site\nSec-Fetch-Mode: navigate", None),
            (Method::GET, "Sec-Fetch-Site: same-origin\nSec-Fetch-Mode: cors", None),
            (Method::GET, "Sec-Fetch-Site: none", None),
            (Method::POST, "Sec-Fetch-Mode: cors", None),
        ] {
            let headers = parse_headers(head);
            assert_eq!(refusal(&method, &headers, None), expected, "{method} {head}");
        }
    }

    #[test]
    fn a_browser_reads_at_loopback_only_under_a_safe_name_or_through_a_proxy() {
        let get = |host| at_loopback(&Method::GET, &format!("{BROWSER}\nHost: {host}"));
        for host in
            ["localhost:2379", "a.LOCALHOST.:1", "127.0.0.1:8080", "[::1]:2379", "a.example"]
        {
            assert_eq!(get(host), None, "{host}");
        }
        assert_eq!(get("a.example:8443\nSec-Fetch-Site: same-origin"), None);
        for host in ["a.example:2379", "a.example:8080", "localhost.example:2379", "a b:2379"] {
            assert_eq!(get(host), Some(FOREIGN_HOST), "{host}");
        }
        assert_eq!(get("a.example:2379\nX-Forwarded-For: 10.0.0.1"), Some(FOREIGN_HOST));
        let portless = parse_headers(&format!("{BROWSER}\nHost: a.example"));
        assert_eq!(refusal(&Method::GET, &portless, Some(80)), Some(FOREIGN_HOST));
        assert_eq!(refusal(&Method::GET, &portless, None), None);
    }

    #[test]
    fn other_programs_use_any_name() {
        let get = |head| at_loopback(&Method::GET, &format!("{head}\nHost: a.example:2379"));
        assert_eq!(get("User-Agent: Prometheus/3.0\nAccept-Encoding: gzip"), None);
        assert_eq!(get("User-Agent: node\nAccept-Language: *\nSec-Fetch-Mode: cors"), None);
        assert_eq!(get("User-Agent: node\nAccept-Language: *"), Some(FOREIGN_HOST));
    }
}
