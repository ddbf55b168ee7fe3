//! Advice for a call that ends at the border of the cluster.

use super::CaseTexts;
use crate::fix::RejectedCall;
use crate::fix::context::find_source;
use crate::mesh::facts::ServerTlsMode;
use crate::mesh::index::Index;
use crate::verdict::{Cause, Reason};
use crate::walk::outcome::{Caveat, Outcome};
use crate::walk::walk;

pub(super) fn describe(index: &Index, rejected: &RejectedCall<'_>) -> Option<CaseTexts> {
    let RejectedCall { call, reason, cause, as_of, .. } = *rejected;
    let find_outcome = || walk(index, call, as_of).into_iter().find(|own| own.reason == reason);
    let (explanation, remedy) = match (reason, cause) {
        (Reason::NoHealthyUpstream, None) if index.may_span_clusters() => {
            describe_no_endpoint(index, rejected, &find_outcome()?)?
        }
        (Reason::GatewayHandshakeFailed, Some(Cause::ServerNameUnknown)) => {
            let passage =
                find_outcome()?.gateways.pop().filter(|own| own.tls == Some(ServerTlsMode::AutoPassthrough))?;
            (
                format!("The east-west gateway resets the connection, because {}.", passage.detail?),
                format!(
                    "If other networks should reach the Service, cover its host in {}, and give it the same ports and \
                     subsets in both clusters. Otherwise, set `clusterLocal` for it in the client's mesh configuration.",
                    passage.decided_by?
                ),
            )
        }
        _ => return None,
    };
    Some(CaseTexts { explanation: Some(explanation), remedy: Some(remedy), ..CaseTexts::default() })
}

fn describe_no_endpoint(index: &Index, rejected: &RejectedCall<'_>, outcome: &Outcome) -> Option<(String, String)> {
    let RejectedCall { call, as_of, .. } = *rejected;
    let cluster = outcome.routing.cluster.as_ref();
    let service = match cluster {
        Some(cluster) => index.services_named(&cluster.host).first()?,
        None => index.forwarded_port(index.address_owner(call.to.ip, as_of), call.to.port)?.0,
    };
    let subset = cluster.and_then(|own| own.subset.as_ref()).map(|name| format!(" for the subset {name}"));
    // Pods that exist and fail have advice of their own.
    if subset.is_none()
        && !service.selector.is_empty()
        && index.pods_matching(&service.key.namespace, &service.selector).iter().any(|pod| !pod.gone)
    {
        return None;
    }
    let lack =
        format!("{} has no ready endpoint{} in this cluster", service.display_name(), subset.unwrap_or_default());
    if outcome.caveats.iter().any(Caveat::is_about_other_clusters) {
        let remedy = "If the call fails, check the pods of the other clusters, and that `istioctl remote-clusters` lists \
                      them as synced. Other networks need mutual TLS. If the pods should run here, check their labels.";
        return Some((format!("{lack}, so the call works only if another cluster has one."), remedy.to_owned()));
    }
    index.is_cluster_local(index.mesh_config_of(find_source(index, call, as_of)?), service).then(|| {
        (
            format!("{lack}, and its host is cluster-local, so the proxy gets none from other clusters."),
            format!(
                "Start its pods here, or set `clusterLocal: false` for {} in the mesh's `serviceSettings`.",
                service.hostname
            ),
        )
    })
}
