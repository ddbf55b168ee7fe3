//! The permissions that the daemon needs.
//!
//! The rules for read access are generated from the kinds that the daemon watches (`ObjectKind`). So three things
//! always agree: the daemon's requests, the RBAC manifest, and the rule that an error message asks the user to add.

use super::collection::ApiCollection;
use std::collections::BTreeMap;
use std::fmt::{self, Write};
use tracer_objects::IstioInstallation;
use tracer_objects::object::ObjectKind;

/// One rule of a role.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RbacRule {
    group: &'static str,
    resources: Vec<&'static str>,
    names: Vec<String>,
    verbs: Vec<&'static str>,
}

/// The parameters from which an RBAC manifest such as `manifests/base/rbac.yaml` is generated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rbac {
    /// Namespace of the ServiceAccount.
    pub namespace: String,
    pub istio: IstioInstallation,
    /// Whether the daemon may write Kubernetes Events.
    pub events: bool,
}

/// The verbs for a watched collection. The daemon needs `list` to read facts on demand. It also needs `list` if the API
/// server cannot send the initial objects as part of a watch (a streaming list).
const WATCH_VERBS: [&str; 2] = ["list", "watch"];
const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
const NAME: &str = "mesh-tracer";

impl RbacRule {
    pub(super) fn for_collection(collection: &ApiCollection) -> Self {
        Self::for_kind(collection.kind, collection.single.iter().map(|(_, name)| name.clone()).collect())
    }

    /// Returns the rule for the objects with these names. Without names, it covers all objects of the kind that are read.
    fn for_kind(kind: ObjectKind, mut names: Vec<String>) -> Self {
        names.extend(kind.only_name().map(str::to_owned));
        Self { group: kind.group(), resources: vec![kind.plural()], names, verbs: WATCH_VERBS.to_vec() }
    }

    /// Returns the rule that `--events` needs.
    pub(crate) fn for_events() -> Self {
        Self { group: "events.k8s.io", resources: vec!["events"], names: Vec::new(), verbs: vec!["create", "patch"] }
    }
}

impl Rbac {
    /// Returns all roles as YAML.
    pub fn manifest(&self) -> String {
        "# The permissions that `mesh-tracer run --kube` needs.\n".to_owned()
            + &self.cluster_manifest()
            + &self.istio_manifest()
    }

    /// Returns the ServiceAccount and its ClusterRole as YAML. They need no namespace of Istio.
    ///
    /// ConfigMaps often contain confidential settings, so the ClusterRole covers only those named `istio` and
    /// `cilium-config`. This is enough for the revision `default` in any namespace.
    pub fn cluster_manifest(&self) -> String {
        let Self { namespace, istio: _, events } = self;
        let mut groups: BTreeMap<&str, RbacRule> = BTreeMap::new();
        for kind in
            ObjectKind::ALL.into_iter().filter(|kind| *kind != ObjectKind::ConfigMap && kind.only_name().is_none())
        {
            let rule = groups.entry(kind.group()).and_modify(|rule| rule.resources.push(kind.plural()));
            rule.or_insert_with(|| RbacRule::for_kind(kind, Vec::new()));
        }
        let mut rules: Vec<RbacRule> = groups.into_values().collect();
        rules.push(RbacRule::for_kind(ObjectKind::ConfigMap, vec!["istio".to_owned()]));
        let named = ObjectKind::ALL.into_iter().filter(|kind| kind.only_name().is_some());
        rules.extend(named.map(|kind| RbacRule::for_kind(kind, Vec::new())));
        rules.extend(events.then(RbacRule::for_events));
        let mut text = String::new();
        push_object(&mut text, "v1", "ServiceAccount", Some(namespace), "");
        push_object(&mut text, API_VERSION, "ClusterRole", None, &format_rules(&rules));
        push_object(&mut text, API_VERSION, "ClusterRoleBinding", None, &format_binding("ClusterRole", namespace));
        text
    }

    /// Returns the Role in Istio's namespace and its binding as YAML.
    ///
    /// The Role covers all ConfigMaps there, because the names of later revisions and of a shared mesh configuration
    /// are unknown. If revisions are named, their objects also get rules by name, which is all that version 0.1.0 had.
    pub fn istio_manifest(&self) -> String {
        let Self { namespace, istio, events: _ } = self;
        let mut rules = vec![RbacRule::for_kind(ObjectKind::ConfigMap, Vec::new())];
        if !istio.revisions.is_empty() && istio.revisions != ["default"] {
            for (kind, prefix) in [(ObjectKind::ConfigMap, "istio"), (ObjectKind::Deployment, "istiod")] {
                let names = istio.revisions.iter().map(|revision| match &**revision {
                    "default" => prefix.to_owned(),
                    revision => format!("{prefix}-{revision}"),
                });
                rules.push(RbacRule::for_kind(kind, names.collect()));
            }
        }
        let mut text = String::new();
        push_object(&mut text, API_VERSION, "Role", Some(&istio.namespace), &format_rules(&rules));
        push_object(&mut text, API_VERSION, "RoleBinding", Some(&istio.namespace), &format_binding("Role", namespace));
        text
    }
}

/// Returns a name as a YAML string. Without quotes, a namespace such as `123` or `no` would be a number or a boolean.
fn quote_name(name: &str) -> String {
    let is_word = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    let is_keyword = ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "inf", "nan"].contains(&name);
    if is_word && !is_keyword { name.to_owned() } else { serde_json::Value::from(name).to_string() }
}

/// Adds an object as a YAML document. `body` is everything after the metadata.
fn push_object(text: &mut String, api_version: &str, kind: &str, namespace: Option<&str>, body: &str) {
    let _infallible = writeln!(text, "---\napiVersion: {api_version}\nkind: {kind}\nmetadata:\n  name: {NAME}");
    if let Some(namespace) = namespace {
        let _infallible = writeln!(text, "  namespace: {}", quote_name(namespace));
    }
    text.push_str(body);
}

fn format_rules(rules: &[RbacRule]) -> String {
    rules.iter().fold("rules:\n".to_owned(), |text, rule| format!("{text}- {rule}\n"))
}

fn format_binding(role: &str, namespace: &str) -> String {
    let namespace = quote_name(namespace);
    format!(
        "roleRef:\n  apiGroup: rbac.authorization.k8s.io\n  kind: {role}\n  name: {NAME}\nsubjects:\n- kind: ServiceAccount\n  \
         name: {NAME}\n  namespace: {namespace}\n"
    )
}

impl fmt::Display for RbacRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, resources, names, verbs } = self;
        write!(f, "{{apiGroups: [{group:?}], resources: [{}]", resources.join(", "))?;
        if !names.is_empty() {
            let names: Vec<_> = names.iter().map(|name| quote_name(name)).collect();
            write!(f, ", resourceNames: [{}]", names.join(", "))?;
        }
        write!(f, ", verbs: [{}]}}", verbs.join(", "))
    }
}
