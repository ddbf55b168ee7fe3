//! What really happened to a call: the client's result, and the lines of the proxies' access logs.

use std::fmt;

use serde::{Deserialize, Serialize};

pub(crate) const ZTUNNEL_DENIAL: &str = "connection closed due to policy rejection";
pub(crate) const ZTUNNEL_NO_ENDPOINT: &str = "no healthy upstream";

/// The place of a proxy on the way of a call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProxyRole {
    SourceProxy,
    Gateway,
    Waypoint,
    DestinationProxy,
}

/// One line of an access log.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LogLine {
    pub role: ProxyRole,
    /// The proxy's pod, as `namespace/name`.
    pub pod: String,
    /// The port that the proxy's client connected to.
    pub port: u16,
    /// The HTTP status, or 0.
    pub status: u16,
    /// Envoy's response flags, separated by commas.
    pub flags: Option<String>,
    /// The details of the response, or else of the connection's end.
    pub details: Option<String>,
    pub cluster: Option<String>,
    /// The address that the proxy connected to.
    pub upstream: Option<String>,
}

impl LogLine {
    /// Parses a line in Istio's default format. Also returns the time at which its request or connection began.
    pub fn parse(line: &str, pod: &str, role: ProxyRole) -> Option<(String, Self)> {
        let (time, rest) = line.strip_prefix('[')?.split_once("] ")?;
        let mut fields = Vec::new();
        for (index, part) in rest.split('"').enumerate() {
            let is_quoted = index % 2 == 1;
            fields.extend(if is_quoted { vec![part] } else { part.split_whitespace().collect() });
        }
        // The fields are counted from both ends, because the details in between can contain spaces.
        let [_request, status, flags, details, termination, .., upstream, cluster, _, local, _, _, _] = fields[..]
        else {
            return None;
        };
        let present = |field: &str| (field != "-").then(|| field.to_owned());
        let line = Self {
            role,
            pod: pod.to_owned(),
            port: if local.starts_with("envoy:") { 0 } else { local.rsplit_once(':')?.1.parse().ok()? },
            status: status.parse().ok()?,
            flags: present(flags),
            details: present(details).or(present(termination)),
            cluster: present(cluster),
            upstream: present(upstream.trim_start_matches("envoy://connect_originate/")),
        };
        Some((time.to_owned(), line))
    }

    /// Parses a line in which ztunnel denies a connection, or finds no endpoint for it.
    pub fn parse_ztunnel(line: &str, pod: &str) -> Option<Self> {
        let error = line.split_once(" error=\"")?.1.split('"').next()?;
        let role = match () {
            () if error.starts_with(ZTUNNEL_DENIAL) => ProxyRole::DestinationProxy,
            () if error.starts_with(ZTUNNEL_NO_ENDPOINT) => ProxyRole::SourceProxy,
            () => return None,
        };
        let (pod, details) = (pod.to_owned(), Some(error.to_owned()));
        Some(Self { role, pod, port: 0, status: 0, flags: None, details, cluster: None, upstream: None })
    }

    /// Returns whether the line is about an HBONE tunnel that failed. Envoy logs the call inside it too.
    pub fn is_of_tunnel(&self) -> bool {
        matches!(self.cluster.as_deref(), Some("connect_originate" | "main_internal"))
    }

    pub fn is_denial(&self) -> bool {
        self.details.as_ref().is_some_and(|details| details.starts_with("rbac_access_denied"))
    }

    pub fn has_flag(&self, flag: &str) -> bool {
        self.flags.iter().flat_map(|flags| flags.split(',')).any(|own| own == flag)
    }
}

/// The result of a call.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Truth {
    /// `answer`, `refused`, `reset`, `closed`, `alert`, `not-tls`, `timeout`, or the text of another error.
    pub got: String,
    /// Whether the client completed a TLS handshake.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_secured: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_status: Option<u16>,
    /// `NAMESPACE/POD PROTOCOL` of the application that answered, and ` tls` if it terminated TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
    /// The last line of each proxy that logged the call, from the client to the server.
    #[serde(default)]
    pub log: Vec<LogLine>,
}

impl Truth {
    /// Returns the pod whose application answered.
    pub fn backend(&self) -> Option<&str> {
        self.signature.as_ref()?.split(' ').next()
    }

    pub fn has_waypoint(&self) -> bool {
        self.log.iter().any(|line| line.role == ProxyRole::Waypoint)
    }

    pub fn gateway_lines(&self) -> impl Iterator<Item = &LogLine> {
        self.log.iter().filter(|line| line.role == ProxyRole::Gateway)
    }

    /// Returns whether two calls ended in the same way. They may have reached different pods.
    pub fn has_same_ending(&self, other: &Self) -> bool {
        let ending = |truth: &Self| {
            let flags: Vec<_> = truth.gateway_lines().map(|line| line.flags.clone()).collect();
            (truth.got == "refused", truth.status, truth.signature.is_some(), flags)
        };
        ending(self) == ending(other)
    }
}

impl fmt::Display for Truth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status {
            Some(status) => write!(out, "{status}")?,
            None => write!(out, "{}", self.got)?,
        }
        self.grpc_status.iter().try_for_each(|status| write!(out, " gRPC {status}"))?;
        self.signature.iter().try_for_each(|signature| write!(out, " from {signature}"))?;
        for LogLine { role: _, pod, port, status, flags, details, cluster, upstream } in &self.log {
            write!(out, "; {pod}:{port} {status}")?;
            [flags, details, cluster, upstream].into_iter().flatten().try_for_each(|field| write!(out, " {field}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_default_format() {
        let text = r#"[2026-12-29T02:10:00.123Z] "GET /cart HTTP/1.1" 503 UF,URX upstream_reset{remote failure} - "TLS error: 1" 0 9 3 - "10.244.1.5" "Go client" "4b" "shop.example.com" "10.244.1.7:8080" outbound|80||web - 10.244.1.9:8443 10.244.1.5:4000 shop.example.com -"#;
        let (time, line) = LogLine::parse(text, "edge/ingress", ProxyRole::Gateway).unwrap();
        assert_eq!((&*time, line.port, line.status), ("2026-12-29T02:10:00.123Z", 8443, 503));
        assert_eq!(
            [line.upstream.as_deref(), line.cluster.as_deref()],
            [Some("10.244.1.7:8080"), Some("outbound|80||web")]
        );
        assert!(line.has_flag("URX") && !line.has_flag("UR"));
        assert_eq!(LogLine::parse("2026-12-29 info ready", "edge/ingress", ProxyRole::Gateway), None);
    }
}
