//! Finds the known kind for which a misspelt `kind` or `apiVersion` stands.

use super::check::{count_edits, is_similar};
use super::{ApiKind, SCHEMA, Shape, group_of};
use std::sync::LazyLock;

/// The group and the name of the kinds that are read, but have no schema.
const FURTHER_KINDS: [(&str, &str); 21] = [
    ("", "Secret"),
    ("admissionregistration.k8s.io", "MutatingWebhookConfiguration"),
    ("apps.kruise.io", "CloneSet"),
    ("apps.openshift.io", "DeploymentConfig"),
    ("argoproj.io", "Rollout"),
    ("cilium.io", "CiliumClusterwideNetworkPolicy"),
    ("cilium.io", "CiliumNetworkPolicy"),
    ("crd.projectcalico.org", "FelixConfiguration"),
    ("crd.projectcalico.org", "GlobalNetworkPolicy"),
    ("crd.projectcalico.org", "NetworkPolicy"),
    ("crd.projectcalico.org", "Tier"),
    ("monitoring.coreos.com", "PodMonitor"),
    ("monitoring.coreos.com", "ServiceMonitor"),
    ("networking.k8s.io", "Ingress"),
    ("policy.networking.k8s.io", "AdminNetworkPolicy"),
    ("policy.networking.k8s.io", "BaselineAdminNetworkPolicy"),
    ("policy.networking.k8s.io", "ClusterNetworkPolicy"),
    ("projectcalico.org", "FelixConfiguration"),
    ("projectcalico.org", "GlobalNetworkPolicy"),
    ("projectcalico.org", "NetworkPolicy"),
    ("projectcalico.org", "Tier"),
];

/// The kinds that are read. Their versions are unknown here.
static READ_KINDS: LazyLock<Vec<ApiKind>> = LazyLock::new(|| {
    FURTHER_KINDS
        .into_iter()
        .map(|(group, name)| ApiKind { group, name, versions: "VERSION", shape: Shape::ANY })
        .collect()
});

/// Returns whether an object with this head is unread because of a mistake, and not because it is another project's.
pub(crate) fn is_misspelt_kind(api_version: &str, kind: &str) -> bool {
    !api_version.is_ascii() || !kind.is_ascii() || find_meant_kind(api_version, kind).is_some()
}

/// Returns `None` for a known kind, and for one of another project.
pub(super) fn find_meant_kind(api_version: &str, kind: &str) -> Option<&'static ApiKind> {
    let all = || SCHEMA.kinds.iter().chain(&*READ_KINDS);
    // The Gateway API had a BackendLBPolicy, which is two edits away from BackendTLSPolicy.
    if kind == "BackendLBPolicy" || all().any(|known| known.name == kind && known.group == group_of(api_version)) {
        return None;
    }
    let (api_version, kind) = (fold(api_version), fold(kind));
    let kind = kind.strip_suffix("ies").map_or(kind.clone(), |stem| format!("{stem}y"));
    let group = match api_version.split_once('/') {
        Some((group, _)) => group,
        None if api_version.contains('.') => &api_version,
        None => "",
    };
    // Other projects have kinds with the same names, such as Knative's Service and Azure's ServiceMonitor.
    let is_reserved = !group.contains('.') || group.ends_with("istio.io") || group.ends_with(".k8s.io");
    let is_meant = |known: &&ApiKind| {
        let has_schema = known.shape != Shape::ANY;
        let is_near = || is_similar(group, known.group) && (has_schema || count_edits(group, known.group) <= 1);
        if known.name.eq_ignore_ascii_case(&kind) {
            return is_reserved && has_schema || is_near();
        }
        let are_of_istio = group.ends_with("istio.io") && known.group.ends_with("istio.io");
        // An experimental kind of Kubernetes has an X before its name, and one in its group.
        !group.ends_with(".x-k8s.io") && (are_of_istio || is_near()) && is_similar(&kind, known.name)
    };
    all().filter(is_meant).min_by_key(|known| (count_edits(&kind, known.name), count_edits(group, known.group)))
}

/// Returns a text in lower case and without spaces, with ASCII in place of full-width characters.
fn fold(text: &str) -> String {
    let narrow = |letter: char| match letter {
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(letter) - 0xfee0).unwrap_or(letter),
        _ => letter,
    };
    text.chars().take(256).filter(|letter| !letter.is_whitespace()).map(narrow).collect::<String>().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn knows_each_kind_that_is_read() {
        for kind in crate::ObjectKind::IN_FILES {
            let mut all = SCHEMA.kinds.iter().chain(&*READ_KINDS);
            assert!(all.any(|known| (known.group, known.name) == (kind.group(), kind.api_name())), "{kind:?}");
        }
    }
}
