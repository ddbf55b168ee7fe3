//! One entry of the table.

use crate::condition::{Condition, KeyPattern};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::num::NonZeroU16;

/// An application, or a protocol with its usual ports.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Application {
    pub name: String,
    /// The public documentation that the entry follows.
    pub source: String,
    /// Signs: the last parts of the path of an image, without its tag.
    #[serde(default)]
    pub images: Vec<String>,
    /// Signs: settings that only this application has.
    #[serde(default)]
    pub keys: Vec<Condition>,
    /// A container with one of these settings is no member, or has no peers.
    #[serde(default)]
    pub unless: Vec<Condition>,
    /// The conditions for each role. A container without any of their keys has all roles.
    #[serde(default)]
    pub roles: BTreeMap<String, Vec<Condition>>,
    /// The keys whose values name other members. Workloads with the same first value form one cluster.
    #[serde(default)]
    pub seeds: Vec<KeyPattern>,
    #[serde(default)]
    pub resolves: Resolves,
    #[serde(default)]
    pub announce: Announce,
    #[serde(default)]
    pub ports: Vec<ApplicationPort>,
    /// Parts of the usual names of workloads. The facts of a cluster have no images or settings.
    #[serde(default)]
    pub workloads: Vec<String>,
    /// For a scraper of metrics, the values of the label `app` on the pods that follow monitors and annotations.
    pub scraper: Option<Vec<String>>,
}

/// The names that an application resolves itself, to dial each IP.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Resolves {
    pub keys: Vec<KeyPattern>,
    /// The roles that call these names. Empty for all.
    pub roles: Vec<String>,
}

/// The address that a member gives to its peers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Announce {
    #[serde(default)]
    pub keys: Vec<KeyPattern>,
    /// The code of the cause of `sidecar-address-dialled`, if peers otherwise take the address from a connection.
    pub cause: Option<String>,
    /// The flag that each member of one of the `roles` needs behind a sidecar.
    pub needs: Option<String>,
    #[serde(default)]
    pub roles: Vec<String>,
}

/// A port, and the calls of other members to it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent field of the table")]
pub struct ApplicationPort {
    /// The default. Without one, a port with `by` is random unless a key sets it.
    pub number: Option<NonZeroU16>,
    /// The keys that set the number, alone or in an address. The first one with a value counts.
    pub keys: Vec<KeyPattern>,
    /// The number of ports to skip in an address with several.
    pub skip: usize,
    /// The distance from the entry's first port, unless a key sets the number.
    pub offset: Option<u16>,
    pub sends: Option<FirstBytes>,
    /// The schemes of the URLs for this port.
    pub schemes: Vec<String>,
    /// Words in the usual names of this port.
    pub words: Vec<String>,
    /// How members dial each other unless they announce another address. `None` if members do not call this port.
    pub by: Option<Dial>,
    /// The keys of the announced address for this port. They replace those of the entry.
    pub announce: Vec<KeyPattern>,
    /// The roles that call. Empty for all.
    pub from: Vec<String>,
    /// The roles that listen. Empty for all.
    pub to: Vec<String>,
    /// Both ends need one of these settings.
    pub when: Vec<Condition>,
    /// Neither end may have one of these settings.
    pub unless: Vec<Condition>,
    /// Whether only some installations make this call.
    pub likely: bool,
    /// A server with one of these settings surely gets a call that is otherwise `likely`.
    pub sure: Vec<Condition>,
    /// Whether the application's documentation or source leaves a part of this row unconfirmed.
    pub unchecked: bool,
    /// Whether other programs use this number too, so that the row holds only for a recognized container.
    pub shared: bool,
    /// Whether the clients of the application use this port too.
    pub clients: bool,
    /// Whether a call to a sidecar's own address on this port has the cause of `announce`.
    pub learned: bool,
}

/// What a client sends first.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FirstBytes {
    Http,
    Http2,
    Grpc,
    Tls,
    Tcp,
    /// Nothing, because the server sends first.
    #[serde(rename = "none")]
    ServerFirst,
}

/// The address by which a member calls another.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dial {
    Ip,
    /// The pod's own DNS name.
    Name,
}

impl FirstBytes {
    /// Returns the value of `explain --send`.
    pub fn code(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Http2 => "http2",
            Self::Grpc => "grpc",
            Self::Tls => "tls",
            Self::Tcp => "tcp",
            Self::ServerFirst => "none",
        }
    }
}

impl ApplicationPort {
    pub fn default_number(&self) -> Option<u16> {
        self.number.map(NonZeroU16::get)
    }
}

impl Application {
    /// Returns whether an image such as `registry:5000/grafana/loki:3.4@sha256:…` is one of `images`.
    pub fn has_image(&self, image: &str) -> bool {
        let image = image.split('@').next().unwrap_or_default();
        let path = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(image, |(path, _)| path);
        self.images.iter().filter_map(|own| path.strip_suffix(own)).any(|rest| rest.is_empty() || rest.ends_with('/'))
    }

    pub fn has_workload_name(&self, name: &str) -> bool {
        self.workloads.iter().any(|part| name.contains(part))
    }

    /// Returns the ports on which members call each other.
    pub fn peer_ports(&self) -> impl Iterator<Item = &ApplicationPort> {
        self.ports.iter().filter(|port| port.by.is_some())
    }

    /// Returns the keys of the address at which peers call this port.
    pub fn announce_keys<'a>(&'a self, port: &'a ApplicationPort) -> &'a [KeyPattern] {
        if port.announce.is_empty() { &self.announce.keys } else { &port.announce }
    }

    pub(crate) fn key_patterns(&self) -> impl Iterator<Item = &KeyPattern> {
        let of_ports = self.ports.iter().flat_map(|port| port.when.iter().chain(&port.unless).chain(&port.sure));
        let conditions = self.keys.iter().chain(&self.unless).chain(self.roles.values().flatten()).chain(of_ports);
        let keys = self.seeds.iter().chain(&self.resolves.keys).chain(&self.announce.keys);
        conditions
            .map(|own| &own.key)
            .chain(keys)
            .chain(self.ports.iter().flat_map(|port| port.keys.iter().chain(&port.announce)))
    }

    /// Returns why the entry cannot work, with the position of the port at fault.
    pub(crate) fn find_mistake(&self) -> Option<(Option<usize>, &'static str)> {
        let is_clean = |text: &String| !text.is_empty() && tracer_text::phrase(text) == **text;
        let are_roles = |roles: &[String]| roles.iter().all(|role| self.roles.contains_key(role));
        let has_signs = !self.images.is_empty() || !self.keys.is_empty();
        let has_names = self.ports.iter().any(|port| !port.schemes.is_empty() || !port.words.is_empty());
        let texts = || [&self.name].into_iter().chain(self.roles.keys()).chain(&self.announce.needs);
        let of_entry = [
            (texts().all(is_clean), "the name, each role and `needs` are one line of at most 128 characters"),
            (!self.source.trim().is_empty(), "`source` is empty; name the documentation that the entry follows"),
            (
                !self.images.iter().any(|own| own.is_empty() || own.contains([':', '@', '*'])),
                "an image has no registry port, tag or *",
            ),
            (
                are_roles(&self.announce.roles) && are_roles(&self.resolves.roles),
                "`announce` or `resolves` has a role that `roles` does not define",
            ),
            (
                self.announce.needs.is_none() || !self.announce.keys.is_empty(),
                "`announce.needs` requires `announce.keys`",
            ),
            (
                self.announce.needs.is_none() || self.ports.iter().any(|port| port.learned),
                "`announce.needs` requires a port with `learned`",
            ),
            (has_signs || has_names || self.scraper.is_some(), "the entry has no sign; add `images` or `keys`"),
        ];
        let of_ports = self.ports.iter().enumerate().flat_map(|(at, port)| {
            let has_number = port.number.is_some() || !port.keys.is_empty() || port.offset.is_some();
            let is_plain = port.from.is_empty()
                && port.when.is_empty()
                && port.unless.is_empty()
                && port.announce.is_empty()
                && !port.likely;
            let checks = [
                (
                    has_number || port.by.is_none() && !port.schemes.is_empty(),
                    "the port has neither `number` nor `keys`",
                ),
                (are_roles(&port.from) && are_roles(&port.to), "the port has a role that `roles` does not define"),
                (port.by.is_none() || port.sends.is_some(), "a port with `by` needs `sends`"),
                (port.by.is_none() || has_signs, "a port with `by` needs `images` or `keys` in its entry"),
                (port.by.is_some() || is_plain, "the port describes a call, so it needs `by: ip` or `by: name`"),
                (
                    port.sure.is_empty() || port.likely && !port.unchecked,
                    "`sure` requires `likely`, and excludes `unchecked`",
                ),
                (at > 0 || port.offset.is_none(), "the first port can have no `offset`"),
            ];
            checks.map(|(holds, why)| (holds, Some(at), why))
        });
        let mut all = of_ports.chain(of_entry.map(|(holds, why)| (holds, None, why)));
        all.find(|(holds, ..)| !holds).map(|(_, port, why)| (port, why))
    }
}
