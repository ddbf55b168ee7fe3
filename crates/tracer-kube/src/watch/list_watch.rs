//! Lists one collection of objects, such as all Services. Then watches the collection for changes, starting at the
//! resource version of the list.
//!
//! There are two kinds of lists. A *streaming list* is a watch in which the server first sends all existing objects. An
//! *ordinary list* arrives either in one response, or in pages.
//!
//! After an error, a watch continues from the last version that it received. The collection is listed again only if its
//! list was interrupted, if the server no longer has the changes since that version, or if the watch keeps failing.

use super::collection::ApiCollection;
use super::connection::{ApiError, ApiErrorKind};
use super::response::{ApiResponse, ObjectStream};
use super::timing::{ApiTiming, add_jitter};
use futures_util::{Stream, StreamExt};
use kube::Client;
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::core::Request;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::collections::VecDeque;
use std::pin::Pin;
use tracer_istio::net::Ktime;
use tracer_objects::object::{ClusterEvent, Object, ObjectKind, ObjectRef, ProtobufMessage};
use tracer_system::clock;
use tracing::debug;

/// Objects in one page of a list, as in client-go.
const PAGE_OBJECTS: u32 = 500;
/// Maximum size of a page. If a page is larger, it is requested again with fewer objects.
const MAX_PAGE_BYTES: usize = 16 << 20;
/// The annotation on the bookmark that marks the end of a streaming list.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";
/// While lists fail, one in this many attempts is an ordinary list. The others are streaming lists, which cost less
/// memory on a server that recovers from an outage.
const ORDINARY_LIST_PERIOD: u32 = 3;

/// The objects and changes of one collection.
pub(super) struct ListWatch {
    kind: ObjectKind,
    requests: CollectionRequests,
    streaming: bool,
    /// Whether the next list must be an ordinary list. The flag is set when the server ends a streaming list with an
    /// error event. The error may be temporary, so the flag is cleared as soon as a list is complete.
    retries_without_streaming: bool,
    /// The form of an ordinary list: one response in protobuf (`true`), or pages in JSON (`false`). Pages are
    /// expensive, because the API server goes through all remaining objects for each page. For example, 20,000 Services
    /// cost the server 0.3 s in one response, but 1.4 s in 40 pages.
    protobuf: bool,
    /// Whether the next list is requested in pages, because an attempt to read a list in one response failed.
    retries_with_pages: bool,
    /// The number of failed attempts to read a list in one response. After the second failure, all later lists are
    /// requested in pages.
    failed_responses: u32,
    page_objects: u32,
    /// The number of lists that `note_failure` has counted since the last complete list.
    failed_lists: u32,
    /// The time since which the server has answered each attempt to continue the watch with an error.
    watch_failing_since: Option<Ktime>,
    /// Whether a list had to replace the last watch, because its resource version was too old (410) or because it kept
    /// failing. The flag is cleared as soon as a later watch works.
    was_watch_lost: bool,
    state: ListWatchState,
}

/// The requests for one collection.
struct CollectionRequests {
    client: Client,
    path: String,
    field_selector: Option<String>,
    label_selector: Option<String>,
    timing: ApiTiming,
}

/// An event of a [`ListWatch`].
pub(super) enum ListWatchEvent {
    ListStarted,
    Listed(ReceivedObject),
    ListComplete,
    Changed(ReceivedObject),
    Deleted(ClusterEvent),
    /// The watch works, although nothing has changed: the server sent a bookmark, or ended the watch normally after it
    /// had been open for a while.
    Alive,
}

enum ListWatchState {
    Start,
    /// A streaming list is open.
    Streaming(EventStream),
    /// A list with a single response is being read.
    Reading(ObjectStream),
    /// A list with pages is being read.
    Paging {
        page: VecDeque<RawObject>,
        next: NextPage,
    },
    /// The objects are known up to this version, and no watch is open.
    Listed {
        version: String,
    },
    Watching {
        version: String,
        opened: Ktime,
        events: EventStream,
    },
}

/// The next step after the current page of a list.
enum NextPage {
    /// The `continue` token for the request of the next page. The first page needs no token.
    Token(Option<String>),
    /// The last page has been received. The string is the resource version of the list.
    End(String),
}

type EventStream = Pin<Box<dyn Stream<Item = kube::Result<WatchEvent<RawObject>>> + Send>>;

#[derive(Deserialize)]
struct ListPage<'t> {
    metadata: ListMetadata,
    #[serde(borrow, default)]
    items: Option<Vec<&'t RawValue>>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct ListMetadata {
    resource_version: String,
    r#continue: String,
}

/// An object of a list or a watch.
pub(super) enum ReceivedObject {
    Valid(Box<Object>),
    Malformed { object: ObjectRef, why: String },
}

/// An object in JSON, as the server sent it. Its name is known even if the rest cannot be decoded.
#[derive(Clone)]
struct RawObject {
    metadata: RawObjectMetadata,
    text: Box<RawValue>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct RawObjectHead {
    metadata: RawObjectMetadata,
}

#[derive(Clone, Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct RawObjectMetadata {
    name: String,
    namespace: String,
    creation_timestamp: Option<String>,
    resource_version: String,
}

impl ListWatch {
    pub(super) fn new(
        client: Client,
        collection: &ApiCollection,
        version: &str,
        timing: ApiTiming,
        streaming: bool,
    ) -> Self {
        let (path, field_selector) = (collection.path(version), collection.field_selector());
        let requests =
            CollectionRequests { client, path, field_selector, label_selector: collection.label_selector(), timing };
        let protobuf = collection.kind.has_protobuf() && !collection.is_huge();
        Self {
            kind: collection.kind,
            requests,
            streaming,
            retries_without_streaming: false,
            protobuf,
            retries_with_pages: false,
            failed_responses: 0,
            page_objects: PAGE_OBJECTS,
            failed_lists: 0,
            watch_failing_since: None,
            was_watch_lost: false,
            state: ListWatchState::Start,
        }
    }

    /// Returns whether a list had to replace the last watch, and no watch has worked since.
    pub(super) fn was_watch_lost(&self) -> bool {
        self.was_watch_lost
    }

    /// Returns the next event. After an error, the caller must wait before it calls this method again.
    pub(super) async fn next(&mut self) -> Result<ListWatchEvent, ApiError> {
        loop {
            let was_streaming = matches!(self.state, ListWatchState::Streaming(_));
            let step = self.advance().await;
            if let Some(event) = step.inspect_err(|error| self.note_failure(error.kind, was_streaming))? {
                self.watch_failing_since = None;
                if matches!(event, ListWatchEvent::ListComplete) {
                    self.retries_without_streaming = false;
                    self.failed_lists = 0;
                }
                return Ok(event);
            }
        }
    }

    /// Decides whether the attempt after the caller's delay uses another kind of request.
    ///
    /// client-go's reflector changes at the first such error. We wait longer, because a daemon runs on every node, and
    /// all of them would list at once after a short outage.
    fn note_failure(&mut self, kind: ApiErrorKind, was_streaming: bool) {
        let can_list_help = match kind {
            ApiErrorKind::Server | ApiErrorKind::Unsupported => true,
            // The server accepted the streaming list, so a proxy may hold it back or cut it.
            ApiErrorKind::Unreachable => was_streaming,
            _ => false,
        };
        if !can_list_help {
            // Any failure ends the turn of the ordinary list. Otherwise, an overloaded server would get only those.
            self.failed_lists += u32::from(self.is_ordinary_list_due());
            self.watch_failing_since = None;
        } else if matches!(self.state, ListWatchState::Listed { .. }) {
            let now = clock::ktime();
            if now.since(*self.watch_failing_since.get_or_insert(now)) >= self.requests.timing.watch_duration {
                self.was_watch_lost = true;
                self.state = ListWatchState::Start;
            }
        } else {
            self.failed_lists += 1;
        }
    }

    fn is_ordinary_list_due(&self) -> bool {
        (self.failed_lists + 1).is_multiple_of(ORDINARY_LIST_PERIOD)
    }

    fn is_next_list_streaming(&self) -> bool {
        self.streaming && !self.retries_without_streaming && !self.is_ordinary_list_due()
    }

    /// Takes one step of the state machine. Returns `None` if the step produces no event.
    ///
    /// `self.state` is reset to `Start` before each step. So if the step does not set another state, the next step
    /// begins a new list.
    async fn advance(&mut self) -> Result<Option<ListWatchEvent>, ApiError> {
        match std::mem::replace(&mut self.state, ListWatchState::Start) {
            ListWatchState::Start if self.is_next_list_streaming() => self.open_streaming_list().await,
            ListWatchState::Start if self.protobuf && !self.retries_with_pages => self.open_list().await,
            ListWatchState::Start => {
                // The list starts only when the server answers. Until then, a failing watch is reported as failing.
                self.read_page(VecDeque::new(), NextPage::Token(None)).await?;
                Ok(Some(ListWatchEvent::ListStarted))
            }
            ListWatchState::Streaming(events) => self.read_streaming_list(events).await,
            ListWatchState::Reading(objects) => self.read_list(objects).await,
            ListWatchState::Paging { page, next } => self.read_page(page, next).await,
            ListWatchState::Listed { version } => self.open_watch(version).await.map(|()| None),
            ListWatchState::Watching { version, opened, events } => self.read_watch(version, opened, events).await,
        }
    }

    async fn open_streaming_list(&mut self) -> Result<Option<ListWatchEvent>, ApiError> {
        // An empty version requests the current state. With "0", a server that lags behind could send an older state.
        match self.requests.open_events("", true).await {
            Ok(events) => {
                self.state = ListWatchState::Streaming(events);
                Ok(Some(ListWatchEvent::ListStarted))
            }
            Err(ApiError { kind: ApiErrorKind::Unsupported, why }) => {
                debug!("{} cannot be listed as a stream: {why}", self.requests.path);
                self.streaming = false;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn read_streaming_list(&mut self, mut events: EventStream) -> Result<Option<ListWatchEvent>, ApiError> {
        let idle_timeout = self.requests.timing.idle_timeout;
        let timeout =
            || ApiError::new(ApiErrorKind::Unreachable, format!("no data for {idle_timeout:?} during a list"));
        let event = tokio::time::timeout(idle_timeout, events.next()).await.map_err(|_| timeout())?;
        let ended = || ApiError::new(ApiErrorKind::Server, "the stream ended before the list was complete");
        let event = match event.ok_or_else(ended)?? {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                ListWatchEvent::Listed(object.decode(self.kind))
            }
            WatchEvent::Deleted(object) => ListWatchEvent::Deleted(object.into_deletion(self.kind)),
            WatchEvent::Bookmark(bookmark) => {
                let version = bookmark.metadata.resource_version;
                if !bookmark.metadata.annotations.contains_key(INITIAL_EVENTS_END) {
                    self.state = ListWatchState::Streaming(events);
                    return Ok(None);
                }
                self.state = ListWatchState::Watching { version, opened: clock::ktime(), events };
                return Ok(Some(ListWatchEvent::ListComplete));
            }
            WatchEvent::Error(status) => {
                let error = ApiError::from_status(&status);
                if !matches!(error.kind, ApiErrorKind::Server | ApiErrorKind::Unsupported) {
                    return Err(error);
                }
                // For example, a server with an old etcd refuses every streaming list with the status 500. Like
                // client-go, we fall back to an ordinary list.
                debug!("{} cannot be listed as a stream: {}", self.requests.path, error.why);
                self.retries_without_streaming = true;
                return Ok(None);
            }
        };
        self.state = ListWatchState::Streaming(events);
        Ok(Some(event))
    }

    async fn open_list(&mut self) -> Result<Option<ListWatchEvent>, ApiError> {
        let response = self.requests.get_list(&ListParams::default(), true).await?;
        if !response.is_protobuf() {
            self.protobuf = false;
            return Ok(None);
        }
        self.state = ListWatchState::Reading(ObjectStream::new(response));
        Ok(Some(ListWatchEvent::ListStarted))
    }

    async fn read_list(&mut self, mut objects: ObjectStream) -> Result<Option<ListWatchEvent>, ApiError> {
        // The API server ends a response after a minute, which may be too short for the whole list. So after a failure,
        // the next list is requested in pages. The time limit then applies to each page separately.
        let kind = self.kind;
        let object = objects.next(|bytes| ReceivedObject::from_protobuf(kind, bytes)).await.inspect_err(|_| {
            self.retries_with_pages = true;
            self.failed_responses += 1;
        })?;
        if let Some(object) = object {
            self.state = ListWatchState::Reading(objects);
            return Ok(Some(ListWatchEvent::Listed(object)));
        }
        self.state = ListWatchState::Listed { version: objects.version().unwrap_or_default().to_owned() };
        Ok(Some(ListWatchEvent::ListComplete))
    }

    /// Returns the next object of the page, or requests the next page.
    async fn read_page(
        &mut self,
        mut page: VecDeque<RawObject>,
        next: NextPage,
    ) -> Result<Option<ListWatchEvent>, ApiError> {
        if let Some(object) = page.pop_front() {
            self.state = ListWatchState::Paging { page, next };
            return Ok(Some(ListWatchEvent::Listed(object.decode(self.kind))));
        }
        let token = match next {
            NextPage::Token(token) => token,
            NextPage::End(version) => {
                self.retries_with_pages = self.failed_responses > 1;
                self.state = ListWatchState::Listed { version };
                return Ok(Some(ListWatchEvent::ListComplete));
            }
        };
        let Some(content) = self.requests.get_page(token.clone(), self.page_objects).await? else {
            self.page_objects = (self.page_objects / 4).max(1);
            self.state = ListWatchState::Paging { page, next: NextPage::Token(token) };
            return Ok(None);
        };
        let ListPage { metadata, items } = serde_json::from_slice(&content).map_err(kube::Error::SerdeError)?;
        let page = items.into_iter().flatten().map(|item| RawObject::new(item.to_owned())).collect();
        let ListMetadata { resource_version, r#continue: token } = metadata;
        let next = if token.is_empty() { NextPage::End(resource_version) } else { NextPage::Token(Some(token)) };
        self.state = ListWatchState::Paging { page, next };
        Ok(None)
    }

    async fn open_watch(&mut self, version: String) -> Result<(), ApiError> {
        match self.requests.open_events(&version, false).await {
            Ok(events) => {
                self.state = ListWatchState::Watching { version, opened: clock::ktime(), events };
                Ok(())
            }
            Err(error) if error.kind == ApiErrorKind::Gone => self.begin_again(error),
            Err(error) => {
                self.state = ListWatchState::Listed { version };
                Err(error)
            }
        }
    }

    /// Handles a watch that the server refused because its resource version is too old (410). The next step begins a
    /// new list, because `advance` has already set `self.state` to `Start`.
    ///
    /// If the previous watch was lost too, returns `error`, so that the caller waits before the next
    /// list. A server can be so slow that the version of every list is already too old when the list is complete.
    /// Without a delay, we would request list after list from such a server.
    fn begin_again(&mut self, error: ApiError) -> Result<(), ApiError> {
        if std::mem::replace(&mut self.was_watch_lost, true) { Err(error) } else { Ok(()) }
    }

    async fn read_watch(
        &mut self,
        version: String,
        opened: Ktime,
        mut events: EventStream,
    ) -> Result<Option<ListWatchEvent>, ApiError> {
        // If no object changes, the server may send nothing until the watch ends. That takes up to twice
        // `watch_duration`, because `open_events` requests a random duration within this limit.
        let max_silence = 2 * self.requests.timing.watch_duration + self.requests.timing.idle_timeout;
        let event = match tokio::time::timeout(max_silence, events.next()).await {
            Ok(Some(Ok(event))) => event,
            // The server ended the watch, or the connection was closed. With HTTP/2, a closed connection appears as the
            // error `ReadEvents`. Both cases are normal if the watch was open for longer than `min_backoff`. The next
            // step opens a new watch.
            Ok(None | Some(Err(kube::Error::ReadEvents(_))))
                if clock::ktime().since(opened) > self.requests.timing.min_backoff =>
            {
                self.was_watch_lost = false;
                self.state = ListWatchState::Listed { version };
                return Ok(Some(ListWatchEvent::Alive));
            }
            ended => {
                self.state = ListWatchState::Listed { version };
                let timeout =
                    |_| ApiError::new(ApiErrorKind::Unreachable, format!("no data for {max_silence:?} during a watch"));
                let closed_at_once = || ApiError::new(ApiErrorKind::Server, "the server closed the watch immediately");
                return Err(match ended.map_err(timeout)?.ok_or_else(closed_at_once)? {
                    Err(error) => ApiError::from(error),
                    Ok(_) => closed_at_once(),
                });
            }
        };
        let (version, event) = match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                (object.metadata.resource_version.clone(), ListWatchEvent::Changed(object.decode(self.kind)))
            }
            WatchEvent::Deleted(object) => {
                (object.metadata.resource_version.clone(), ListWatchEvent::Deleted(object.into_deletion(self.kind)))
            }
            WatchEvent::Bookmark(bookmark) => (bookmark.metadata.resource_version, ListWatchEvent::Alive),
            WatchEvent::Error(status) if status.code == 410 => {
                return self.begin_again(ApiError::from_status(&status)).map(|()| None);
            }
            WatchEvent::Error(status) => {
                self.state = ListWatchState::Listed { version };
                return Err(ApiError::from_status(&status));
            }
        };
        self.was_watch_lost = false;
        self.state = ListWatchState::Watching { version, opened, events };
        Ok(Some(event))
    }
}

impl CollectionRequests {
    /// Returns a page with up to `limit` objects, or `None` if the page is too large.
    async fn get_page(&self, token: Option<String>, limit: u32) -> Result<Option<Vec<u8>>, ApiError> {
        let list = ListParams { continue_token: token, ..ListParams::default().limit(limit) };
        let max_bytes = if limit > 1 { MAX_PAGE_BYTES } else { usize::MAX };
        self.get_list(&list, false).await?.read_all(max_bytes).await
    }

    async fn get_list(&self, list: &ListParams, protobuf: bool) -> Result<ApiResponse, ApiError> {
        let Self { client, path, field_selector, label_selector, timing } = self;
        let list = ListParams {
            field_selector: field_selector.clone(),
            label_selector: label_selector.clone(),
            ..list.clone()
        };
        let request = Request::new(path).list(&list).map_err(kube::Error::BuildRequest)?;
        ApiResponse::open(client, request, protobuf, timing.idle_timeout).await
    }

    /// Opens a watch from `version`. With `initial_events`, the watch is a streaming list: the server first sends all
    /// existing objects.
    async fn open_events(&self, version: &str, initial_events: bool) -> Result<EventStream, ApiError> {
        let Self { client, path, field_selector, label_selector, timing } = self;
        let seconds = add_jitter(timing.watch_duration).as_secs().try_into().unwrap_or(u32::MAX);
        let mut watch = WatchParams::default().timeout(seconds);
        watch.field_selector.clone_from(field_selector);
        watch.label_selector.clone_from(label_selector);
        watch.send_initial_events = initial_events;
        let request = Request::new(path).watch(&watch, version).map_err(kube::Error::BuildRequest)?;
        Ok(Box::pin(client.request_events::<RawObject>(request).await?))
    }
}

impl RawObject {
    /// Decodes only the metadata of the object. If that fails, the name is empty.
    fn new(text: Box<RawValue>) -> Self {
        let RawObjectHead { metadata } = serde_json::from_str(text.get()).unwrap_or_default();
        Self { metadata, text }
    }

    /// Returns the event for the deletion of this object.
    fn into_deletion(self, kind: ObjectKind) -> ClusterEvent {
        let RawObjectMetadata { name, namespace, creation_timestamp, .. } = self.metadata;
        let created = creation_timestamp.unwrap_or_default();
        ClusterEvent::Deleted { object: ObjectRef { kind, namespace, name }, created }
    }

    /// Decodes the object. Values of the wrong type are skipped if the rest of the object is valid.
    fn decode(self, kind: ObjectKind) -> ReceivedObject {
        let text = self.text.get();
        let repair = |error: serde_json::Error| {
            let value = serde_json::from_str(text).map_err(|_| error.to_string())?;
            kind.decode_valid_values(value).map_err(|_| error.to_string())
        };
        match kind.decode_json(text).or_else(repair) {
            Ok(object) => ReceivedObject::Valid(Box::new(object)),
            Err(why) => ReceivedObject::malformed(kind, self.metadata, why),
        }
    }
}

impl ReceivedObject {
    /// Decodes one object of a list in protobuf.
    fn from_protobuf(kind: ObjectKind, bytes: &[u8]) -> Self {
        match kind.decode_protobuf(bytes) {
            Ok(object) => Self::Valid(Box::new(object)),
            Err(error) => {
                let head = RawObjectHead::deserialize(ProtobufMessage::object_head(bytes)).unwrap_or_default();
                Self::malformed(kind, head.metadata, error.to_string())
            }
        }
    }

    fn malformed(kind: ObjectKind, RawObjectMetadata { name, namespace, .. }: RawObjectMetadata, why: String) -> Self {
        Self::Malformed { object: ObjectRef { kind, namespace, name }, why }
    }

    pub(super) fn reference(&self) -> ObjectRef {
        match self {
            Self::Valid(object) => object.reference(),
            Self::Malformed { object, .. } => object.clone(),
        }
    }
}

impl<'de> Deserialize<'de> for RawObject {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Box::<RawValue>::deserialize(from).map(RawObject::new)
    }
}

#[cfg(test)]
mod tests;
