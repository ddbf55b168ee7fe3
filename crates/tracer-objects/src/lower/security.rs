//! Lowers PeerAuthentications, AuthorizationPolicies and RequestAuthentications.

use super::managed_by::find_manager;
use super::values::{ValueParser, parse_go_bool, to_labels, to_name, to_object_key, to_pattern, to_patterns};
use crate::object::{self, LabelSelector};
use tracer_istio::mesh::facts::{self, Attribute, AttributeMatch, AuthorizationAction, Labels, MtlsMode, PolicyTarget};

const PORTS: &str = "spec.portLevelMtls";

pub(super) fn lower_peer_authentication(
    policy: &object::PeerAuthentication,
    values: &mut ValueParser,
) -> facts::PeerAuthentication {
    let object::PeerAuthentication { metadata, spec } = policy;
    let object::PeerAuthenticationSpec { selector, mtls, port_level_mtls } = spec;
    let port_level = port_level_mtls.iter().filter_map(|(port, mtls)| {
        let mode = parse_mtls_mode(&format!("spec.portLevelMtls[{port}].mode"), mtls, values);
        Some((values.parse_port(PORTS, port)?, mode))
    });
    let mut policy = facts::PeerAuthentication {
        key: to_object_key(metadata),
        manager: find_manager(metadata),
        port_level: port_level.collect(),
        selector: lower_selector(selector.as_ref()),
        mode: parse_mtls_mode("spec.mtls.mode", mtls, values),
        created: values.parse_creation_time(metadata),
    };
    let has_lost_port = policy.port_level.len() < port_level_mtls.len();
    for field in metadata.unread.iter().map(|skipped| &*skipped.field).chain(has_lost_port.then_some(PORTS)) {
        mark_skipped_mode(&mut policy, field, values);
    }
    policy
}

/// Makes a mode unknown that the decoder has skipped, as in `mtls: STRICT`. It would count as unset, and so as inherited.
fn mark_skipped_mode(policy: &mut facts::PeerAuthentication, field: &str, values: &mut ValueParser) {
    match field.split('.').collect::<Vec<_>>()[..] {
        ["spec", "mtls", ..] => policy.mode = MtlsMode::Unknown,
        ["spec", "portLevelMtls", port, ..] => {
            let Ok(port) = port.parse() else { return mark_skipped_mode(policy, PORTS, values) };
            let others = policy.port_level.iter().copied().filter(|(number, _)| *number != port);
            policy.port_level = others.chain([(port, MtlsMode::Unknown)]).collect();
            values.add_unread(format_args!("spec.portLevelMtls[{port}].mode"), "", "is unknown");
        }
        // Istio reads the ports only of a policy with a selector.
        ["spec", "portLevelMtls"] if policy.selector.is_some() => {
            policy.mode = MtlsMode::Unknown;
            values.add_unread("the mode of each port", "", "is unknown");
        }
        _ => {}
    }
}

fn parse_mtls_mode(field: &str, mtls: &object::MutualTls, values: &mut ValueParser) -> MtlsMode {
    let known = [
        ("", MtlsMode::Unset),
        ("UNSET", MtlsMode::Unset),
        ("DISABLE", MtlsMode::Disable),
        ("PERMISSIVE", MtlsMode::Permissive),
        ("STRICT", MtlsMode::Strict),
    ];
    values.parse_enum(field, &mtls.mode, &known).unwrap_or(MtlsMode::Unknown)
}

pub(super) fn lower_selector(selector: Option<&LabelSelector>) -> Option<Labels> {
    selector.map(|selector| to_labels(&selector.match_labels))
}

/// Lowers `list`, which is the field `targetRefs`. If the list is empty, lowers `single` instead, which is the older
/// field `targetRef` (`GetTargetRefs` in istiod).
pub(super) fn lower_targets(
    single: Option<&object::PolicyTargetReference>,
    list: &[object::PolicyTargetReference],
) -> Vec<PolicyTarget> {
    const GATEWAY_API: &str = "gateway.networking.k8s.io";
    let lower = |object::PolicyTargetReference { group, kind, name }: &_| match (&**group, &**kind) {
        ("" | "core", "Service") => PolicyTarget::Service(to_name(name)),
        ("networking.istio.io", "ServiceEntry") => PolicyTarget::ServiceEntry(to_name(name)),
        (GATEWAY_API, "Gateway") => PolicyTarget::Gateway(to_name(name)),
        (GATEWAY_API, "GatewayClass") => PolicyTarget::GatewayClass(to_name(name)),
        _ => PolicyTarget::Other,
    };
    list.iter().chain(single.filter(|_| list.is_empty())).map(lower).collect()
}

pub(super) fn lower_authorization_policy(
    policy: &object::AuthorizationPolicy,
    values: &mut ValueParser,
) -> facts::AuthorizationPolicy {
    let object::AuthorizationPolicy { metadata, spec } = policy;
    let object::AuthorizationPolicySpec { selector, target_ref, target_refs, action, provider, rules } = spec;
    let action = match &**action {
        "CUSTOM" => Some(AuthorizationAction::Custom { provider: to_name(&provider.name) }),
        action => {
            let known = [("", 0), ("ALLOW", 0), ("DENY", 1), ("AUDIT", 2)];
            values.parse_enum("spec.action", action, &known).map(|known| match known {
                0 => AuthorizationAction::Allow,
                1 => AuthorizationAction::Deny,
                _ => AuthorizationAction::Audit,
            })
        }
    };
    // When an object is decoded, unreadable values are skipped and listed in `metadata.unread`. Such a value may have
    // been a condition of a rule. Without the condition, the rule would match too many calls. So if any value of the
    // spec was skipped, we treat the policy's action as unknown.
    let is_complete = !metadata.unread.iter().any(|value| value.field.starts_with("spec"));
    let action = action.filter(|_| is_complete).unwrap_or(AuthorizationAction::Unknown);
    // The known releases of istiod skip a rule with such a key, but a newer one may enforce it.
    for (position, rule) in rules.iter().enumerate() {
        for condition in rule.when.iter().filter(|own| matches!(parse_attribute(&own.key), Attribute::Invalid(_))) {
            values.add_unread(format_args!("spec.rules[{position}].when"), &condition.key, "is not a known key");
        }
    }
    facts::AuthorizationPolicy {
        key: to_object_key(metadata),
        selector: lower_selector(selector.as_ref()),
        targets: lower_targets(target_ref.as_ref(), target_refs),
        action,
        dry_run: metadata.annotations.get("istio.io/dry-run").and_then(parse_go_bool).unwrap_or(false),
        rules: rules.iter().map(lower_rule).collect(),
    }
}

fn lower_rule(rule: &object::AuthorizationRule) -> facts::AuthorizationRule {
    let object::AuthorizationRule { from, to, when } = rule;
    let when = when.iter().map(|condition| AttributeMatch {
        attribute: parse_attribute(&condition.key),
        values: to_patterns(&condition.values),
        not_values: to_patterns(&condition.not_values),
    });
    facts::AuthorizationRule {
        from: from.iter().map(|from| lower_source(&from.source)).collect(),
        to: to.iter().map(|to| lower_operation(&to.operation)).collect(),
        when: when.collect(),
    }
}

fn lower_source(source: &object::RuleSource) -> Vec<AttributeMatch> {
    let object::RuleSource {
        principals,
        not_principals,
        request_principals,
        not_request_principals,
        namespaces,
        not_namespaces,
        service_accounts,
        not_service_accounts,
        trust_domains,
        not_trust_domains,
        ip_blocks,
        not_ip_blocks,
        remote_ip_blocks,
        not_remote_ip_blocks,
    } = source;
    collect_conditions([
        (Attribute::SourcePrincipal, principals, not_principals),
        (Attribute::RequestPrincipal, request_principals, not_request_principals),
        (Attribute::SourceNamespace, namespaces, not_namespaces),
        (Attribute::SourceServiceAccount, service_accounts, not_service_accounts),
        (Attribute::SourceTrustDomain, trust_domains, not_trust_domains),
        (Attribute::SourceIp, ip_blocks, not_ip_blocks),
        (Attribute::RemoteIp, remote_ip_blocks, not_remote_ip_blocks),
    ])
}

fn lower_operation(operation: &object::RuleOperation) -> Vec<AttributeMatch> {
    let object::RuleOperation { hosts, not_hosts, ports, not_ports, methods, not_methods, paths, not_paths } =
        operation;
    collect_conditions([
        (Attribute::Host, hosts, not_hosts),
        (Attribute::DestinationPort, ports, not_ports),
        (Attribute::Method, methods, not_methods),
        (Attribute::Path, paths, not_paths),
    ])
}

/// Returns a condition for each attribute that has `values` or `not_values`.
fn collect_conditions<'c>(
    conditions: impl IntoIterator<Item = (Attribute, &'c Vec<String>, &'c Vec<String>)>,
) -> Vec<AttributeMatch> {
    let given = conditions.into_iter().filter(|(_, values, not_values)| !values.is_empty() || !not_values.is_empty());
    let lower = |(attribute, values, not_values): (_, &Vec<String>, &Vec<String>)| AttributeMatch {
        attribute,
        values: to_patterns(values),
        not_values: to_patterns(not_values),
    };
    given.map(lower).collect()
}

/// Parses the key of a condition, as istiod does in `model.New`.
fn parse_attribute(key: &str) -> Attribute {
    let in_brackets = |prefix: &str| key.strip_prefix(prefix)?.strip_prefix('[')?.strip_suffix(']');
    match key {
        "source.ip" => Attribute::SourceIp,
        "remote.ip" => Attribute::RemoteIp,
        "source.namespace" => Attribute::SourceNamespace,
        "source.serviceAccount" => Attribute::SourceServiceAccount,
        "source.trustDomain" => Attribute::SourceTrustDomain,
        "source.principal" => Attribute::SourcePrincipal,
        "request.auth.principal" => Attribute::RequestPrincipal,
        "request.auth.audiences" => Attribute::RequestAudiences,
        "request.auth.presenter" => Attribute::RequestPresenter,
        "destination.ip" => Attribute::DestinationIp,
        "destination.port" => Attribute::DestinationPort,
        "connection.sni" => Attribute::Sni,
        _ => {
            if let Some(header) = in_brackets("request.headers") {
                Attribute::RequestHeader(to_name(&header.to_ascii_lowercase()))
            } else if let Some(claim) = in_brackets("request.auth.claims") {
                Attribute::RequestClaim(to_name(claim))
            } else if let Some(filter) = key.strip_prefix("experimental.envoy.filters.") {
                Attribute::FilterMetadata(to_name(filter))
            } else {
                Attribute::Invalid(to_name(key))
            }
        }
    }
}

pub(super) fn lower_request_authentication(policy: &object::RequestAuthentication) -> facts::RequestAuthentication {
    let object::RequestAuthentication { metadata, spec } = policy;
    let object::RequestAuthenticationSpec { selector, target_ref, target_refs, jwt_rules } = spec;
    facts::RequestAuthentication {
        key: to_object_key(metadata),
        selector: lower_selector(selector.as_ref()),
        targets: lower_targets(target_ref.as_ref(), target_refs),
        rules: jwt_rules.iter().map(lower_jwt_rule).collect(),
    }
}

fn lower_jwt_rule(rule: &object::JwtRule) -> facts::JwtRule {
    let object::JwtRule {
        issuer,
        audiences,
        jwks,
        from_headers,
        from_params,
        from_cookies,
        space_delimited_claims,
        presence,
    } = rule;
    let header = |header: &object::JwtHeader| (to_name(&header.name.to_ascii_lowercase()), to_pattern(&header.prefix));
    facts::JwtRule {
        issuer: to_pattern(issuer),
        audiences: to_patterns(audiences),
        // `jwks` is JSON text. When the RequestAuthentication was decoded, each line break in this text was replaced by
        // U+FFFD. We turn these characters into spaces, to get valid JSON again. A final `…` means that the text was
        // truncated, so the keys cannot be used.
        keys: (!jwks.is_empty() && !jwks.ends_with('…')).then(|| jwks.replace(char::REPLACEMENT_CHARACTER, " ").into()),
        from_headers: from_headers.iter().map(header).collect(),
        from_params: to_patterns(from_params),
        from_cookies: to_patterns(from_cookies),
        space_delimited_claims: to_patterns(space_delimited_claims),
        is_required: presence == "REQUIRED",
    }
}
