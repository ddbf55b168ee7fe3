//! The line of a tape for DNS look-ups.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::net::SocketAddr;
use tracer_engine::socket::{Lookup, LookupEvent, LookupResult, Socket, SocketOwner};
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, Name, NetNs};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a stored format")]
pub(in crate::tape) struct LookupLine {
    at: u64,
    since: u64,
    local: SocketAddr,
    server: SocketAddr,
    netns: u32,
    uid: u32,
    mark: u32,
    cgroup: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    proxy_group: bool,
    name: Name,
    result: ResultCode,
    count: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    other_names: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_worked: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    tcp: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    denial: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stopped_at: Option<Name>,
}

struct ResultCode(LookupResult);

impl Serialize for ResultCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0.code())
    }
}

impl<'de> Deserialize<'de> for ResultCode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let code = String::deserialize(deserializer)?;
        let result = LookupResult::ALL.into_iter().find(|result| result.code() == code);
        result.map(Self).ok_or_else(|| D::Error::custom("unknown result of a look-up"))
    }
}

impl From<&LookupEvent> for LookupLine {
    fn from(LookupEvent { at, since, socket, lookup, count, has_denial, stopped_at }: &LookupEvent) -> Self {
        let Socket { cookie: _, local, remote, owner } = *socket;
        let SocketOwner { netns, uid, mark, cgroup, has_proxy_group, .. } = owner;
        let Lookup { name, result, other_names, is_tcp, has_worked } = lookup.clone();
        Self {
            at: at.0,
            since: since.0,
            local: SocketAddr::new(local.ip, local.port),
            server: SocketAddr::new(remote.ip, remote.port),
            netns: netns.0,
            uid,
            mark,
            cgroup: cgroup.0,
            proxy_group: has_proxy_group,
            name,
            result: ResultCode(result),
            count: *count,
            other_names,
            has_worked,
            tcp: is_tcp,
            denial: *has_denial,
            stopped_at: stopped_at.clone(),
        }
    }
}

impl From<LookupLine> for LookupEvent {
    fn from(line: LookupLine) -> Self {
        let LookupLine {
            at,
            since,
            local,
            server,
            netns,
            uid,
            mark,
            cgroup,
            proxy_group,
            name,
            result,
            count,
            other_names,
            has_worked,
            tcp,
            denial,
            stopped_at,
        } = line;
        let (netns, cgroup) = (NetNs(netns), CgroupId(cgroup));
        let owner = SocketOwner { netns, uid, mark, cgroup, has_proxy_group: proxy_group, ..SocketOwner::default() };
        let [local, remote] = [local, server].map(|address| Endpoint::new(address.ip(), address.port()));
        Self {
            at: Ktime(at),
            since: Ktime(since),
            socket: Socket { cookie: Cookie(0), local, remote, owner },
            lookup: Lookup {
                name: tracer_text::object_name(&name),
                result: result.0,
                other_names,
                is_tcp: tcp,
                has_worked,
            },
            count,
            has_denial: denial,
            stopped_at: stopped_at.map(|name| tracer_text::object_name(&name)),
        }
    }
}
