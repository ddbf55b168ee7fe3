//! Decides which requests may read the page.
//!
//! The path of the URL must begin with a secret, so that another user who finds the port cannot read the page. The Host
//! header must be `localhost` or a loopback address, so that no website can reach the page through a DNS name of its
//! own (DNS rebinding).

use hyper::header::HOST;
use hyper::{Method, Request, StatusCode};
use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use std::fmt::{self, Write};

/// The length of the secret: 128 bits.
const SECRET_BYTES: usize = 16;

pub(super) struct PageGuard {
    secret: String,
}

impl PageGuard {
    pub(super) fn new() -> Result<Self, Errno> {
        let mut bytes = [0; SECRET_BYTES];
        // For so few bytes, one call always fills the whole buffer.
        getrandom(&mut bytes, GetRandomFlags::empty())?;
        let secret = bytes.iter().fold(String::new(), |mut text, byte| {
            // Writing into a String cannot fail.
            let _ = write!(text, "{byte:02x}");
            text
        });
        Ok(Self { secret })
    }

    pub(super) fn secret(&self) -> &str {
        &self.secret
    }

    /// Returns the part of the path after the secret. If the request is refused, returns the status and the text of the
    /// response.
    pub(super) fn admit<'r, B>(&self, request: &'r Request<B>) -> Result<&'r str, (StatusCode, &'static str)> {
        let mut hosts = request.headers().get_all(HOST).iter();
        let host = hosts.next().and_then(|host| host.to_str().ok()).unwrap_or_default();
        if hosts.next().is_some() || !is_loopback(host) {
            return Err((StatusCode::MISDIRECTED_REQUEST, "use the address 127.0.0.1, [::1] or localhost\n"));
        }
        let path = request.uri().path().strip_prefix('/').unwrap_or_default();
        let (secret, rest) = path.split_once('/').unwrap_or((path, ""));
        if !is_equal_in_constant_time(secret.as_bytes(), self.secret.as_bytes()) {
            return Err((StatusCode::FORBIDDEN, "open the complete address that `mesh-tracer page` printed\n"));
        }
        // Only `impact/` accepts a request body. The body has manifests, which are evaluated but not stored.
        let method = if rest.starts_with("impact/") { Method::POST } else { Method::GET };
        if request.method() != method {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "only GET, and POST for impact/\n"));
        }
        Ok(rest)
    }
}

/// Returns whether a Host header names this machine. Any port is accepted, because the browser may connect through a
/// forwarded port with another number.
fn is_loopback(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    matches!(name, "127.0.0.1" | "[::1]" | "localhost")
}

/// Compares all bytes, even after a mismatch, so that the response time does not reveal how many of them are correct.
fn is_equal_in_constant_time(given: &[u8], secret: &[u8]) -> bool {
    given.len() == secret.len() && given.iter().zip(secret).fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
}

impl fmt::Debug for PageGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { secret: _ } = self;
        f.debug_struct("PageGuard").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(guard: &PageGuard, method: &str, host: &str, path: &str) -> Result<String, u16> {
        let request = Request::builder().method(method).header(HOST, host).uri(path).body(()).unwrap();
        guard.admit(&request).map(str::to_owned).map_err(|(status, _)| status.as_u16())
    }

    #[test]
    fn requires_the_secret_and_a_loopback_host() {
        let guard = PageGuard { secret: "5ec7e7".to_owned() };
        for (method, host, path, expected) in [
            ("GET", "127.0.0.1:8080", "/5ec7e7/flows", Ok("flows")),
            ("GET", "localhost:9", "/5ec7e7/", Ok("")),
            ("GET", "[::1]:8080", "/5ec7e7/explain/n1-1-2", Ok("explain/n1-1-2")),
            ("GET", "127.0.0.1", "/5ec7e7", Ok("")),
            ("POST", "127.0.0.1:8080", "/5ec7e7/flows", Err(405)),
            ("POST", "127.0.0.1:8080", "/5ec7e7/impact/shop", Ok("impact/shop")),
            ("GET", "127.0.0.1:8080", "/5ec7e7/impact/shop", Err(405)),
            ("POST", "127.0.0.1:8080", "/5ec7e8/impact/shop", Err(403)),
            ("GET", "127.0.0.1:8080", "/", Err(403)),
            ("GET", "127.0.0.1:8080", "/flows", Err(403)),
            ("GET", "127.0.0.1:8080", "/5ec7e/flows", Err(403)),
            ("GET", "127.0.0.1:8080", "/5ec7e8/flows", Err(403)),
            ("GET", "127.0.0.1:8080", "//5ec7e7/flows", Err(403)),
            ("GET", "rebound.example:8080", "/5ec7e7/flows", Err(421)),
            ("GET", "127.0.0.1.example", "/5ec7e7/flows", Err(421)),
            ("GET", "10.0.0.1:8080", "/5ec7e7/flows", Err(421)),
            ("GET", "", "/5ec7e7/flows", Err(421)),
        ] {
            assert_eq!(admit(&guard, method, host, path), expected.map(str::to_owned), "{method} {host} {path}");
        }
    }

    #[test]
    fn creates_a_new_secret_for_every_page() {
        let (one, other) = (PageGuard::new().unwrap(), PageGuard::new().unwrap());
        assert_eq!(one.secret().len(), 2 * SECRET_BYTES);
        assert_ne!(one.secret(), other.secret());
        assert!(!format!("{one:?}").contains(one.secret()));
    }
}
