//! The policies that a waypoint enforces.

use super::WaypointProxy;
use crate::mesh::authorization::{AccessDoubt, AccessRequest, HttpAccess};
use crate::mesh::protocol::Protocol;
use crate::mesh::registry::RegistryPort;
use crate::mesh::request_authentication::{self, TokenCheck};
use crate::mesh::xds::client_tls::HopEncryption;
use crate::walk::access::{self, AccessCheck, ProxyGuards};
use crate::walk::caveats::find_waypoint_extension_caveats;
use crate::walk::context::SourcePath;
use crate::walk::first_bytes::sni_of;
use crate::walk::outcome::ClientBytes;

impl<'a> WaypointProxy<'_, 'a> {
    /// Evaluates the waypoint's policies. They see the identity of the client, and the address that the client called.
    /// So a condition on the port means the Service's port, and not the target port.
    pub(super) fn check_access<T>(&self, path: &SourcePath<'a, T>, port: Option<&RegistryPort>) -> AccessCheck<'a> {
        let (client, scope) = (self.client, &self.scope);
        let index = client.index;
        let service = self.service.map(AsRef::as_ref);
        let namespaces = scope.policy_namespaces(service);
        let policies = namespaces.iter().flat_map(|namespace| index.authorization_policies(namespace));
        let policies =
            policies.filter(|policy| !policy.dry_run && scope.is_target(&policy.key, &policy.targets, service));
        let policies: Vec<_> = policies.map(AsRef::as_ref).collect();
        let rules = namespaces.iter().flat_map(|namespace| index.request_authentications(namespace));
        let mut rules = rules.map(AsRef::as_ref).filter(|rule| scope.is_target(&rule.key, &rule.targets, service));
        let authentications: Vec<_> = rules.clone().collect();
        let head = client.call.request.as_deref();
        let (token, http) = match (path.decisions.took_http_chain, head) {
            (false, _) => (TokenCheck::None, None),
            (true, Some(head)) => {
                let token = request_authentication::check_tokens(rules, head);
                let release = scope.proxy.release();
                (
                    token,
                    Some(HttpAccess {
                        authority: path.sends.host(),
                        head: Some(head),
                        kept_method: None,
                        token,
                        release,
                    }),
                )
            }
            (true, None) if client.call.circumstances.any_request => {
                let with_rules = rules.find(|rule| !rule.rules.is_empty());
                let token = with_rules.map_or(TokenCheck::None, |rule| TokenCheck::Unknown(&rule.key));
                let release = scope.proxy.release();
                (
                    token,
                    Some(HttpAccess { authority: path.sends.host(), head: None, kept_method: None, token, release }),
                )
            }
            // For an observed flow, only the Host of the request is known. Without the method, path and other headers,
            // the policies cannot be evaluated, so each of them becomes a caveat.
            (true, None) => {
                return AccessCheck {
                    doubts: policies.iter().map(|policy| (&policy.key, AccessDoubt::NotEvaluated)).collect(),
                    unknown_token: rules.next().map(|rule| &rule.key),
                    ..AccessCheck::default()
                };
            }
        };
        let reads_server_name = port.is_some_and(|port| port.protocol == Protocol::Tls);
        let request = AccessRequest {
            peer: access::find_peer(client, HopEncryption::Hbone),
            source: access::find_source_ip(client, client.to.ip),
            source_ranges: Vec::new(),
            at_waypoint: true,
            destination: client.to,
            sni: sni_of(&path.sends).filter(|_| reads_server_name).unwrap_or_default(),
            http,
        };
        let caveats = &find_waypoint_extension_caveats(scope, service);
        let guards =
            ProxyGuards { scope: &scope.proxy, policies: &policies, authentications: &authentications, caveats };
        access::decide(client, &guards, &request, token, path.sends == ClientBytes::Nothing)
    }
}
