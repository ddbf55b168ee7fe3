//! The requests to Envoy's admin interface, and their answers.
//!
//! Each request only reads. Envoy renders an answer on its main thread, so the masks leave out all that is not needed.

use super::stats::XdsStats;
use crate::values::foreign_format;
use crate::{ProxyQuestion, WitnessError, WitnessErrorKind};
use jiff::Timestamp;
use serde_json::Value;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdminRequest {
    Stats,
    Listeners,
    WarmingClusters,
    Secrets,
    WarmingSecrets,
    Clusters,
    /// The second reading of `Stats`, a second after the first.
    LaterStats,
    Routes,
}

/// The answers of one Envoy. A missing answer counts as slow.
#[derive(Clone, Default, Debug)]
pub struct AdminAnswers([Option<Result<Vec<u8>, WitnessError>>; 8]);

impl AdminRequest {
    pub fn path(self, question: &ProxyQuestion) -> String {
        let dump = |resource: &str, mask: &str| format!("/config_dump?resource=dynamic_{resource}&mask={mask}");
        match self {
            Self::Stats | Self::LaterStats => {
                "/stats?filter=%5E(cluster_manager%7Clistener_manager%7Ccluster.xds-grpc)".to_owned()
            }
            Self::Listeners => {
                dump("listeners", "name,warming_state.last_updated,error_state.details,error_state.last_update_attempt")
            }
            Self::WarmingClusters => dump("warming_clusters", "cluster.name,last_updated"),
            Self::Secrets => dump(
                "active_secrets",
                "name,last_updated,secret.tls_certificate.certificate_chain,secret.validation_context.trusted_ca",
            ),
            Self::WarmingSecrets => dump("warming_secrets", "name,last_updated"),
            Self::Clusters => {
                // The filter is a regular expression. Older Envoys ignore it, and the parser compares the names again.
                let pattern = |host: &String| host.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', ".");
                let patterns: Vec<String> = question.services.iter().map(pattern).collect();
                format!("/clusters?filter=.*({}).*", patterns.join("%7C"))
            }
            // A mask cannot select fields inside the list of virtual hosts.
            Self::Routes => {
                // The name of a gateway's configuration begins with its scheme (Istio's `gatewayRDSRouteName`).
                let filter = question.scheme.map_or_default(|scheme| format!("&name_regex={scheme}%5B.%5D.*"));
                dump("route_configs", "route_config.name,route_config.virtual_hosts") + &filter
            }
        }
    }
}

impl AdminAnswers {
    pub fn insert(&mut self, request: AdminRequest, answer: Result<Vec<u8>, WitnessError>) {
        self.0[request as usize] = Some(answer);
    }

    /// Returns whether the state depends on a request, given the question and the answer to `Stats`.
    pub fn needs(&self, request: AdminRequest, question: &ProxyQuestion) -> bool {
        match request {
            AdminRequest::Stats => true,
            AdminRequest::Clusters if question.services.is_empty() => false,
            AdminRequest::Routes if question.hosts.is_empty() => false,
            _ => self.bytes(AdminRequest::Stats).and_then(XdsStats::parse).is_ok_and(|stats| stats.needs(request)),
        }
    }

    pub(super) fn bytes(&self, request: AdminRequest) -> Result<&[u8], WitnessError> {
        match &self.0[request as usize] {
            Some(answer) => answer.as_deref().map_err(Clone::clone),
            None => Err(WitnessError::new(WitnessErrorKind::Slow, "it did not answer in time")),
        }
    }

    /// Returns the items of a dump. Their texts are not cleaned yet.
    pub(super) fn dump(&self, request: AdminRequest) -> Result<Vec<Value>, WitnessError> {
        let foreign = || foreign_format("its configuration has an unknown format");
        let Ok(Value::Object(mut dump)) = serde_json::from_slice(self.bytes(request)?) else { return Err(foreign()) };
        match dump.remove("configs") {
            Some(Value::Array(items)) => Ok(items),
            None if dump.is_empty() => Ok(Vec::new()),
            _ => Err(foreign()),
        }
    }
}

pub(super) fn read_time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

/// Returns the items of a list. Protobuf's JSON leaves out an empty list.
pub(super) fn read_list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
