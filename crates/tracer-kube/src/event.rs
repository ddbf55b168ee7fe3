//! Writes Kubernetes Events about rejected calls.
//!
//! Events are the only objects that mesh-tracer writes to an API server. It writes them only with `--events`.

use super::watch::{ApiError, ApiErrorKind, ApiTarget, ConnectError, RbacRule, create_client};
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Pod, Service};
use k8s_openapi::api::events::v1::{Event, EventSeries};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::Client;
use kube::api::{Api, ListParams, ObjectMeta, Patch, PatchParams, PostParams};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::fmt::Write;
use std::time::Duration;

/// The time limit for writing one Event. A failed write is not repeated: if more calls are rejected, the next write
/// brings the Event's count up to date.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The API server's limit for `reportingInstance` (`validateEvent` in pkg/apis/core/validation/events.go).
const MAX_INSTANCE_BYTES: usize = 128;
/// The API server's limit for the name of an object, which must be a DNS subdomain.
const MAX_NAME_BYTES: usize = 253;

/// The reporting controller. `kubectl describe` shows it in the column `From`.
const CONTROLLER: &str = "mesh-tracer";
/// The value of the field `action`: what happened to the object.
const ACTION: &str = "Reject";
/// The annotation with the part of an Event's count that is from before `WarningEvent::first`.
const EARLIER_COUNT: &str = "mesh-tracer/earlier-count";

/// Writes the Events of one daemon.
pub struct EventWriter {
    target: ApiTarget,
    client: Option<Client>,
    /// The name of the node. It is written into the field `reportingInstance` of each Event.
    node: String,
}

/// An Event of type `Warning` about an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WarningEvent {
    pub kind: RegardingKind,
    pub namespace: String,
    pub name: String,
    /// The key that identifies repetitions of one warning, which Kubernetes calls a series. All warnings with the same
    /// key update one Event, whose count rises.
    pub series: String,
    pub reason: String,
    pub note: String,
    pub first: Timestamp,
    pub last: Timestamp,
    /// The number of rejections since `first`. It starts again after a restart or a pause, while the Event's goes on.
    pub count: u64,
}

/// The kind of the object that an Event is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegardingKind {
    Pod,
    Service,
}

#[derive(Debug, thiserror::Error)]
pub enum EventError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The object no longer exists, or its namespace is being deleted. In both cases, no Event is needed.
    #[error("the object or its namespace is gone: {0}")]
    Gone(String),
    #[error("{why}; add this rule to the role: {rule}")]
    Forbidden { why: String, rule: String },
    #[error("{0}")]
    Refused(String),
}

impl EventWriter {
    pub fn new(target: ApiTarget, node: String) -> Self {
        Self { target, client: None, node }
    }

    /// Creates the Event, or updates the existing Event of the same series. Does not retry.
    pub fn write<'a>(&'a mut self, warning: &'a WarningEvent) -> BoxFuture<'a, Result<(), EventError>> {
        Box::pin(async move {
            let client = match &self.client {
                Some(client) => client.clone(),
                None => self.client.insert(create_client(&self.target).await?).clone(),
            };
            let timeout = |_| EventError::Refused(format!("the API server did not answer within {TIMEOUT:?}"));
            let written = tokio::time::timeout(TIMEOUT, self.create_or_update(&client, warning)).await;
            let written = written.map_err(timeout).flatten();
            if matches!(written, Err(EventError::Refused(_))) {
                // The credentials may have changed or the connection may be broken, so the next Event gets a new client.
                self.client = None;
            }
            written
        })
    }

    async fn create_or_update(&self, client: &Client, warning: &WarningEvent) -> Result<(), EventError> {
        let events: Api<Event> = Api::namespaced(client.clone(), &warning.namespace);
        let regarding = find_object(client, warning).await?;
        let name = self.event_name(warning, regarding.uid.as_deref());
        let count = warning.count.try_into().unwrap_or(i32::MAX);
        let series = EventSeries { count, last_observed_time: to_micro_time(warning.last) };
        let params = PatchParams::default();
        // An empty patch returns the Event, so the role needs no right to read Events.
        match events.patch(&name, &params, &Patch::Merge(json!({}))).await {
            // The Event does not exist yet, or the server has deleted it because of its age.
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Ok(stored) => {
                let earlier = count_earlier(&stored, warning.first);
                let series = EventSeries { count: count.saturating_add(earlier), ..series };
                let metadata = json!({ "annotations": { EARLIER_COUNT: earlier.to_string() } });
                let update = Patch::Merge(json!({ "metadata": metadata, "series": series }));
                return events.patch(&name, &params, &update).await.map(drop).map_err(event_error);
            }
            Err(error) => return Err(event_error(error)),
        }
        let event = Event {
            metadata: ObjectMeta {
                name: Some(name),
                namespace: Some(warning.namespace.clone()),
                ..ObjectMeta::default()
            },
            event_time: Some(to_micro_time(warning.first)),
            series: Some(series),
            reporting_controller: Some(CONTROLLER.to_owned()),
            reporting_instance: Some(truncate(&self.node, MAX_INSTANCE_BYTES).to_owned()),
            action: Some(ACTION.to_owned()),
            reason: Some(warning.reason.clone()),
            regarding: Some(regarding),
            note: Some(warning.note.clone()),
            type_: Some("Warning".to_owned()),
            ..Event::default()
        };
        let created = events.create(&PostParams::default(), &event).await;
        created.map(drop).map_err(event_error)
    }

    /// Returns a name that is the same for all warnings of a series, so that an update finds the Event.
    ///
    /// The name depends on the object's uid. So a new pod gets its own Event, even if it has the name of a deleted pod.
    fn event_name(&self, WarningEvent { name, series, .. }: &WarningEvent, uid: Option<&str>) -> String {
        const DIGEST_BYTES: usize = 8;
        let mut digest = Sha256::new();
        for part in [&*self.node, uid.unwrap_or_default(), series] {
            digest = digest.chain_update(part).chain_update([0]);
        }
        let prefix = truncate(name, MAX_NAME_BYTES - 1 - 2 * DIGEST_BYTES).trim_end_matches(['.', '-']);
        digest.finalize().iter().take(DIGEST_BYTES).fold(format!("{prefix}."), |mut text, byte| {
            // Writing into a String cannot fail.
            let _ = write!(text, "{byte:02x}");
            text
        })
    }
}

/// Returns how many of an Event's rejections were before `first`.
fn count_earlier(event: &Event, first: Timestamp) -> i32 {
    let ended = event.series.as_ref().filter(|series| series.last_observed_time.0.as_second() < first.as_second());
    let noted = || event.metadata.annotations.as_ref()?.get(EARLIER_COUNT)?.parse().ok();
    ended.map(|series| series.count).or_else(noted).unwrap_or(0).max(0)
}

/// Returns a reference to the Pod or Service that a warning is about. The reference contains the uid, because
/// `kubectl describe` finds Events by uid.
async fn find_object(client: &Client, warning: &WarningEvent) -> Result<ObjectReference, EventError> {
    let WarningEvent { kind, namespace, name, .. } = warning;
    let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
    let (kind, uids) = match kind {
        RegardingKind::Pod => ("Pod", list_uids(Api::<Pod>::namespaced(client.clone(), namespace), &by_name).await),
        RegardingKind::Service => {
            ("Service", list_uids(Api::<Service>::namespaced(client.clone(), namespace), &by_name).await)
        }
    };
    let uid = uids
        .map_err(event_error)?
        .into_iter()
        .next()
        .ok_or_else(|| EventError::Gone(format!("{kind} {namespace}/{name}")))?;
    Ok(ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some(kind.to_owned()),
        namespace: Some(namespace.clone()),
        name: Some(name.clone()),
        uid: Some(uid),
        ..ObjectReference::default()
    })
}

async fn list_uids<K>(api: Api<K>, params: &ListParams) -> Result<Vec<String>, kube::Error>
where
    K: Clone + std::fmt::Debug + serde::de::DeserializeOwned,
{
    Ok(api.list_metadata(params).await?.items.into_iter().filter_map(|object| object.metadata.uid).collect())
}

fn to_micro_time(time: Timestamp) -> MicroTime {
    // Both versions of jiff have the same range.
    MicroTime(k8s_openapi::jiff::Timestamp::from_microsecond(time.as_microsecond()).unwrap_or_default())
}

fn event_error(error: kube::Error) -> EventError {
    let ApiError { kind, why } = ApiError::from(error);
    match kind {
        // A namespace that is being deleted accepts no new object. The server answers 403, but the cause is not a
        // missing permission.
        ApiErrorKind::Forbidden if why.contains("being terminated") => EventError::Gone(why),
        ApiErrorKind::Forbidden => EventError::Forbidden { why, rule: RbacRule::for_events().to_string() },
        _ => EventError::Refused(why),
    }
}

fn truncate(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}
