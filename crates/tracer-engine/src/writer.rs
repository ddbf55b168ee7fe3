//! Decides who can have written an HTTP response: an Envoy on its path, or the application
//! (`docs/failures.md#who-wrote-the-answer`). The first answer of a flow and all later ones share these rules.
//!
//! Every Envoy that reads HTTP names itself in the header `server`, and adds `x-envoy-upstream-service-time` to the
//! responses that it forwards. So the headers show only what the nearest Envoy did. The status and the body decide
//! between the components that remain.

use crate::replies::{Feature, Features};
use crate::socket::{HttpResponse, ResponseBody};
use tracer_istio::proxy_headers::HiddenHeaders;
use tracer_istio::walk::outcome::{Component, Outcome};

/// An Envoy that may have read a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proxy {
    pub component: Component,
    /// Whether it reads HTTP on every possible path.
    pub is_certain: bool,
    /// The features that it may have.
    pub features: Features,
    pub prescribed: Prescribed,
    /// Whether the kernel showed that it passed the request on.
    pub has_forwarded: bool,
}

/// Whether the routes of a proxy prescribe a response, such as the 404 for a request without a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Prescribed {
    Never,
    Maybe,
    Always,
}

/// What the headers of a response show of the nearest Envoy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Marks {
    /// No Envoy has read the response.
    Absent,
    Forwarded,
    Own,
    /// The headers are hidden or cut off.
    Unknown,
}

/// The components that can have written a response. There is at least one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Writers {
    pub nearest: Option<Component>,
    /// The Envoy behind the nearest one.
    pub behind: Option<Component>,
    pub application: bool,
    pub marks: Marks,
}

/// Returns who can have written a response. `proxies` are the Envoys on its path, from the client's side. Only the first
/// two count.
pub(crate) fn possible_writers(head: HttpResponse, proxies: &[Proxy], hidden: HiddenHeaders) -> Writers {
    let marks = proxies.first().map_or(Marks::Absent, |nearest| read_marks(head, *nearest, hidden));
    let (Some(first), false) = (proxies.first(), marks == Marks::Absent) else {
        return Writers { nearest: None, behind: None, application: true, marks };
    };
    let is_own = marks == Marks::Own && (!needs_router(head) || first.can_write(head));
    let is_prescribed = marks == Marks::Unknown && first.prescribed == Prescribed::Always;
    if is_own && !first.seems_to_forward(head) || is_prescribed {
        return Writers { nearest: Some(first.component), behind: None, application: false, marks };
    }
    let nearest = (is_own || marks == Marks::Unknown && first.can_write(head)).then_some(first.component);
    let behind = proxies.get(1).filter(|second| second.can_write(head)).map(|second| second.component);
    // An application can send Envoy's phrases too, so a phrase counts only if a proxy on the path can write it.
    let is_by_envoy = behind.is_some() || nearest.is_some() && first.can_write(head);
    let is_prescribed_behind = proxies.get(1).is_some_and(|second| second.prescribed == Prescribed::Always);
    let application = !(is_prescribed_behind || is_by_envoy && head.body.is_some_and(ResponseBody::is_only_of_envoy));
    Writers { nearest, behind, application, marks }
}

/// Returns whether this response shows that something removes `x-envoy-upstream-service-time`, such as an EnvoyFilter.
pub(crate) fn shows_hidden_service_time(head: HttpResponse) -> bool {
    // A proxy answers a CORS preflight itself, with an empty 200.
    let may_be_preflight = head.status == 200 && head.empty_body == Some(true);
    head.status < 300 && !may_be_preflight && head.envoy && head.upstream_service_time == Some(false)
}

fn read_marks(head: HttpResponse, nearest: Proxy, hidden: HiddenHeaders) -> Marks {
    let has_read = head.envoy || hidden.server && nearest.is_certain;
    match head.upstream_service_time {
        Some(true) => Marks::Forwarded,
        Some(false) if has_read && !hidden.service_time => Marks::Own,
        // If a proxy has certainly read the response, something that the facts lack has removed its name.
        Some(false) if !head.envoy && !hidden.server && !nearest.is_certain => Marks::Absent,
        _ => Marks::Unknown,
    }
}

fn needs_router(head: HttpResponse) -> bool {
    head.body.is_some_and(|body| body.is_phrase() && !Features::ALL.without([Feature::Routes]).can_write(body))
}

impl Proxy {
    /// Returns a proxy of which only its place is known.
    pub(crate) fn at(component: Component) -> Self {
        let (features, prescribed) = (Features::ALL, Prescribed::Never);
        let proxy = Self { component, is_certain: false, features, prescribed, has_forwarded: false };
        // Policies apply only to the calls that a proxy receives.
        let checks = [Feature::Policy, Feature::TokenRule, Feature::Provider];
        if component == Component::SourceProxy { proxy.without(checks) } else { proxy }
    }

    pub(crate) fn without(self, features: impl IntoIterator<Item = Feature>) -> Self {
        Self { features: self.features.without(features), ..self }
    }

    /// Returns the client's sidecar or a waypoint, as the simulated outcomes of the call describe it.
    pub(crate) fn on_route<'o>(
        component: Component,
        mut outcomes: impl Iterator<Item = &'o Outcome> + Clone,
        head: HttpResponse,
    ) -> Self {
        let is_always =
            |test: &dyn Fn(&Outcome) -> bool| outcomes.clone().next().is_some() && outcomes.clone().all(test);
        let prescribes = |outcome: &Outcome| outcome.path.proxy_answers == Some(head.status);
        let is_certain = is_always(&|outcome| outcome.path.http_chain);
        // The route for an unknown Host or a missing cluster answers without a body, and the facts may lack that route.
        let is_bare_error = head.empty_body == Some(true) && matches!(head.status, 502 | 503);
        let prescribed = if is_always(&prescribes) {
            Prescribed::Always
        } else if outcomes.any(prescribes) || is_bare_error {
            Prescribed::Maybe
        } else {
            Prescribed::Never
        };
        Self { is_certain, prescribed, ..Self::at(component) }
    }

    fn can_write(self, head: HttpResponse) -> bool {
        match head.body {
            _ if self.prescribed != Prescribed::Never => true,
            Some(body) if body.is_phrase() => self.features.can_write(body),
            // An invalid request, a refused upgrade and an external denial have no phrase.
            _ if (400..500).contains(&head.status) => true,
            // Envoy's own 5xx has a phrase, which the probes may not have read.
            body => body.is_none() && head.empty_body != Some(true) && matches!(head.status, 502..=504),
        }
    }

    /// Returns whether a response looks forwarded, although its headers mark it as this proxy's own. An EnvoyFilter may
    /// have removed the header, or written the response.
    fn seems_to_forward(self, head: HttpResponse) -> bool {
        // After it has forwarded a request, a proxy writes only these statuses, and always with a phrase.
        let may_be_late_error = matches!(head.status, 408 | 502..=504) && head.body != Some(ResponseBody::Other);
        let is_foreign_denial = head.body.is_some_and(|body| body.is_phrase() && !self.features.can_write(body));
        // The 404 for a request without a route has no body.
        let is_foreign_404 = head.status == 404 && head.empty_body == Some(false);
        self.prescribed == Prescribed::Never
            && (head.status < 300 || is_foreign_404 || is_foreign_denial || self.has_forwarded && !may_be_late_error)
    }
}

impl Writers {
    /// Returns the writer, if only one component remains.
    pub(crate) fn only(self) -> Option<Component> {
        let all = [self.nearest, self.behind, self.application.then_some(Component::Application)];
        let mut all = all.into_iter().flatten();
        all.next().filter(|first| all.all(|other| other == *first))
    }

    /// Returns whether a component behind the nearest Envoy can have written the response.
    pub(crate) fn may_be_forwarded(self) -> bool {
        self.behind.is_some() || self.application
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Component::{Application as App, DestinationProxy as Far, SourceProxy as Own, Waypoint};
    use ResponseBody as B;

    /// The headers `server: envoy` and `x-envoy-upstream-service-time`.
    type Headers = (bool, Option<bool>);
    const NONE: Headers = (false, Some(false));
    const SERVER: Headers = (true, Some(false));
    const BOTH: Headers = (true, Some(true));
    const CUT_OFF: Headers = (false, None);

    const SHOWN: HiddenHeaders = HiddenHeaders { server: false, service_time: false };
    const NO_SERVER: HiddenHeaders = HiddenHeaders { server: true, service_time: false };
    const NO_TIME: HiddenHeaders = HiddenHeaders { server: false, service_time: true };
    const NO_HEADERS: HiddenHeaders = HiddenHeaders::ALL;

    /// The beginning of the body, and whether `content-length` is 0.
    type Body = (Option<ResponseBody>, Option<bool>);
    const EMPTY: Body = (None, Some(true));
    const UNREAD: Body = (None, Some(false));
    const TEXT: Body = (Some(B::Other), Some(false));
    const REFUSED: Body = (Some(B::UpstreamConnectionFailure), Some(false));
    const NO_ENDPOINT: Body = (Some(B::NoHealthyUpstream), Some(false));
    const OVERFLOW: Body = (Some(B::Overflow), Some(false));
    const EXPIRED: Body = (Some(B::TokenExpired), Some(false));
    const FAULT: Body = (Some(B::FaultAbort), Some(false));
    const TOO_LARGE: Body = (Some(B::PayloadTooLarge), Some(false));
    const DENIED: Body = (Some(B::AccessDenied), Some(false));

    type Row<'a> = (&'a str, &'a [Proxy], HiddenHeaders, u16, Headers, Body, &'a [Component]);

    #[test]
    fn finds_the_writers_of_each_case() {
        let own = Proxy { is_certain: true, ..Proxy::at(Own) };
        let waypoint = Proxy { is_certain: true, ..Proxy::at(Waypoint) };
        let gateway = Proxy::at(Far);
        let guarded = gateway.without([Feature::Routes]);
        let far = guarded.without([
            Feature::Policy,
            Feature::Pool,
            Feature::TokenRule,
            Feature::Provider,
            Feature::Extension,
        ]);
        let forwarding = Proxy { has_forwarded: true, ..own };
        let [maybe, always] = [Prescribed::Maybe, Prescribed::Always].map(|prescribed| Proxy { prescribed, ..own });
        let bare =
            HttpResponse { status: 503, upstream_service_time: None, envoy: false, empty_body: EMPTY.1, body: None };
        let unsimulated = Proxy::on_route(Own, [].iter(), bare);
        #[rustfmt::skip]
        let rows: &[Row<'_>] = &[
            ("no Envoy on the path", &[], SHOWN, 503, SERVER, REFUSED, &[App]),
            ("no Envoy has read it", &[far], SHOWN, 503, NONE, REFUSED, &[App]),
            ("an unknown Host", &[own, far], SHOWN, 502, SERVER, EMPTY, &[Own]),
            ("no connection to the pod", &[own, far], SHOWN, 503, SERVER, REFUSED, &[Own]),
            ("an injected fault", &[own, far], SHOWN, 503, SERVER, TEXT, &[Own]),
            ("a client without a sidecar", &[far], SHOWN, 503, SERVER, REFUSED, &[Far]),
            ("a sidecar chooses no endpoint", &[far], SHOWN, 503, SERVER, NO_ENDPOINT, &[App]),
            ("a gateway chooses one", &[gateway, gateway], SHOWN, 503, SERVER, NO_ENDPOINT, &[Far]),

            ("a success", &[own, far], SHOWN, 200, BOTH, TEXT, &[App]),
            ("the application's error", &[own, far], SHOWN, 503, BOTH, TEXT, &[App]),
            ("the same without a body", &[own, far], SHOWN, 503, BOTH, EMPTY, &[App]),
            ("a body that was not read", &[own, far], SHOWN, 503, BOTH, UNREAD, &[Far, App]),
            ("the application does not listen", &[own, far], SHOWN, 503, BOTH, REFUSED, &[Far]),
            ("the same behind a waypoint", &[waypoint, far], SHOWN, 503, BOTH, REFUSED, &[Far]),
            ("the routes of a waypoint behind it", &[own, Proxy { component: Waypoint, ..always }], SHOWN, 404, BOTH, EMPTY, &[Waypoint]),
            ("an imitation without a second Envoy", &[own], SHOWN, 503, BOTH, REFUSED, &[App]),
            ("an imitation of a router", &[waypoint, far], SHOWN, 503, BOTH, NO_ENDPOINT, &[App]),
            ("a gateway without endpoints", &[own, gateway], SHOWN, 503, BOTH, NO_ENDPOINT, &[Far]),
            ("a denial with a policy", &[own, guarded], SHOWN, 403, BOTH, DENIED, &[Far]),
            ("a denial without a policy", &[own, far], SHOWN, 403, BOTH, DENIED, &[App]),
            ("an expired token", &[own, guarded], SHOWN, 401, BOTH, EXPIRED, &[Far]),
            ("the same without a rule for tokens", &[own, far], SHOWN, 401, BOTH, EXPIRED, &[App]),
            ("a fault that the application passes on", &[own, guarded], SHOWN, 503, BOTH, FAULT, &[App]),
            ("words that applications use too", &[own, guarded], SHOWN, 413, BOTH, TOO_LARGE, &[Far, App]),
            ("an overflow without a pool", &[own, far], SHOWN, 503, BOTH, OVERFLOW, &[App]),

            ("only the name is hidden", &[own, far], NO_SERVER, 503, NONE, TEXT, &[Own]),
            ("the same at a waypoint", &[waypoint], NO_SERVER, 404, NONE, EMPTY, &[Waypoint]),
            ("the proxy may not read HTTP", &[far], NO_SERVER, 400, NONE, TEXT, &[Far, App]),
            ("either proxy failed to connect", &[own, far], NO_TIME, 503, SERVER, REFUSED, &[Own, Far]),
            ("only one proxy routes", &[own, far], NO_HEADERS, 503, NONE, NO_ENDPOINT, &[Own]),
            ("a client's sidecar denies nothing", &[own], NO_HEADERS, 403, NONE, DENIED, &[App]),
            ("an error without a phrase", &[own, far], NO_HEADERS, 503, NONE, TEXT, &[App]),
            ("an unread body may be anyone's", &[own], NO_HEADERS, 503, NONE, UNREAD, &[Own, App]),
            ("some routes prescribe it", &[maybe], NO_HEADERS, 503, NONE, TEXT, &[Own, App]),
            ("the facts may lack the route", &[unsimulated], NO_HEADERS, 503, NONE, EMPTY, &[Own, App]),
            ("all routes prescribe it", &[always, far], NO_HEADERS, 404, NONE, EMPTY, &[Own]),
            ("a head that was cut off", &[own, far], SHOWN, 503, CUT_OFF, (None, None), &[Own, Far, App]),

            ("an EnvoyFilter hides the name", &[own, far], SHOWN, 503, NONE, REFUSED, &[Own, Far]),
            ("an unmarked success", &[own, far], SHOWN, 200, SERVER, TEXT, &[Own, App]),
            ("an unmarked 404 with a body", &[own], SHOWN, 404, SERVER, TEXT, &[Own, App]),
            ("the same as a route's response", &[maybe], SHOWN, 404, SERVER, TEXT, &[Own]),
            ("an unmarked denial", &[own, guarded], SHOWN, 403, SERVER, DENIED, &[Own, Far]),
            ("an unmarked error after forwarding", &[forwarding], SHOWN, 500, SERVER, TEXT, &[Own, App]),
            ("a proxy's error after forwarding", &[forwarding, far], SHOWN, 503, SERVER, REFUSED, &[Own]),
        ];
        for &(case, proxies, hidden, status, (envoy, upstream_service_time), (body, empty_body), expected) in rows {
            let head = HttpResponse { status, upstream_service_time, envoy, empty_body, body };
            let writers = possible_writers(head, proxies, hidden);
            let found = [writers.nearest, writers.behind, writers.application.then_some(App)];
            assert_eq!(found.into_iter().flatten().collect::<Vec<_>>(), expected, "{case}");
            assert_eq!(writers.only(), (expected.len() == 1).then_some(expected[0]), "{case}");
        }
    }
}
