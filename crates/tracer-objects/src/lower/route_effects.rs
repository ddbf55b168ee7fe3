//! Lowers the rewrites, redirects, header changes and CORS policies of both APIs' routes.

use super::values::{to_optional_name, to_pattern};
use crate::object::{self, MaybeKept, RouteFilter, UrlFilter};
use tracer_istio::mesh::facts::{CorsRule, PathChange, RedirectPort, RouteEffects, StringMatch, UrlChange};
use tracer_istio::net::Name;

pub(super) fn lower_istio_effects(route: &object::VirtualServiceHttpRoute) -> RouteEffects {
    let mut effects = RouteEffects {
        redirect: route.redirect.as_deref().map(lower_redirect).filter(|change| *change != UrlChange::default()),
        cors: route.cors_policy.as_deref().map(lower_cors_policy),
        ..RouteEffects::default()
    };
    match &route.rewrite {
        Some(MaybeKept::Kept(rewrite)) => effects.rewrite = Some(lower_rewrite(rewrite)),
        dropped => effects.is_opaque = dropped.is_some(),
    }
    for headers in route.headers.iter().chain(route.route.iter().flat_map(|destination| &destination.headers)) {
        match headers {
            MaybeKept::Kept(headers) => {
                let object::HeaderOperations { set, add, remove } = &headers.request;
                effects.headers.extend(set.keys().chain(add.keys()).chain(remove).map(|name| to_header_name(name)));
            }
            MaybeKept::Dropped(_) => effects.is_opaque = true,
        }
    }
    effects
}

fn lower_rewrite(object::HttpRewrite { authority, uri, uri_regex_rewrite }: &object::HttpRewrite) -> UrlChange {
    let by_regex = uri_regex_rewrite.as_ref().map(|regex| PathChange::Regex {
        pattern: to_pattern(&regex.r#match),
        substitution: to_pattern(&regex.rewrite),
    });
    let path = by_regex.or_else(|| to_url_part(uri).map(PathChange::Prefix));
    UrlChange { host: to_url_part(authority), path, ..UrlChange::default() }
}

fn lower_redirect(redirect: &object::HttpRedirect) -> UrlChange {
    let object::HttpRedirect { redirect_code: _, scheme, authority, port, derive_port, uri, prefix_rewrite } = redirect;
    UrlChange {
        scheme: to_optional_name(scheme),
        host: to_url_part(authority),
        port: lower_port(*port, derive_port == "FROM_REQUEST_PORT"),
        path: to_url_part(prefix_rewrite).map(PathChange::Prefix).or_else(|| to_url_part(uri).map(PathChange::Whole)),
    }
}

fn lower_port(number: Option<i64>, is_of_listener: bool) -> Option<RedirectPort> {
    let number = number.and_then(|number| u16::try_from(number).ok()).filter(|number| *number != 0);
    number.map(RedirectPort::Number).or(is_of_listener.then_some(RedirectPort::OfListener))
}

/// Lowers `corsPolicy`. The older `allowOrigin` counts only without `allowOrigins` (`TranslateCORSPolicy`).
fn lower_cors_policy(policy: &object::CorsPolicy) -> CorsRule {
    let origins = match &policy.allow_origins[..] {
        [] => policy.allow_origin.iter().map(|origin| StringMatch::Exact(to_pattern(origin))).collect(),
        conditions => conditions.iter().filter_map(parse_string_match).collect(),
    };
    CorsRule { origins, forwards_others: policy.unmatched_preflights != "IGNORE" }
}

/// Adds the effect of a filter of the Gateway API.
pub(super) fn add_filter(effects: &mut RouteEffects, filter: &RouteFilter) {
    match (&*filter.r#type, filter) {
        ("URLRewrite", RouteFilter { url_rewrite: Some(rewrite), .. }) => {
            // `createRewriteFilter` drops the slash at the end of a prefix.
            let path = lower_path(rewrite, |prefix| {
                to_url_part(prefix.strip_suffix('/').unwrap_or(prefix))
                    .map(PathChange::Prefix)
                    .or(Some(PathChange::StripPrefix))
            });
            effects.rewrite = Some(UrlChange { host: to_url_part(&rewrite.hostname), path, ..UrlChange::default() });
        }
        ("RequestHeaderModifier", RouteFilter { request_header_modifier: Some(headers), .. }) => {
            let written = headers.set.iter().chain(&headers.add).map(|header| &header.name);
            effects.headers.extend(written.chain(&headers.remove).map(|name| to_header_name(name)));
        }
        ("URLRewrite" | "RequestHeaderModifier", _) => effects.is_opaque = true,
        ("RequestRedirect", RouteFilter { request_redirect: Some(redirect), .. }) => {
            // Older tapes have only the status.
            let has_target = **redirect != UrlFilter { status_code: redirect.status_code, ..UrlFilter::default() };
            effects.redirect = has_target.then(|| UrlChange {
                scheme: to_optional_name(&redirect.scheme),
                host: to_url_part(&redirect.hostname),
                port: lower_port(redirect.port, redirect.scheme.is_empty()),
                path: lower_path(redirect, |prefix| to_url_part(prefix).map(PathChange::Prefix)),
            });
        }
        ("CORS", RouteFilter { cors: Some(cors), .. }) => {
            let origins = cors.allow_origins.iter().map(|origin| lower_origin(origin)).collect();
            effects.cors = Some(CorsRule { origins, forwards_others: false });
        }
        _ => {}
    }
}

fn lower_path(UrlFilter { path, .. }: &UrlFilter, lower_prefix: fn(&str) -> Option<PathChange>) -> Option<PathChange> {
    match &*path.r#type {
        "ReplaceFullPath" => to_url_part(&path.replace_full_path).map(PathChange::Whole),
        "ReplacePrefixMatch" => lower_prefix(&path.replace_prefix_match),
        _ => None,
    }
}

/// Lowers an origin, in which `*` stands for any text. `*` alone needs a scheme and a host (`createCorsFilter`).
fn lower_origin(origin: &str) -> StringMatch {
    match origin {
        "*" => StringMatch::Regex("[^/]+://[^/]+".into()),
        // The API allows no other character that has a meaning in an expression.
        _ if origin.contains('*') => {
            StringMatch::Regex(to_pattern(&origin.replace('.', "[.]").replace('+', "[+]").replace('*', ".*")))
        }
        _ => StringMatch::Exact(to_pattern(origin)),
    }
}

pub(super) fn parse_string_match(string_match: &object::StringMatch) -> Option<StringMatch> {
    let object::StringMatch { exact, prefix, regex } = string_match;
    let exact = exact.as_deref().map(|text| StringMatch::Exact(to_pattern(text)));
    let prefix = || prefix.as_deref().map(|text| StringMatch::Prefix(to_pattern(text)));
    let regex = || regex.as_deref().map(|text| StringMatch::Regex(to_pattern(text)));
    exact.or_else(prefix).or_else(regex)
}

fn to_url_part(text: &str) -> Option<Name> {
    (!text.is_empty()).then(|| to_pattern(text))
}

fn to_header_name(name: &str) -> Name {
    to_pattern(&name.to_ascii_lowercase())
}
