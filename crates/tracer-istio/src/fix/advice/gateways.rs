//! Advice for a call that passes a gateway.

use super::{CaseTexts, ambient, denials, policies, routes};
use crate::fix::context::FixContext;
use crate::fix::gateway::{GatewayEdit, find_edit};
use crate::fix::phrases::name_some;
use crate::mesh::facts::Kind;
use crate::verdict::{Cause, Class, Reason, reason_text};
use crate::walk::outcome::GatewayPassage;

/// Describes a case from the last gateway's point of view (see `find_last_leg`). `cause` is that of the verdict.
pub(super) fn describe_at_gateway(
    context: &FixContext<'_>,
    cause: Option<Cause>,
    knows_request: bool,
) -> Option<CaseTexts> {
    let (outcome, passage) = (context.outcome, context.outcome.gateways.last()?);
    let general = reason_text(outcome.reason, cause);
    let route = || Some(format!("The gateway {} forwards the call by {}", passage.pod, passage.decided_by.as_ref()?));
    if outcome.reason.class() != Class::Rejected {
        let explanation = Some(format!("{}, and the backend accepts it.", route()?));
        return Some(CaseTexts { explanation, remedy: Some("Nothing.".to_owned()), ..CaseTexts::default() });
    }
    if outcome.ends_at_gateway() && (outcome.reason, cause) != (Reason::NoHealthyUpstream, None) {
        let explanation = describe_field(passage).map(|field| format!("{} {field}.", general.explanation));
        let remedy = find_edit(context).map(|edit| describe_edit(&edit)).or_else(|| describe_denial(passage));
        return Some(CaseTexts { explanation, remedy, ..CaseTexts::default() });
    }
    let texts = match (outcome.reason, cause) {
        (Reason::NoHealthyUpstream, None) => routes::describe_missing_endpoints(context),
        (Reason::GrpcOverHttp1, _) => routes::describe_grpc_port(context),
        (Reason::AuthorizationDenied, _) | (Reason::AmbientPolicyDenied, None) => {
            denials::describe_denial(context, knows_request)
        }
        (_, Some(Cause::DestinationRuleDisable | Cause::DestinationRule)) => {
            policies::describe_destination_rule(context)
        }
        _ => cause.and_then(|cause| ambient::describe(context, outcome.reason, cause)),
    };
    let mut texts = texts.unwrap_or_default();
    let behind = texts.explanation.as_deref().unwrap_or(general.explanation);
    texts.explanation = Some(format!("{}, and is the client from there on. {behind}", route()?));
    Some(texts)
}

/// Returns the field that ends the call, and what is wrong with it.
fn describe_field(GatewayPassage { decided_by, detail, .. }: &GatewayPassage) -> Option<String> {
    match (decided_by, detail) {
        (Some(field), Some(detail)) => Some(format!("See {field}: {detail}")),
        (Some(field), None) => Some(format!("See {field}")),
        (None, detail) => Some(format!("Here, {}", detail.as_ref()?)),
    }
}

fn describe_edit(GatewayEdit { instruction, published, is_narrow, .. }: &GatewayEdit) -> String {
    let no_patch = if *is_narrow { "" } else { " There is no patch, because that is more than this call needs." };
    format!("{instruction}, if the gateway should then serve {}.{no_patch}", name_some(published))
}

fn describe_denial(passage: &GatewayPassage) -> Option<String> {
    let policy = passage.decided_by.as_ref().filter(|field| field.kind == Kind::AuthorizationPolicy)?;
    Some(if policy.path.ends_with(']') {
        "If the call is intended, narrow that rule, or send what it asks for.".to_owned()
    } else {
        format!(
            "Send a token if the gateway's policies ask for one. Otherwise, if the call is intended, allow only its host \
             and path in a policy for the gateway in the namespace {}; clients outside the mesh have no principal and no \
             namespace.",
            passage.pod.namespace
        )
    })
}
