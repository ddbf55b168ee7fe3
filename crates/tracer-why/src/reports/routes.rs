//! The calls as the clients' nodes saw them. Only a client's node knows the address and the port that the client called,
//! and the route that its proxy chose.

use super::call::ObservedCall;
use super::series::Series;
use crate::records::names::RecordNames;
use std::collections::HashMap;
use std::net::IpAddr;
use tracer_api::Code;
use tracer_istio::verdict::Class;

/// The largest number of routes that are kept. Reports without a route keep the server's view.
const MAX_ROUTES: usize = 100_000;

/// The calls of one client pod to one port of a Service or a workload.
#[derive(Debug)]
pub(crate) struct ClientRoute {
    /// Such as `svc/shop/web:80`.
    pub(crate) to: String,
    /// The server's workload and Service as `namespace/name`.
    server_names: [Option<String>; 2],
    port: u16,
    /// The class and the reason of a flow that got through.
    pub(crate) verdict: Option<(Code, Code)>,
    /// Whether the client's node reads the answers.
    pub(crate) is_http: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ClientRoutes {
    routes: Vec<ClientRoute>,
    /// The key has the hashes of the client and the route in `ObservedCall`.
    indexes: HashMap<(u32, u64), usize>,
    by_client: HashMap<IpAddr, Vec<usize>>,
}

impl ClientRoutes {
    /// Adds the call of a source's record, and returns the index of its route. `verdict` is the class and the reason.
    pub(crate) fn add(
        &mut self,
        call: ObservedCall,
        names: &RecordNames<'_>,
        verdict: (&str, Option<&str>),
        is_http: bool,
    ) -> Option<usize> {
        let key = (call.by_source && !call.is_lookup).then_some((call.client, call.route))?;
        let index = if let Some(index) = self.indexes.get(&key) {
            *index
        } else {
            let (client, index) = (names.client.pod.and(names.client.ip)?, self.routes.len());
            self.routes.push(ClientRoute::new(names).filter(|_| index < MAX_ROUTES)?);
            self.indexes.insert(key, index);
            self.by_client.entry(client).or_default().push(index);
            index
        };
        let route = &mut self.routes[index];
        route.is_http |= is_http;
        if let (None, (class, Some(reason))) = (&route.verdict, verdict)
            && !matches!(Class::from_code(class), Some(Class::Rejected | Class::Undetermined))
        {
            route.verdict = Some((class.to_owned().into(), reason.to_owned().into()));
        }
        Some(index)
    }

    pub(crate) fn get(&self, index: usize) -> &ClientRoute {
        &self.routes[index]
    }

    /// Returns the route behind a destination's series: the one with its port, or else the only one that may have it.
    pub(crate) fn find(&self, series: &Series) -> Option<usize> {
        let same_port = self.to_server(series).find(|index| Some(self.routes[*index].port) == series.pod_port);
        // A Service can forward to another port.
        let mut possible =
            self.to_server(series).filter(|index| series.pod_port.is_none() || self.routes[*index].is_to_service());
        same_port.or_else(|| possible.next().filter(|_| possible.next().is_none()))
    }

    fn to_server(&self, series: &Series) -> impl Iterator<Item = usize> {
        let of_client = self.by_client.get(&series.client_ip).into_iter().flatten().copied();
        of_client.filter(|index| {
            self.routes[*index].server_names.iter().flatten().any(|name| series.server_names.contains(name))
        })
    }
}

impl ClientRoute {
    /// Returns `None` for a server that is neither a pod nor a Service.
    fn new(names: &RecordNames<'_>) -> Option<Self> {
        let server_names = names.called_names()?;
        let [workload, service] = &server_names;
        let name = workload.clone().or(service.as_ref().map(|service| format!("svc/{service}")))?;
        let port = names.server.port?;
        Some(Self { to: format!("{name}:{port}"), server_names, port, verdict: None, is_http: false })
    }

    fn is_to_service(&self) -> bool {
        self.server_names[0].is_none()
    }
}
