//! Chooses the proxy for a server by the rules of Go, and so of kubectl (`golang.org/x/net/http/httpproxy`).

use hyper::Uri;
use ipnet::IpNet;
use std::net::IpAddr;

/// The values of `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
pub(super) struct ProxyVariables {
    http: String,
    https: String,
    excluded: String,
}

impl ProxyVariables {
    #[expect(clippy::disallowed_methods, reason = "these are kubectl's variables, and no flags stand for them")]
    pub(super) fn from_env() -> Self {
        let read = |name: &str| {
            let values =
                [name.to_owned(), name.to_ascii_lowercase()].map(|name| std::env::var(name).unwrap_or_default());
            values.into_iter().find(|value| !value.is_empty()).unwrap_or_default()
        };
        Self { http: read("HTTP_PROXY"), https: read("HTTPS_PROXY"), excluded: read("NO_PROXY") }
    }

    /// Returns the proxy for a server. Loopback is always reached directly, and an invalid proxy is ignored.
    pub(super) fn proxy_for(&self, server: &Uri) -> Option<Uri> {
        let (proxy, default_port) =
            if server.scheme_str() == Some("https") { (&self.https, 443) } else { (&self.http, 80) };
        let host = server.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
        let ip = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
        let port = server.port_u16().unwrap_or(default_port);
        let is_direct = host == "localhost"
            || ip.is_some_and(|ip| ip.is_loopback())
            || self.excluded.split(',').any(|item| is_excluded(&item.trim().to_ascii_lowercase(), &host, ip, port));
        if is_direct { None } else { parse_proxy(proxy) }
    }
}

/// Parses the address of a proxy. Without a scheme, it is an HTTP proxy.
pub(super) fn parse_proxy(text: &str) -> Option<Uri> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    let (scheme, default_port) = match scheme.to_ascii_lowercase().as_str() {
        "http" => ("http", 80),
        "https" => ("https", 443),
        "socks5" | "socks5h" => ("socks5", 1080),
        _ => return None,
    };
    let url: Uri = format!("{scheme}://{rest}").parse().ok()?;
    if url.port().is_some() {
        Some(url)
    } else {
        format!("{scheme}://{}:{default_port}", url.authority()?).parse().ok()
    }
}

/// Returns whether an item of `NO_PROXY` matches the server.
fn is_excluded(item: &str, host: &str, ip: Option<IpAddr>, port: u16) -> bool {
    if item == "*" {
        return true;
    }
    if let Ok(range) = item.parse::<IpNet>() {
        return ip.is_some_and(|ip| range.contains(&ip));
    }
    let with_port = item.rsplit_once(':').filter(|_| item.parse::<IpAddr>().is_err());
    let (name, own_port) = with_port.unwrap_or((item, ""));
    let has_host = match (name.trim_matches(['[', ']']).parse::<IpAddr>(), ip) {
        (Ok(own), Some(ip)) => own.to_canonical() == ip,
        (Err(_), None) => match name.strip_prefix("*.").or(name.strip_prefix('.')) {
            Some(domain) => host.ends_with(&format!(".{domain}")),
            None => !name.is_empty() && (host == name || host.ends_with(&format!(".{name}"))),
        },
        _ => false,
    };
    has_host && (own_port.is_empty() || own_port.parse() == Ok(port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_for(server: &str, https: &str, excluded: &str) -> Option<String> {
        let variables = ProxyVariables { http: "plain:1".into(), https: https.into(), excluded: excluded.into() };
        variables.proxy_for(&server.parse().unwrap()).map(|proxy| proxy.to_string())
    }

    #[test]
    fn compares_no_proxy_with_the_server() {
        for (server, excluded, is_direct) in [
            ("api.corp.example", "", false),
            ("api.corp.example", "proxy,localhost,", false),
            ("api.corp.example", "a, CORP.example", true),
            ("api.corp.example", "*.corp.example:443", true),
            ("api.corp.example:6443", ".corp.example:443", false),
            ("corp.example", ".corp.example", false),
            ("mycorp.example", "corp.example", false),
            ("10.1.2.3:6443", "10.0.0.0/8", true),
            ("10.1.2.3:6443", "10.1.2.3:6443", true),
            ("10.1.2.3", "2.3", false),
            ("[fd00::1]:6443", "fd00::1", true),
            ("[fd00::1]:6443", "[fd00::1]:443", false),
            ("api", "a,*", true),
            ("localhost:6443", "", true),
            ("127.0.0.2", "", true),
            ("[::1]", "", true),
        ] {
            let proxy = proxy_for(&format!("https://{server}"), "proxy:3128", excluded);
            assert_eq!(proxy.is_none(), is_direct, "{server} with {excluded}");
        }
    }

    #[test]
    fn completes_the_address_of_the_proxy() {
        for (text, expected) in [
            ("proxy:3128", Some("http://proxy:3128/")),
            ("http://ann:x@proxy", Some("http://ann:x@proxy:80/")),
            ("socks5h://proxy", Some("socks5://proxy:1080/")),
            ("", None),
            ("a b", None),
        ] {
            assert_eq!(proxy_for("https://api", text, "").as_deref(), expected, "{text}");
        }
        assert_eq!(proxy_for("http://api", "proxy:3128", "").as_deref(), Some("http://plain:1/"));
    }
}
