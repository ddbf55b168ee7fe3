//! What an HTTP route of either API does with a request, besides choosing its backend.

use super::StringMatch;
use crate::net::Name;
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RouteEffects {
    pub rewrite: Option<UrlChange>,
    pub redirect: Option<UrlChange>,
    /// The names of the request's headers that are set, added or removed, in lower case. Their values can be secrets,
    /// so the facts lack them.
    pub headers: Vec<Name>,
    pub cors: Option<CorsRule>,
    /// The route changes the request in an unknown way. Older tapes store no more than that.
    pub is_opaque: bool,
}

/// The parts of a URL that a rewrite or a redirect replaces.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UrlChange {
    pub scheme: Option<Name>,
    pub host: Option<Name>,
    pub port: Option<RedirectPort>,
    pub path: Option<PathChange>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedirectPort {
    Number(u16),
    OfListener,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PathChange {
    Whole(Name),
    /// Replaces the part of the path that the route has matched.
    Prefix(Name),
    /// Removes that part, and leaves one slash at the start.
    StripPrefix,
    Regex {
        pattern: Name,
        substitution: Name,
    },
}

/// The part of a CORS policy that decides whether the proxy answers a preflight.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CorsRule {
    pub origins: Vec<StringMatch>,
    /// Whether the backend gets the preflights of other origins.
    pub forwards_others: bool,
}

impl RouteEffects {
    /// Returns `None` if there is no effect, as for most routes.
    pub fn into_shared(self) -> Option<Arc<Self>> {
        (self != Self::default()).then(|| Arc::new(self))
    }

    /// Returns whether the backend may get another request than the client has sent.
    pub fn changes_request(&self) -> bool {
        self.is_opaque || self.rewrite.is_some() || !self.headers.is_empty()
    }

    /// Completes the effects of a delegate's route with those of the root's route (`mergeHTTPRoute`).
    pub(crate) fn inherit(delegate: Option<&Arc<Self>>, root: Option<&Arc<Self>>) -> Option<Arc<Self>> {
        let (Some(delegate), Some(root)) = (delegate, root) else { return delegate.or(root).cloned() };
        Some(Arc::new(Self {
            rewrite: delegate.rewrite.as_ref().or(root.rewrite.as_ref()).cloned(),
            redirect: delegate.redirect.clone(),
            headers: [&delegate.headers[..], &root.headers].concat(),
            cors: delegate.cors.as_ref().or(root.cors.as_ref()).cloned(),
            is_opaque: delegate.is_opaque || root.is_opaque,
        }))
    }
}
