//! Compares a manifest with the schema of its kind.
//!
//! The API server refuses or drops a field that it does not know. So a manifest with a misspelt field does not do what
//! its author intended, and the simulation of its other fields proves nothing.

use super::near_kind::find_meant_kind;
use super::{ApiKind, Fields, Naming, SCHEMA, Shape, group_of};
use crate::yaml::{self, Content, Node};
use std::fmt::Write;

/// The largest number of findings for one object.
const MAX_FINDINGS: usize = 16;
/// Fields whose content cannot affect a call. Within them, only a field that belongs further out is a finding.
const HARMLESS: [&str; 26] = [
    "affinity",
    "dnsConfig",
    "envFrom",
    "fieldsV1",
    "imagePullSecrets",
    "managedFields",
    "nodeSelector",
    "overhead",
    "persistentVolumeClaimRetentionPolicy",
    "podFailurePolicy",
    "resizePolicy",
    "resourceClaims",
    "resources",
    "securityContext",
    "status",
    "strategy",
    "successPolicy",
    "taints",
    "tolerations",
    "topologySpreadConstraints",
    "updateStrategy",
    "valueFrom",
    "volumeClaimTemplates",
    "volumeDevices",
    "volumeMounts",
    "volumes",
];
/// The fields of a `securityContext` that decide whether the sidecar captures a container's calls.
const IDENTITY: [&str; 2] = ["runAsGroup", "runAsUser"];
/// Fields whose values never contain `{{` or `${`, unless a template was not rendered.
const NAMES: [&str; 20] = [
    "action",
    "address",
    "addresses",
    "cidr",
    "exportTo",
    "externalName",
    "host",
    "hosts",
    "ipBlocks",
    "labels",
    "matchLabels",
    "mode",
    "name",
    "namespace",
    "namespaces",
    "ports",
    "principals",
    "selector",
    "serviceAccountName",
    "subset",
];

/// A mistake in an object. All texts are clean.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Finding {
    pub(crate) line: usize,
    pub(crate) field: String,
    pub(crate) why: String,
    pub(crate) fix: String,
}

struct Checker<'n> {
    naming: Naming,
    /// The line of the field that contains the checked text, if this text is embedded in an object.
    embedded_at: Option<usize>,
    /// The path of the current node.
    path: String,
    /// The structs around the current node, without those that are harmless. Each has the length of its path.
    parents: Vec<(&'n Node, &'static Fields, usize)>,
    findings: Vec<Finding>,
}

/// Returns the mistakes in an object that can affect a call.
pub(crate) fn check_object(object: &Node) -> Vec<Finding> {
    let (api_version, kind) = (object.text_of("apiVersion"), object.text_of("kind"));
    let known = SCHEMA.find_kind(group_of(api_version), kind);
    let Some(known) = known else { return check_unknown_kind(object, api_version, kind).into_iter().collect() };
    if known.shape == Shape::ANY || kind == "ConfigMap" && !is_mesh_config(object) {
        return Vec::new();
    }
    let mut checker = Checker::new(Naming::Exact, None, String::new());
    let version = api_version.rsplit('/').next().unwrap_or_default();
    if api_version.starts_with('/') || !known.versions.split(',').any(|served| served == version) {
        checker.findings.push(wrong_api_version(object, known));
    }
    checker.check(object, known.shape, "", false);
    if checker.findings.is_empty() {
        checker.findings.extend(check_namespace(object));
        checker.findings.extend((kind == "VirtualService").then(|| check_actions(object)).flatten());
    }
    checker.findings.sort_by_key(|finding| finding.line);
    checker.findings
}

/// Returns a finding if no namespace can have the name in `metadata.namespace`. The object would then apply to nothing.
fn check_namespace(object: &Node) -> Option<Finding> {
    let node = object.get("metadata")?.get("namespace")?;
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (!node.text()?.bytes().all(is_allowed)).then(|| Finding {
        line: node.line,
        field: "metadata.namespace".to_owned(),
        why: "metadata.namespace is not a valid name".to_owned(),
        fix: "use only lower-case letters, digits and hyphens".to_owned(),
    })
}

/// Returns a finding for the first rule with two actions that Istio's webhook refuses (`validateHTTPRouteConflict`).
fn check_actions(service: &Node) -> Option<Finding> {
    service.get("spec")?.get("http")?.items().iter().enumerate().find_map(|(at, rule)| {
        let find = |key: &str| rule.get(key).filter(|value| !value.entries().is_empty() || !value.items().is_empty());
        let answer = ["redirect", "directResponse"].into_iter().find(|key| find(key).is_some())?;
        let mut others = ["route", "fault", "rewrite", "directResponse"].into_iter().filter(|key| *key != answer);
        let other = others.find(|key| find(key).is_some())?;
        Some(Finding {
            line: find(answer)?.line,
            field: format!("spec.http[{at}].{answer}"),
            why: format!("spec.http[{at}] has both {answer} and {other}, which Istio's webhook refuses"),
            fix: "remove one of them".to_owned(),
        })
    })
}

/// Returns whether a ConfigMap is meant to have the settings of Istio.
fn is_mesh_config(object: &Node) -> bool {
    let metadata = |key| object.get("metadata").map_or("", |metadata| metadata.text_of(key));
    let has_mesh = |node: &Node| node.get("mesh").is_some();
    metadata("name") == "istio"
        || (has_mesh(object) || object.entries().iter().any(|(_, node)| has_mesh(node)))
            && (metadata("name").contains("istio") || metadata("namespace").contains("istio"))
}

/// Returns a finding if an object of an unknown kind is meant to be of a known one.
fn check_unknown_kind(object: &Node, api_version: &str, kind: &str) -> Option<Finding> {
    let group = group_of(api_version);
    if kind == "Kustomization" && matches!(group, "" | "kustomize.config.k8s.io") {
        let (why, fix) = (
            "a kustomization is not a manifest",
            "pass its directory to -k, or pipe the output of `kubectl kustomize DIR` to -f -",
        );
        return Some(Finding { line: object.line, field: "kind".to_owned(), why: why.to_owned(), fix: fix.to_owned() });
    }
    let (field, fix) = match find_meant_kind(api_version, kind) {
        Some(meant) if meant.name == kind => return Some(wrong_api_version(object, meant)),
        Some(meant) => ("kind", format!("write {}", meant.name)),
        None if kind.is_ascii() && api_version.is_ascii() => return None,
        None => (if kind.is_ascii() { "apiVersion" } else { "kind" }, "use only ASCII characters".to_owned()),
    };
    let why = format!("unknown {field} {}", tracer_text::phrase(object.text_of(field)));
    Some(Finding { line: object.find_nearest([field]).line, field: field.to_owned(), why, fix })
}

fn wrong_api_version(object: &Node, ApiKind { group, name, versions, shape: _ }: &ApiKind) -> Finding {
    let why = match object.text_of("apiVersion") {
        "" => "apiVersion is missing".to_owned(),
        wrong => format!("apiVersion {} has no kind {name}", tracer_text::phrase(wrong)),
    };
    let (slash, version) = (if group.is_empty() { "" } else { "/" }, versions.split(',').next().unwrap_or_default());
    let fix = format!("write apiVersion: {group}{slash}{version}");
    Finding { line: object.find_nearest(["apiVersion"]).line, field: "apiVersion".to_owned(), why, fix }
}

impl<'n> Checker<'n> {
    fn new(naming: Naming, embedded_at: Option<usize>, path: String) -> Self {
        Self { naming, embedded_at, path, parents: Vec::new(), findings: Vec::new() }
    }

    /// Checks a node. `field` is the name of the innermost field of a struct that contains the node.
    fn check(&mut self, node: &'n Node, shape: Shape, field: &str, is_harmless: bool) {
        if shape == Shape::ANY || node.is_null() || self.findings.len() >= MAX_FINDINGS {
            return;
        }
        let length = self.path.len();
        match (&node.content, shape.item(), shape.map_value(), shape.fields()) {
            (Content::List(items), Some(shape), ..) => {
                for (index, item) in items.iter().enumerate() {
                    // Writing into a String cannot fail.
                    let _ = write!(self.path, "[{index}]");
                    self.check(item, shape, field, is_harmless);
                    self.path.truncate(length);
                }
            }
            (Content::Map(entries), _, Some(shape), _) => {
                for (key, value) in entries.iter() {
                    self.push_key(key);
                    if is_harmless && let Some(fix) = self.find_outer_place(key, None) {
                        self.add(value, format!("{} is misplaced", self.path), fix);
                    } else {
                        self.check(value, shape, field, is_harmless);
                        self.check_embedded(field, key, value);
                    }
                    self.path.truncate(length);
                }
            }
            (Content::Map(_), _, _, Some(fields)) => self.check_struct(node, fields, field, is_harmless),
            _ if is_harmless => {}
            (Content::Plain(text) | Content::Text(text), None, None, None) => {
                self.check_scalar(node, text, shape, field);
            }
            (_, item, map_value, fields) => {
                let expected = match (item, map_value.is_some() || fields.is_some()) {
                    (Some(_), _) => "a list",
                    (None, true) => "a map",
                    (None, false) => "a single value",
                };
                let why = format!("{} has the wrong type; expected {expected}", self.path);
                self.add(node, why, "check its indentation and its dashes".to_owned());
            }
        }
    }

    fn check_scalar(&mut self, node: &Node, text: &str, shape: Shape, field: &str) {
        let is_typed = matches!(shape.0, "number" | "boolean");
        if (is_typed || NAMES.contains(&field)) && (text.contains("{{") || text.contains("${")) {
            let fix = "render it first, for example with `helm template` or envsubst".to_owned();
            self.add(node, format!("{} is an unrendered template", self.path), fix);
        } else if is_typed && shape.parse_scalar(text).is_none() {
            let why = format!("{} has the wrong type; expected a {}", self.path, shape.0);
            self.add(node, why, "correct the value".to_owned());
        }
    }

    fn check_struct(&mut self, node: &'n Node, fields: &'static Fields, field: &str, is_harmless: bool) {
        let length = self.path.len();
        if !is_harmless {
            self.parents.push((node, fields, length));
        }
        for (key, value) in node.entries() {
            self.push_key(key);
            match self.naming.find_field(fields, key) {
                Some((name, shape)) => self.check(value, shape, name, is_harmless || HARMLESS.contains(&name)),
                // Such top-level keys hold anchors by convention.
                None if length == 0 && (key.starts_with("x-") || key.starts_with('.')) => {}
                None if self.findings.len() >= MAX_FINDINGS => {}
                None => {
                    let fix = if is_harmless {
                        let identity = IDENTITY.into_iter().filter(|_| field == "securityContext");
                        let spelling = find_similar(key, identity).map(|name| format!("write {name}"));
                        spelling.or_else(|| self.find_outer_place(key, None))
                    } else {
                        self.find_fix(node, fields, key, value)
                    };
                    if let Some(fix) = fix {
                        self.add(value, format!("unknown field {}", self.path), fix);
                    }
                }
            }
            self.path.truncate(length);
        }
        if !is_harmless {
            self.parents.pop();
        }
    }

    /// Returns the correction of an unknown field. Returns `None` for a setting of Istio that resembles no known one,
    /// because istiod accepts and ignores the settings of other releases.
    fn find_fix(&self, parent: &Node, fields: &Fields, key: &str, value: &Node) -> Option<String> {
        let has_field = |shape: Shape| shape.item().unwrap_or(shape).fields().is_some_and(|own| own.contains_key(key));
        let siblings = || parent.entries().iter().filter_map(|(name, node)| Some((name, node, *fields.get(&**name)?)));
        let previous = siblings().filter(|(_, node, _)| node.line < value.line).max_by_key(|(_, node, _)| node.line);
        let inner = previous
            .filter(|(_, node, shape)| has_field(*shape) || shape.map_value().is_some() && node.is_null())
            .map(|(name, ..)| format!("indent it under {name}"));
        let spelling = || find_similar(key, fields.keys().copied()).map(|name| format!("write {name}"));
        let nested =
            || fields.iter().find(|(_, shape)| has_field(**shape)).map(|(name, _)| format!("move it into {name}"));
        let fix = inner.or_else(|| self.find_outer_place(key, Some(parent))).or_else(spelling).or_else(nested);
        fix.or_else(|| (self.naming == Naming::Exact).then(|| "check its spelling and its indentation".to_owned()))
    }

    /// Returns the correction of a field that one of the enclosing structs lacks.
    fn find_outer_place(&self, key: &str, own_parent: Option<&Node>) -> Option<String> {
        if own_parent.is_none() && HARMLESS.contains(&key) {
            return None;
        }
        let lacks = |node: &Node, fields: &Fields| fields.contains_key(key) && node.get(key).is_none();
        let (_, _, length) = self.parents.iter().rev().find(|(node, fields, _)| lacks(node, fields))?;
        Some(match &self.path[..*length] {
            "" => "move it to the top level".to_owned(),
            parent => format!("move it out to {parent}"),
        })
    }

    /// Checks the settings of Istio that an annotation or a ConfigMap contains as text.
    fn check_embedded(&mut self, field: &str, key: &str, node: &Node) {
        let shape = match (field, key) {
            ("data", "mesh") => Shape::MESH_CONFIG,
            ("annotations", "proxy.istio.io/config") => Shape::PROXY_CONFIG,
            _ => return,
        };
        match yaml::parse_embedded(node.text().unwrap_or_default()) {
            Ok(settings) => {
                let mut checker = Checker::new(Naming::Protobuf, Some(node.line), self.path.clone());
                checker.check(&settings, shape, "", false);
                self.findings.extend(checker.findings);
            }
            Err(error) => {
                let why = format!("{} is not YAML: {}", self.path, error.why);
                self.add(node, why, format!("correct line {} of its text", error.line));
            }
        }
    }

    fn push_key(&mut self, key: &str) {
        if !self.path.is_empty() {
            self.path.push('.');
        }
        self.path.push_str(&tracer_text::phrase(key));
    }

    fn add(&mut self, node: &Node, why: String, fix: String) {
        if self.findings.len() < MAX_FINDINGS {
            let line = self.embedded_at.unwrap_or(node.line);
            self.findings.push(Finding { line, field: self.path.clone(), why, fix });
        }
    }
}

/// Returns the name that `wrong` most probably stands for.
fn find_similar<'k>(wrong: &str, names: impl Iterator<Item = &'k str>) -> Option<&'k str> {
    names.filter(|name| is_similar(wrong, name)).min_by_key(|name| count_edits(wrong, name))
}

pub(crate) fn is_similar(wrong: &str, name: &str) -> bool {
    let letters = |text: &str| text.chars().filter(|c| !matches!(c, '_' | '-')).count();
    wrong.len() <= 2 * name.len()
        && letters(wrong).abs_diff(letters(name)) <= 2
        && count_edits(wrong, name) <= if name.len() > 5 { 2 } else { 1 }
}

/// Counts the edits between two names. Case, underscores and hyphens do not count.
pub(super) fn count_edits(one: &str, other: &str) -> usize {
    let fold = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    strsim::osa_distance(&fold(one), &fold(other))
}
