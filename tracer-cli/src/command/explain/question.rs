//! A question about a possible call, and what its client sends.

use super::tokens;
use crate::names::{Destination, DestinationHost};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tracer_api::BatchQuestion;
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::request::RequestHead;
use tracer_istio::net::{Endpoint, Name};
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};

/// The values of `send` that stand for HTTP.
const HTTP_SENDS: [&str; 4] = ["http", "http1.0", "http2", "grpc"];

/// Returns whether a value of `send` stands for HTTP.
pub(super) fn is_http(send: Option<&str>) -> bool {
    send.is_some_and(|send| HTTP_SENDS.contains(&send))
}

/// A call that may happen, as the user describes it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CallQuestion {
    /// An IP address, or a pod or workload (see [`ObjectName`](crate::names::ObjectName)). Empty for a client outside
    /// the cluster.
    pub from: String,
    /// An address, a DNS name, a URL, or a pod or workload (see [`Destination`]).
    pub to: String,
    /// The first bytes of the client: one of `HTTP_SENDS`, `tls`, `tcp` or `none`. If this field is not set, the answer
    /// covers all cases.
    pub send: Option<String>,
    /// The Host of the request. The default is what the client dials. An empty text stands for no Host.
    pub host: Option<String>,
    /// The default is the DNS name that the client dials. An empty text stands for no server name.
    pub sni: Option<String>,
    pub alpn: Vec<String>,
    /// The path of the request, `/` by default.
    pub path: Option<String>,
    /// The method of the request, `GET` by default.
    pub method: Option<String>,
    pub headers: Vec<(String, String)>,
    /// The user id that the client runs with. `None` stands for any user id except the one that the proxy runs with.
    pub uid: Option<u32>,
    /// Whether the client's own TLS has a certificate that a gateway accepts.
    pub client_cert: bool,
    pub unknown_fields: Vec<String>,
}

impl CallQuestion {
    /// Converts a question with an exact client and an address to a call, without looking up either in the facts.
    /// [`to_calls`](Self::to_calls) takes names too.
    pub fn to_call(&self, index: &Index) -> Result<Call, String> {
        let from = match (self.from.parse(), self.from.split_once('/')) {
            (Ok(ip), _) => CallSource::Ip(ip),
            (_, Some((namespace, pod))) => CallSource::Pod(ObjectKey { namespace: namespace.into(), name: pod.into() }),
            _ => return Err(format!("from must be namespace/pod or an IP, not {:?}", self.from)),
        };
        let to: SocketAddr = self.to.parse().map_err(|_| format!("to must be IP:PORT, not {:?}", self.to))?;
        self.call_between(from, Endpoint::new(to.ip(), to.port()), None, &self.request_head(index, None))
    }

    /// Returns the head of the request. The RequestAuthentications in `index` define where it has JSON Web Tokens.
    pub(super) fn request_head(&self, index: &Index, to: Option<&Destination>) -> Arc<RequestHead> {
        let is_grpc = self.send.as_deref() == Some("grpc") || to.is_some_and(|to| to.scheme == Some("grpcs"));
        let mut request = RequestHead {
            is_http10: self.send.as_deref() == Some("http1.0"),
            method: tracer_text::pattern(self.method.as_deref().unwrap_or(if is_grpc { "POST" } else { "GET" })),
            path: tracer_text::request_text(self.path.as_deref().unwrap_or("/")),
            headers: self.headers.iter().filter(|(name, _)| !is_host_header(name)).map(to_header).collect(),
            tokens: Vec::new(),
            host_in_tls: self.find_host_in_tls(to),
            has_client_certificate: self.client_cert,
        };
        if is_grpc && request.headers.iter().all(|(name, _)| name != "content-type") {
            request.headers.push(("content-type".into(), "application/grpc".into()));
        }
        request.tokens = tokens::read_tokens(index, &request);
        Arc::new(request)
    }

    fn explicit_host(&self) -> Option<&String> {
        self.host.as_ref().or(self.headers.iter().find(|(name, _)| is_host_header(name)).map(|(_, value)| value))
    }

    /// Returns the Host, if the question shows that its TLS carries a request. The default is the server name.
    fn find_host_in_tls(&self, to: Option<&Destination>) -> Option<Name> {
        let has_details =
            self.host.is_some() || self.path.is_some() || self.method.is_some() || !self.headers.is_empty();
        let is_request = has_details || to.is_some_and(|to| !to.alpn().is_empty());
        let dialled = || match &to?.host {
            DestinationHost::Dns(name) => Some(name.trim_end_matches('.').to_owned()),
            DestinationHost::Ip(ip) => Some(default_host(Endpoint::new(*ip, 80), None)),
            DestinationHost::Object(_) => None,
        };
        let host = self.explicit_host().or(self.sni.as_ref().filter(|name| !name.is_empty())).cloned().or_else(dialled);
        host.filter(|_| is_request && self.send.as_deref() == Some("tls")).map(|host| tracer_text::host(&host))
    }

    /// Returns the call to `to`. `dialled` is the DNS name that resolved to this address, if the client used one.
    pub(super) fn call_between(
        &self,
        from: CallSource,
        to: Endpoint,
        dialled: Option<&str>,
        request: &Arc<RequestHead>,
    ) -> Result<Call, String> {
        Ok(Call {
            from,
            to,
            sends: self.client_bytes(to, dialled)?,
            uid: self.uid,
            request: Some(Arc::clone(request)),
            circumstances: Circumstances::default(),
        })
    }

    /// Fails for an unknown field that is probably a mistyped one, such as `hots` in a question without `host`.
    pub fn refuse_misspelt_fields(&self) -> Result<(), String> {
        let fields = [
            ("send", self.send.is_none()),
            ("host", self.host.is_none()),
            ("path", self.path.is_none()),
            ("method", self.method.is_none()),
            ("headers", self.headers.is_empty()),
            ("alpn", self.alpn.is_empty()),
        ];
        for unknown in self.unknown_fields.iter().filter(|name| name.len() < 10) {
            let is_near = |known: &str| strsim::osa_distance(&unknown.to_ascii_lowercase(), known) <= 1;
            if let Some((known, _)) = fields.iter().find(|(known, is_unset)| *is_unset && is_near(known)) {
                return Err(format!("unknown field {unknown:?}; did you mean {known}?"));
            }
        }
        Ok(())
    }

    /// Returns the names of the fields that the user has set, but that have no effect on the answer. A gateway
    /// can read a request inside TLS.
    pub(in crate::command) fn ignored_fields(&self, has_gateway: bool) -> Vec<String> {
        let send = self.send.as_deref().or_else(|| self.to.parse::<Destination>().ok()?.send());
        let is_set = |value: &Option<String>| value.as_ref().is_some_and(|value| !value.is_empty());
        let is_http = is_http(send) || has_gateway && matches!(send, None | Some("tls"));
        // If `send` is not set, the answer covers every protocol, including HTTP. The path, the method and the headers
        // are used for the HTTP case. `host` is ignored, because the answer covers every possible Host.
        let may_be_http = is_http || send.is_none();
        let is_tls = send == Some("tls") || has_gateway && send.is_none();
        let mut ignored = self.unknown_fields.clone();
        let fields = [
            ("host", is_set(&self.host) && !is_http),
            ("path", self.path.is_some() && !may_be_http),
            ("method", self.method.is_some() && !may_be_http),
            ("headers", !self.headers.is_empty() && !may_be_http),
            ("sni", is_set(&self.sni) && !is_tls),
            ("alpn", !self.alpn.is_empty() && !is_tls),
            ("client_cert", self.client_cert && !is_tls),
        ];
        ignored.extend(fields.into_iter().filter(|(_, is_ignored)| *is_ignored).map(|(name, _)| name.to_owned()));
        ignored
    }

    fn client_bytes(&self, to: Endpoint, dialled: Option<&str>) -> Result<ClientBytes, String> {
        let host_name = |name: &str| (!name.is_empty()).then(|| tracer_text::host(name));
        Ok(match self.send.as_deref() {
            None => ClientBytes::Unknown,
            Some(http) if HTTP_SENDS.contains(&http) => {
                let host = self.explicit_host().cloned().unwrap_or_else(|| default_host(to, dialled));
                ClientBytes::Http { http2: matches!(http, "http2" | "grpc"), host: MaybeKnown::Known(host_name(&host)) }
            }
            Some("tls") => ClientBytes::Tls {
                // A server name is never an address, and has no dot at its end (RFC 6066).
                sni: MaybeKnown::Known(
                    self.sni.as_deref().or(dialled.map(|name| name.trim_end_matches('.'))).and_then(host_name),
                ),
                alpn: self.alpn.iter().map(|name| Name::from(name.as_str())).collect(),
            },
            Some("tcp") => ClientBytes::Other,
            Some("none") => ClientBytes::Nothing,
            Some(other) => {
                return Err(format!(
                    "send must be http, http1.0, http2, grpc, tls, tcp or none, not {other:?}; omit it to see the answers for all of them"
                ));
            }
        })
    }
}

impl From<BatchQuestion> for CallQuestion {
    fn from(question: BatchQuestion) -> Self {
        let BatchQuestion {
            id: _,
            from,
            to,
            send,
            host,
            sni,
            alpn,
            path,
            method,
            headers,
            uid,
            client_cert,
            ignored: unknown_fields,
        } = question;
        Self { from, to, send, host, sni, alpn, path, method, headers, uid, client_cert, unknown_fields }
    }
}

/// Cleans a header, and converts its name to lower case as Envoy does.
fn to_header((name, value): &(String, String)) -> (Name, Name) {
    (tracer_text::pattern(&name.to_ascii_lowercase()), tracer_text::request_text(value))
}

fn is_host_header(name: &str) -> bool {
    name.eq_ignore_ascii_case("host") || name == ":authority"
}

/// Returns the Host that curl sends: what it dialled, with the port unless that is 80.
fn default_host(to: Endpoint, dialled: Option<&str>) -> String {
    let host = match (dialled, to.ip) {
        (Some(name), _) => name.to_owned(),
        (None, IpAddr::V4(ip)) => ip.to_string(),
        (None, IpAddr::V6(ip)) => format!("[{ip}]"),
    };
    if to.port == 80 { host } else { format!("{host}:{}", to.port) }
}
