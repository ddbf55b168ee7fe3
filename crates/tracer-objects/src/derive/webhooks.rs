//! Decides which revision of Istio injects a new pod, if any does (`docs/classification.md#injection`).

use std::collections::{BTreeMap, HashSet};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{
    DEFAULT_REVISION, InjectionPolicy, InjectionWebhook, InjectorSettings, Kind, Labels, ObjectKey, UnreadObject,
    WebhookSelectors,
};
use tracer_istio::mesh::index::{Index, Revision};
use tracer_istio::net::Name;
use tracer_istio::walk::outcome::Caveat;

pub(super) const INJECTION: &str = "istio-injection";
pub(super) const REVISION: &str = "istio.io/rev";
pub(super) const INJECT: &str = "sidecar.istio.io/inject";

/// The reasons why the injector may make another pod than the derived one.
pub(super) type InjectionDoubts = Vec<(GapKind, String)>;

/// The injectors of all revisions, and the webhooks that lead to them.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Webhooks {
    /// Never empty. The main revision comes first.
    pub(super) injectors: Vec<RevisionInjector>,
    /// The revision of each known tag and revision.
    names: BTreeMap<Name, Name>,
    configurations: Vec<InjectionWebhook>,
    doubts: InjectionDoubts,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct RevisionInjector {
    pub(super) revision: Name,
    /// `None` if the facts lack it, so that `settings` are the defaults.
    pub(super) config_map: Option<ObjectKey>,
    pub(super) settings: InjectorSettings,
    /// Whether its sidecars are native, if the facts show it.
    pub(super) is_native: Option<bool>,
    pub(super) merges_metrics: bool,
    pub(super) doubts: InjectionDoubts,
}

/// The labels of a namespace, and the start of a sentence about them.
pub(super) struct NamespaceLabels {
    pub(super) labels: Labels,
    pub(super) subject: String,
    /// Whether the labels only stand for those that the mesh's webhooks select.
    pub(super) is_assumed: bool,
}

/// The revision or tag that injects a pod, or an error if none does. Both have the reason.
pub(super) type InjectionChoice = Result<(Name, String), String>;

impl Webhooks {
    pub(super) fn new(index: &Index) -> Self {
        let revisions = [index.main_revision()].into_iter().chain(index.revisions().iter().skip(1));
        let names = index.revisions().iter().map(|own| (&own.istiod.revision, &own.istiod.revision));
        Self {
            injectors: revisions.map(|revision| RevisionInjector::new(index, revision)).collect(),
            names: names
                .chain(index.revision_tags())
                .map(|(name, revision)| (name.clone(), revision.clone()))
                .collect(),
            configurations: index.injection_webhooks().into_iter().cloned().collect(),
            doubts: index.unread_objects(Kind::RevisionTag).flat_map(to_doubts).collect(),
        }
    }

    /// Returns the injector of a revision. Falls back to that of the main revision.
    pub(super) fn injector(&self, revision: &str) -> &RevisionInjector {
        self.injectors.iter().find(|own| own.revision == revision).unwrap_or(&self.injectors[0])
    }

    pub(super) fn is_known(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    /// Returns the revision whose webhook selects the pod. `proven` has the unknown tags that have injected running pods.
    pub(super) fn choose_revision(
        &self,
        pod: &Labels,
        namespace: &NamespaceLabels,
        proven: &HashSet<Name>,
        doubts: &mut InjectionDoubts,
    ) -> InjectionChoice {
        let requested = self.find_request(pod, &namespace.labels, &namespace.subject);
        let resolve = |name: Name| self.names.get(&name).cloned().unwrap_or(name);
        if namespace.is_assumed {
            return requested.map(|(name, why)| (resolve(name), why));
        }
        doubts.extend(self.doubts.iter().cloned());
        if let Some(webhook) = self.find_selecting(pod, &namespace.labels, doubts) {
            let why = requested.map_or_else(|_| format!("the webhook {} selects it", webhook.name), |(_, why)| why);
            return Ok((webhook.revision.clone(), why));
        }
        let (name, why) = requested?;
        match self
            .configurations
            .iter()
            .find(|own| !own.selectors.is_empty() && *own.tag.as_ref().unwrap_or(&own.revision) == name)
        {
            Some(webhook) => return Err(format!("{why}, but the webhook {} does not select it", webhook.name)),
            None if self.names.is_empty() || self.is_known(&name) => {}
            // Facts with the webhook of a revision have those of the tags too.
            None if self.configurations.iter().any(|own| own.tag.is_none()) => {
                return Err(format!("{why}, but the mesh has no revision or tag {name}"));
            }
            None if proven.contains(&name) => {}
            None => doubts.push((
                GapKind::MeshConfig,
                format!("a new pod may get no sidecar: {why}, but the facts have no revision or tag {name}"),
            )),
        }
        Ok((resolve(name), why))
    }

    fn find_selecting(
        &self,
        pod: &Labels,
        namespace: &Labels,
        doubts: &mut InjectionDoubts,
    ) -> Option<&InjectionWebhook> {
        let selects = |own: &&WebhookSelectors| own.namespace.selects(namespace) && own.pod.selects(pod);
        let mut selecting =
            self.configurations.iter().filter_map(|own| Some((own, own.selectors.iter().find(selects)?)));
        let (first, selectors) = selecting.next()?;
        if selectors.has_conditions {
            let says = format!("the webhook {} sets matchConditions, which is not simulated", first.name);
            doubts.push((GapKind::UnsimulatedField, says));
        }
        if let Some((second, _)) = selecting.find(|(other, _)| other.revision != first.revision) {
            let says = format!(
                "the webhooks {} and {} both inject a new pod, which is not simulated",
                first.name, second.name
            );
            doubts.push((GapKind::Unsimulated, says));
        }
        Some(first)
    }

    /// Returns the revision or tag that the labels ask for, by the selectors of the chart's `mutatingwebhook.yaml`.
    pub(super) fn find_request(&self, pod: &Labels, namespace: &Labels, subject: &str) -> InjectionChoice {
        let default = |why| Ok((DEFAULT_REVISION.into(), why));
        let selects_all = || {
            let revision = self.names.get(DEFAULT_REVISION).map_or(DEFAULT_REVISION, Name::as_str);
            self.injector(revision).settings.selects_all_namespaces
        };
        match (namespace.get(INJECTION), namespace.get(REVISION), pod.get(REVISION), pod.get(INJECT)) {
            (Some(value), ..) if value == "enabled" => default(format!("{subject} {INJECTION}=enabled")),
            (Some(value), ..) => Err(format!("{subject} {INJECTION}={value}")),
            (_, Some(revision), ..) => Ok((revision.clone(), format!("{subject} {REVISION}={revision}"))),
            (_, _, Some(revision), _) => Ok((revision.clone(), format!("it has the label {REVISION}={revision}"))),
            (.., Some(value)) if value == "true" => default(format!("it has the label {INJECT}=true")),
            (.., None) if selects_all() => default("the injector has enableNamespacesByDefault".to_owned()),
            _ => Err(format!("{subject} no label for injection")),
        }
    }
}

impl RevisionInjector {
    fn new(index: &Index, revision: &Revision) -> Self {
        let config_map = index.injector_config_map(revision);
        let doubts = config_map.map(|own| match &own.unreadable {
            Some(why) => {
                vec![(GapKind::MeshConfig, format!("the injector's ConfigMap {} cannot be read: {why}", own.key))]
            }
            None => index.left_out_of(Kind::MeshConfig, &own.key).into_iter().flat_map(to_doubts).collect(),
        });
        Self {
            revision: revision.istiod.revision.clone(),
            config_map: config_map.map(|own| own.key.clone()),
            settings: config_map.and_then(|own| own.injector.as_deref().cloned()).unwrap_or_default(),
            is_native: revision.istiod.injects_native_sidecars(index.oldest_kubelet()),
            merges_metrics: revision.mesh.merges_metrics,
            doubts: doubts.unwrap_or_default(),
        }
    }

    /// Returns why istiod leaves a selected pod alone (`injectRequired`). `insists` means `sidecar.istio.io/inject=true`.
    pub(super) fn find_refusal(&self, pod: &Labels, insists: bool) -> Option<String> {
        let InjectorSettings { policy, never, always, .. } = &self.settings;
        let setting = match policy {
            InjectionPolicy::Invalid => "a policy other than enabled or disabled",
            _ if insists => return None,
            _ if never.iter().any(|selector| selector.selects(pod)) => "a neverInjectSelector for its labels",
            InjectionPolicy::Disabled if !always.iter().any(|selector| selector.selects(pod)) => "policy: disabled",
            InjectionPolicy::Disabled | InjectionPolicy::Enabled => return None,
        };
        Some(format!("ConfigMap {} has {setting}", self.config_map.as_ref()?))
    }

    /// Returns the templates for a pod with this value of `inject.istio.io/templates` (`selectTemplates`).
    pub(super) fn select_templates(&self, annotation: Option<&str>) -> Vec<Name> {
        let InjectorSettings { default_templates, aliases, .. } = &self.settings;
        let names = match annotation {
            None if !default_templates.is_empty() => default_templates.clone(),
            _ => annotation.unwrap_or("sidecar").split(',').map(|name| tracer_text::object_name(name.trim())).collect(),
        };
        let mut seen = HashSet::new();
        let names = names.into_iter().filter(|name| seen.insert(name.clone()));
        names.flat_map(|name| aliases.get(&name).cloned().unwrap_or_else(|| vec![name])).collect()
    }
}

fn to_doubts(UnreadObject { object, values, unsimulated, .. }: &UnreadObject) -> InjectionDoubts {
    let values = values.iter().map(|value| Caveat::Unread { object: object.clone(), value: value.clone() });
    let fields = unsimulated.iter().map(|field| Caveat::Field { object: object.clone(), field: field.clone() });
    values.chain(fields).map(|caveat| (caveat.kind(), caveat.to_string())).collect()
}
