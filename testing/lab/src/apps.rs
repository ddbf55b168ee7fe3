//! The applications inside the pods: a client that makes calls, and a server that answers them.
//!
//! Each application is a separate process of the `tracer-lab` program, because every pod has its own cgroup, and a
//! cgroup contains whole processes. The process that started the mesh controls the applications with JSON lines over
//! their stdin and stdout.
//!
//! Every request carries a token: a number that identifies the call. With these tokens, the server reports which
//! requests it received.

pub mod client;
pub mod requests;
pub mod server;
pub mod session;

use crate::pod::PodName;

/// The header with the token of an HTTP request.
const TOKEN_HEADER: &str = "x-lab-call";

/// The prefix of a token that is sent without HTTP. Its first byte is zero, so a proxy cannot mistake it for HTTP
/// (which starts with a letter) or for TLS (which starts with 0x16).
const TOKEN_PREFIX: &[u8] = b"\0lab";

/// Returns the payload of a request that uses neither HTTP nor TLS.
fn token_payload(token: u64) -> Vec<u8> {
    [TOKEN_PREFIX, &token.to_be_bytes()].concat()
}

/// Finds the token in the first bytes of a request.
fn find_token(first_bytes: &[u8]) -> Option<u64> {
    if let Some(token) = first_bytes.strip_prefix(TOKEN_PREFIX) {
        return token.first_chunk().map(|token| u64::from_be_bytes(*token));
    }
    let head = str::from_utf8(first_bytes).ok()?;
    let (_, value) = head.lines().filter_map(|line| line.split_once(": ")).find(|(name, _)| *name == TOKEN_HEADER)?;
    value.parse().ok()
}

/// Returns the banner that a server sends before the client sends anything. The banner contains the name of the
/// server's pod.
fn banner(pod: &PodName) -> String {
    format!("220 {pod} ESMTP tracer-lab\r\n")
}

/// Parses the pod's name from a server's banner.
fn parse_banner(first_bytes: &[u8]) -> Option<PodName> {
    let text = str::from_utf8(first_bytes).ok()?.strip_prefix("220 ")?;
    text.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_token_with_and_without_http() {
        assert_eq!(find_token(&token_payload(7)), Some(7));
        assert_eq!(find_token(&token_payload(7)[..11]), None);
        assert_eq!(find_token(b"GET / HTTP/1.1\r\nhost: db\r\nx-lab-call: 12\r\n\r\n"), Some(12));
        assert_eq!(find_token(b"GET / HTTP/1.1\r\n"), None);
    }

    #[test]
    fn finds_the_pod_in_a_banner() {
        let pod = PodName::new("data", "mail-0");
        assert_eq!(parse_banner(banner(&pod).as_bytes()), Some(pod));
        assert_eq!(parse_banner(b"HTTP/1.1 220 "), None);
    }
}
