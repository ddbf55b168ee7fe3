//! Single requests for `mesh-tracer install` and `check --kube`: reads, dry runs and access reviews.
//!
//! No function of this module changes the cluster.

use crate::watch::{ApiConnection, ApiError, ApiErrorKind, ApiTarget, ApiTiming, ConnectError, follow_retry_after};
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use kube::Client;
use kube::api::ListParams;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tracer_text::{describe_json_error, read_json};

/// The time limit for one request. Admission webhooks may take 30 s.
const TIMEOUT: Duration = Duration::from_secs(40);
const PAGE_SIZE: u32 = 250;
/// The limit for the pages of one list. It is above the number of nodes of any cluster.
const MAX_PAGES: usize = 400;

/// A connection to the cluster that is inspected.
pub struct ClusterInspector {
    connection: Arc<ApiConnection>,
    client: Client,
}

/// The error of a request, with the API server's message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InspectError {
    /// The user lacks a permission. The answer shows nothing about the object.
    #[error("{0}")]
    Unauthorized(String),
    #[error("{0}")]
    NotFound(String),
    /// Validation or an admission plugin has refused the object.
    #[error("{0}")]
    Refused(String),
    /// The API server did not answer, or had an error of its own.
    #[error("{0}")]
    Failed(String),
}

/// The attributes of a request that the API server's authorizer judges. An empty text stands for all values.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Permission<'a> {
    pub verb: &'a str,
    pub group: &'a str,
    pub resource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

#[derive(Deserialize)]
struct InspectedPage<T> {
    #[serde(default)]
    metadata: InspectedPageMetadata,
    items: Option<Vec<T>>,
}

#[derive(Default, Deserialize)]
struct InspectedPageMetadata {
    #[serde(rename = "continue")]
    next: Option<String>,
}

impl ClusterInspector {
    /// Connects, and checks that the API server accepts the credentials.
    pub async fn open(target: ApiTarget) -> Result<Self, ConnectError> {
        let connection = ApiConnection::open(target, ApiTiming::default()).await?;
        connection.check_access().await?;
        Ok(Self { client: follow_retry_after(connection.client(Arc::default())), connection })
    }

    pub fn connection(&self) -> &Arc<ApiConnection> {
        &self.connection
    }

    /// Returns the object at `path` with cleaned texts, or `None` if it does not exist.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, InspectError> {
        match self.send(Request::get(path).body(Vec::new())).await {
            Err(InspectError::NotFound(_)) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Returns the objects at `path` that match the selectors. A selector may be empty.
    pub async fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        labels: &str,
        fields: &str,
    ) -> Result<Vec<T>, InspectError> {
        let mut params = ListParams::default().limit(PAGE_SIZE).labels(labels).fields(fields);
        let mut all = Vec::new();
        for _ in 0..MAX_PAGES {
            let InspectedPage { metadata, items } = self.send(kube::core::Request::new(path).list(&params)).await?;
            all.extend(items.into_iter().flatten());
            params.continue_token = metadata.next.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok(all);
            }
        }
        Err(InspectError::Failed(format!("the list has more than {MAX_PAGES} pages")))
    }

    /// Asks whether the API server would create the object. Admission runs, but nothing is stored.
    ///
    /// An object that exists already counts as admitted, because the server notices the conflict only after admission.
    pub async fn dry_run(&self, object: &Value) -> Result<(), InspectError> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let version = text(&object["apiVersion"]);
        let root = if version.contains('/') { "apis" } else { "api" };
        let namespace = object["metadata"]["namespace"].as_str().map(|name| format!("/namespaces/{name}"));
        let resource = plural_of(&text(&object["kind"]));
        let path = format!("/{root}/{version}{}/{resource}?dryRun=All", namespace.unwrap_or_default());
        match self.post(&path, object).await {
            Err(InspectError::Refused(why)) if why.starts_with("409 ") && why.ends_with("already exists") => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// Returns whether the current user has a permission.
    pub async fn can_user(&self, permission: Permission<'_>) -> Result<bool, InspectError> {
        self.review("SelfSubjectAccessReview", json!({}), permission).await
    }

    /// Returns whether a ServiceAccount has a permission.
    pub async fn can_account(
        &self,
        namespace: &str,
        account: &str,
        permission: Permission<'_>,
    ) -> Result<bool, InspectError> {
        let subject = json!({
            "user": format!("system:serviceaccount:{namespace}:{account}"),
            "groups": ["system:authenticated", "system:serviceaccounts", format!("system:serviceaccounts:{namespace}")],
        });
        self.review("SubjectAccessReview", subject, permission).await
    }

    async fn review(&self, kind: &str, mut spec: Value, permission: Permission<'_>) -> Result<bool, InspectError> {
        let Permission { verb, group, resource, namespace, name } = permission;
        spec["resourceAttributes"] =
            json!({ "verb": verb, "group": group, "resource": resource, "namespace": namespace, "name": name });
        let review = json!({ "apiVersion": "authorization.k8s.io/v1", "kind": kind, "spec": spec });
        let answer = self.post(&format!("/apis/authorization.k8s.io/v1/{}", plural_of(kind)), &review).await?;
        Ok(answer["status"]["allowed"] == true)
    }

    async fn post(&self, path: &str, body: &Value) -> Result<Value, InspectError> {
        self.send(Request::post(path).header(CONTENT_TYPE, "application/json").body(body.to_string().into())).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        request: Result<Request<Vec<u8>>, impl std::error::Error>,
    ) -> Result<T, InspectError> {
        let request = request.map_err(|error| InspectError::Failed(format!("invalid request: {error}")))?;
        let answer = tokio::time::timeout(TIMEOUT, self.client.request_text(request)).await;
        let answer = answer.map_err(|_| InspectError::Failed(format!("no answer within {TIMEOUT:?}")))?;
        let text = answer.map_err(|error| InspectError::from(ApiError::from(error)))?;
        read_json(text.as_bytes())
            .map_err(|error| InspectError::Failed(format!("invalid answer: {}", describe_json_error(&error))))
    }
}

/// Returns the resource of a kind in the installation, such as `networkpolicies`.
pub fn plural_of(kind: &str) -> String {
    let name = kind.to_lowercase();
    name.strip_suffix('y').map_or_else(|| format!("{name}s"), |stem| format!("{stem}ies"))
}

impl From<ApiError> for InspectError {
    fn from(ApiError { kind, why }: ApiError) -> Self {
        // The authorizer and most admission plugins both answer with 403. Only the text distinguishes them. The second
        // text is RBAC's refusal of a role that exceeds the user's own permissions.
        let is_authorizer = (why.contains(" cannot ") && why.contains(" resource \"") && why.contains("User \""))
            || why.contains("attempting to grant RBAC permissions");
        match kind {
            ApiErrorKind::Forbidden if is_authorizer => Self::Unauthorized(why),
            ApiErrorKind::Unauthorized => Self::Unauthorized(why),
            ApiErrorKind::NotFound => Self::NotFound(why),
            // A webhook with side effects refuses all dry runs, whatever it would answer to the real request.
            ApiErrorKind::Unsupported if why.contains("does not support dry run") => Self::Failed(why),
            ApiErrorKind::Forbidden | ApiErrorKind::Unsupported => Self::Refused(why),
            // The plugin `ResourceQuota` gives this refusal no status, so the server answers with 500.
            ApiErrorKind::Server if why.contains("insufficient quota") => Self::Refused(why),
            _ => Self::Failed(why),
        }
    }
}
