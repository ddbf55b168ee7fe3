//! Checks whether the API server admits the manifests and the daemon's pod, and whether the daemon has its rights.
//!
//! Dry runs answer most of this, because they pass through all admission plugins. They cannot show what depends on the
//! creator of a pod, such as OpenShift's SCCs, so access reviews and the DaemonSet's Events complete them.

use super::finding::Finding;
use super::finding::FindingState::{Degraded, Met, Skipped, Unknown, Unmet};
use crate::command::install::Platform;
use crate::command::install::objects::{make_objects, remove_field};
use crate::command::install::plan::InstallPlan;
use crate::command::install::survey::{ClusterSurvey, OPENSHIFT_GROUP, items};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tracer_kube::inspect::{ClusterInspector, InspectError, Permission};
use tracer_text::message;

/// The messages of the admission plugins `ResourceQuota` and `PodSecurity`.
const NO_QUOTA: &str = "insufficient quota to match these scopes";
const POD_SECURITY: &str = "violates PodSecurity";
const QUOTA_FIX: &str = "add a ResourceQuota for the priority class, with `install --priority-class-quota`, the chart's \
                         priorityClassQuota=true or overlays/gke";
const SCC_FIX: &str = "use `install --platform=openshift`, the chart's platform=openshift or overlays/openshift";
const MAX_PARALLEL_REVIEWS: usize = 8;

/// Checks the manifests that `install` would print.
pub(super) async fn check_planned(
    cluster: &ClusterInspector,
    survey: &ClusterSurvey,
    plan: &InstallPlan,
) -> Vec<Finding> {
    let objects = make_objects(plan);
    let mut findings = check_objects(cluster, plan, &objects).await;
    // A dry run needs a namespace that exists.
    let namespace = if survey.namespace_labels(&plan.namespace).is_some() { &plan.namespace } else { "default" };
    if let Some(daemon_set) = objects.iter().find(|object| object["kind"] == "DaemonSet") {
        findings.push(check_planned_pod(cluster, plan, daemon_set, namespace).await);
    }
    if !plan.priority_class.is_empty() {
        findings.push(check_priority_class(cluster, plan, namespace).await);
    }
    if survey.api_groups.contains(OPENSHIFT_GROUP) {
        findings.push(match cluster.can_user(use_scc(&plan.namespace)).await {
            _ if plan.platform != Platform::Openshift => {
                Unmet.of("scc", format!("the daemon gets none; fix: {SCC_FIX}"))
            }
            Ok(true) => Met.of("scc", "you may grant the SCC privileged to the daemon"),
            Ok(false) => {
                Unmet.of("scc", "you may not grant the SCC privileged; fix: install as a cluster administrator")
            }
            Err(error) => Unknown.of("scc", format!("cannot review your rights: {error}")),
        });
    }
    let notes = plan.notes.iter().filter(|note| note.is_guess && note.topic != "platform");
    findings.extend(notes.map(|note| Unknown.of(note.topic, &note.text)));
    findings
}

async fn check_objects(cluster: &ClusterInspector, plan: &InstallPlan, objects: &[Value]) -> Vec<Finding> {
    let new_namespace = format!("namespaces \"{}\" not found", plan.namespace);
    let (mut findings, mut unchecked) = (Vec::new(), 0);
    for object in objects {
        let kind = object["kind"].as_str().unwrap_or_default();
        let name = format!("{kind} {}", object["metadata"]["name"].as_str().unwrap_or_default());
        match cluster.dry_run(object).await {
            Ok(()) => {}
            // The authorizer has allowed the request. Admission then missed an object that the manifests create.
            Err(InspectError::NotFound(why))
                if (plan.owns_namespace && why.contains(&new_namespace)) || why.contains("roles.rbac.") =>
            {
                unchecked += 1;
            }
            Err(InspectError::Unauthorized(why)) => {
                findings.push(Unmet.of("rights", format!("you may not create {name}: {why}")));
            }
            Err(InspectError::Refused(why) | InspectError::NotFound(why)) => {
                findings.push(Unmet.of("manifests", format!("{name} is refused: {why}")));
            }
            Err(InspectError::Failed(why)) => {
                findings.push(Unknown.of("manifests", format!("cannot try {name}: {why}")));
            }
        }
    }
    if findings.is_empty() {
        let (all, admitted) = (objects.len(), objects.len() - unchecked);
        findings
            .push(Met.of("manifests", format!("you may create all {all} objects, and a dry run admits {admitted}")));
        if unchecked > 0 {
            findings.push(Skipped.of("manifests", format!("{unchecked} cannot be tried before the others exist")));
        }
    }
    findings
}

/// Tries the daemon's pod without its priority class and its ServiceAccount, which depend on other manifests.
async fn check_planned_pod(
    cluster: &ClusterInspector,
    plan: &InstallPlan,
    daemon_set: &Value,
    namespace: &str,
) -> Finding {
    let mut pod = pod_of(daemon_set, namespace);
    for field in ["priorityClassName", "serviceAccountName"] {
        remove_field(&mut pod["spec"], field);
    }
    let own = &plan.namespace;
    match cluster.dry_run(&pod).await {
        Ok(()) if namespace == own => Met.of("pod", format!("a dry run admits it in namespace {own}")),
        Ok(()) => Met.of("pod", format!("a dry run admits it in namespace {namespace}; {own} does not exist yet")),
        Err(InspectError::Refused(why)) if namespace == own && plan.owns_namespace && why.contains(POD_SECURITY) => {
            let fix = "`mesh-tracer install` sets the label; for Helm, set it yourself";
            let label = "pod-security.kubernetes.io/enforce=privileged";
            Degraded.of("pod", format!("Pod Security refuses it, because namespace {own} lacks {label}; fix: {fix}"))
        }
        Err(InspectError::Refused(why)) if namespace == own => Unmet.of("pod", describe_refusal(&why, own)),
        Err(InspectError::Refused(mut why)) => {
            if why.contains(POD_SECURITY) {
                // Pod Security hides the policies that run after it. It admits a DaemonSet, which many of them judge
                // too.
                let mut daemon_set = daemon_set.clone();
                daemon_set["metadata"]["namespace"] = json!(namespace);
                let Err(InspectError::Refused(refusal)) = cluster.dry_run(&daemon_set).await else {
                    let reason = "the label of the new namespace lifts Pod Security, which hides other policies in";
                    return Skipped
                        .of("pod", format!("not checked until {own} exists: {reason} namespace {namespace}"));
                };
                why = refusal;
            }
            Degraded.of("pod", format!("it is refused in namespace {namespace}: {why}; fix: exempt namespace {own}"))
        }
        Err(error) => Unknown.of("pod", format!("cannot try it in namespace {namespace}: {error}")),
    }
}

/// Tries the priority class with a pod that needs no privileges, because the quota is checked after all other policies.
async fn check_priority_class(cluster: &ClusterInspector, plan: &InstallPlan, namespace: &str) -> Finding {
    const NAME: &str = "priority class";
    let class = &plan.priority_class;
    let resources = json!({ "cpu": "50m", "memory": "128Mi" });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "generateName": "mesh-tracer-", "namespace": namespace },
        "spec": {
            "priorityClassName": class,
            "securityContext": { "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } },
            "containers": [{
                "name": "mesh-tracer", "image": plan.image, "resources": { "requests": resources, "limits": resources },
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
            }],
        },
    });
    match cluster.dry_run(&pod).await {
        Ok(()) if plan.has_quota || namespace == plan.namespace => Met.of(NAME, format!("a dry run admits {class}")),
        Ok(()) => {
            match cluster.list::<Value>(&format!("/api/v1/namespaces/{namespace}/resourcequotas"), "", "").await {
                Ok(quotas) if quotas.iter().all(|quota| quota["spec"]["scopeSelector"].is_null()) => {
                    Met.of(NAME, format!("a dry run admits {class} without a quota"))
                }
                _ => Unknown.of(
                    NAME,
                    format!("{class} is admitted in {namespace}, perhaps by a quota there; fix: {QUOTA_FIX}"),
                ),
            }
        }
        Err(InspectError::Refused(why)) if why.contains(NO_QUOTA) && plan.has_quota => {
            let source = "`mesh-tracer install` prints one, as do the chart's platform=gke and overlays/gke";
            Met.of(NAME, format!("{class} needs a ResourceQuota here; {source}"))
        }
        Err(InspectError::Refused(why)) if why.contains(NO_QUOTA) => Unmet.of(NAME, format!("{why}; fix: {QUOTA_FIX}")),
        Err(InspectError::Refused(why)) if why.contains("no PriorityClass") => {
            Unmet.of(NAME, format!("{why}; fix: choose another with --priority-class"))
        }
        Err(error) => Unknown.of(NAME, format!("cannot try {class} in namespace {namespace}: {error}")),
    }
}

/// Checks an installed DaemonSet. `lacks_pods` is whether it still has to create a pod.
pub(super) async fn check_installed(
    cluster: &ClusterInspector,
    survey: &ClusterSurvey,
    plan: &InstallPlan,
    daemon_set: &Value,
    lacks_pods: bool,
) -> Vec<Finding> {
    let namespace = &plan.namespace;
    let pod = pod_of(daemon_set, namespace);
    let account = pod["spec"]["serviceAccountName"].as_str().unwrap_or("default");
    let mut findings = vec![match cluster.dry_run(&pod).await {
        Ok(()) => Met.of("pod", "a dry run admits a new pod of the DaemonSet"),
        Err(InspectError::Refused(why)) => {
            if lacks_pods { Unmet } else { Degraded }.of("pod", describe_refusal(&why, namespace))
        }
        // Each node has its pod, so a person without the right to create pods loses nothing.
        Err(InspectError::Unauthorized(_)) if !lacks_pods => Skipped.of("pod", "not tried: you may not create pods"),
        Err(error) => Unknown.of("pod", format!("cannot try a new pod: {error}")),
    }];
    if lacks_pods {
        if survey.api_groups.contains(OPENSHIFT_GROUP) {
            findings.push(match cluster.can_account(namespace, account, use_scc(namespace)).await {
                Ok(true) => Met.of("scc", "the daemon may use the SCC privileged"),
                Ok(false) => Unmet.of("scc", format!("the daemon may not use the SCC privileged; fix: {SCC_FIX}")),
                Err(error) => Unknown.of("scc", format!("cannot review the daemon's rights: {error}")),
            });
        }
        findings.extend(find_failed_creation(cluster, namespace, daemon_set).await);
    }
    findings.push(check_daemon_rights(cluster, survey, plan, account).await);
    findings
}

/// Returns the last error of the DaemonSet's controller. Its nodes are reported anyway, so unreadable Events are
/// ignored.
async fn find_failed_creation(cluster: &ClusterInspector, namespace: &str, daemon_set: &Value) -> Option<Finding> {
    let fields = format!("reason=FailedCreate,involvedObject.uid={}", daemon_set["metadata"]["uid"].as_str()?);
    let events = cluster.list::<Value>(&format!("/api/v1/namespaces/{namespace}/events"), "", &fields).await.ok()?;
    let last = events.iter().max_by_key(|event| event["lastTimestamp"].as_str())?;
    let time = last["lastTimestamp"].as_str().map_or_default(|time| format!(" at {time}"));
    Some(Unmet.of("daemonset", format!("its last error{time}: {}", message(last["message"].as_str()?))))
}

async fn check_daemon_rights(
    cluster: &ClusterInspector,
    survey: &ClusterSurvey,
    plan: &InstallPlan,
    account: &str,
) -> Finding {
    const NAME: &str = "daemon's rights";
    let objects = make_objects(plan);
    let roles = objects.iter().filter(|object| object["kind"] == "ClusterRole");
    let mut needed = Vec::new();
    for rule in roles.flat_map(|role| items(&role["rules"])).filter(|rule| rule["resourceNames"].is_null()) {
        let group = rule["apiGroups"][0].as_str().unwrap_or_default();
        for resource in items(&rule["resources"]).filter_map(Value::as_str) {
            let verbs = items(&rule["verbs"]).filter_map(Value::as_str);
            needed.extend(verbs.map(|verb| Permission { verb, group, resource, ..Permission::default() }));
        }
    }
    let planes = survey.control_planes.iter().flatten();
    let config_maps: Vec<(&str, String)> = planes
        .filter(|plane| plan.istio_namespaces.contains(&plane.namespace))
        .map(|plane| match &*plane.revision {
            "default" => (&*plane.namespace, "istio".to_owned()),
            revision => (&*plane.namespace, format!("istio-{revision}")),
        })
        .collect();
    for (namespace, name) in &config_maps {
        needed.extend(["list", "watch"].map(|verb| Permission {
            verb,
            group: "",
            resource: "configmaps",
            namespace,
            name,
        }));
    }
    let review = async |permission| Ok((permission, cluster.can_account(&plan.namespace, account, permission).await?));
    let reviews: Result<Vec<_>, InspectError> =
        stream::iter(needed).map(review).buffered(MAX_PARALLEL_REVIEWS).try_collect().await;
    let reviews = match reviews {
        Ok(reviews) => reviews,
        Err(error) => return Skipped.of(NAME, format!("not reviewed, but each daemon reports a missing one: {error}")),
    };
    let describe = |(Permission { resource, namespace, name, .. }, _): &(Permission<'_>, bool)| match *name {
        "" => (*resource).to_owned(),
        name => format!("the ConfigMap {namespace}/{name}"),
    };
    let missing: BTreeSet<String> = reviews.iter().filter(|(_, is_allowed)| !is_allowed).map(describe).collect();
    if missing.is_empty() {
        return Met.of(NAME, "it may watch every kind that it needs");
    }
    let fix =
        "apply the output of `mesh-tracer install`, or upgrade the chart with Istio's namespace in istio.namespace";
    Degraded.of(NAME, format!("it may not watch {}; fix: {fix}", missing.into_iter().collect::<Vec<_>>().join(", ")))
}

/// Returns a pod as the DaemonSet's controller would create it.
fn pod_of(daemon_set: &Value, namespace: &str) -> Value {
    let template = &daemon_set["spec"]["template"];
    let (labels, annotations) = (&template["metadata"]["labels"], &template["metadata"]["annotations"]);
    json!({
        "apiVersion": "v1", "kind": "Pod", "spec": template["spec"],
        "metadata": { "generateName": "mesh-tracer-", "namespace": namespace, "labels": labels, "annotations": annotations },
    })
}

fn use_scc(namespace: &str) -> Permission<'_> {
    Permission {
        verb: "use",
        group: OPENSHIFT_GROUP,
        resource: "securitycontextconstraints",
        namespace,
        name: "privileged",
    }
}

/// Describes why the daemon's pod is refused in its own namespace, and the fix if it is known.
fn describe_refusal(why: &str, namespace: &str) -> String {
    let fix = if why.contains(NO_QUOTA) {
        format!("; fix: {QUOTA_FIX}")
    } else if why.contains(POD_SECURITY) {
        format!(
            "; fix: give namespace {namespace} the label pod-security.kubernetes.io/enforce=privileged, or use another"
        )
    } else if why.contains("security context constraint") {
        format!("; fix: {SCC_FIX}")
    } else {
        String::new()
    };
    format!("a new pod is refused: {why}{fix}")
}
