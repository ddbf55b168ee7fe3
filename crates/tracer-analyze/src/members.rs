//! Finds the containers that run an application of the table, with their roles and ports.

use crate::address::{Address, POD_IP, UNKNOWN};
use crate::chart::{ChartWorkload, Place, items, port_number, split_image, text};
use crate::settings::{ConfiguredContainer, Setting, Settings};
use std::collections::HashMap;
use tracer_apps::{Application, ApplicationPort, Applications, Condition, KeyPattern};

/// The key that holds if a Service under the entry's `seeds` selects the pod.
const IS_SEED: &str = "isseed";
/// The largest number of settings of a container that the entries are matched against.
const MAX_VALUES: usize = 4096;

/// A container that runs an application.
pub(crate) struct Member<'e> {
    pub(crate) entry: &'e Application,
    /// The position in `Chart::workloads`.
    pub(crate) workload: usize,
    /// The position in `Settings::containers`.
    pub(crate) position: usize,
    pub(crate) container: &'e ConfiguredContainer<'e>,
    /// The settings of the container, and those of the init containers, which often write its files.
    values: Vec<&'e Setting>,
    /// The sign by which it was recognized, such as `image grafana/loki`.
    pub(crate) sign: String,
    pub(crate) place: Place,
    pub(crate) has_image: bool,
    pub(crate) is_seed: bool,
}

/// The number of a port in one container.
pub(crate) enum MemberPort<'e> {
    /// The setting is missing for a default.
    Known(u16, Option<&'e Setting>),
    /// The default, which a value outside the manifests may change.
    Unsure(u16),
    Random,
}

/// Returns the members among the containers of the workload at position `at`.
pub(crate) fn find_members<'e>(
    (at, workload): (usize, &ChartWorkload<'_>),
    settings: &'e Settings<'e>,
    table: &'e Applications,
) -> Vec<Member<'e>> {
    let mut by_container: HashMap<Option<usize>, Vec<&Setting>> = HashMap::new();
    for setting in settings.values.iter().filter(|own| table.has_key(&own.key.path)) {
        let values =
            by_container.entry(Some(setting.container).filter(|own| !settings.containers[*own].is_init)).or_default();
        values.extend((values.len() < MAX_VALUES).then_some(setting));
    }
    let of_init = by_container.remove(&None).unwrap_or_default();
    let of_init = || of_init.iter().copied().filter(|own| !matches!(&*own.key.path, "program" | "argument"));
    let mut members = Vec::new();
    // A Job with the image of a server is one of its clients.
    let is_server = |own: &ConfiguredContainer<'_>| !own.is_init && !matches!(workload.kind, "Job" | "CronJob");
    for (position, container) in settings.containers.iter().enumerate().filter(|(_, own)| is_server(own)) {
        let mut values = by_container.remove(&Some(position)).unwrap_or_default();
        values.extend(of_init().filter(|_| position == 0));
        for entry in table.entries() {
            let has_image = entry.has_image(text(&container.value["image"]));
            let (sign, place) = match find_match(&values, &entry.keys) {
                _ if has_image => {
                    let image = tracer_text::phrase(split_image(container.value).0);
                    (format!("image {image}"), workload.place(&format!("{}/image", container.pointer)))
                }
                Some(setting) if matches!(&*setting.key.path, "program" | "argument") => {
                    ("its command".to_owned(), setting.place.clone())
                }
                Some(setting) => (setting.key.written.clone(), setting.place.clone()),
                None => continue,
            };
            let values = values.clone();
            members.push(Member {
                entry,
                workload: at,
                position,
                container,
                values,
                sign,
                place,
                has_image,
                is_seed: false,
            });
        }
    }
    members
}

fn find_match<'e>(values: &[&'e Setting], conditions: &[Condition]) -> Option<&'e Setting> {
    conditions.iter().find_map(|condition| {
        let mut alike = values.iter().filter(|own| condition.key.matches(&own.key.path));
        alike.find(|own| condition.matches(&own.key.path, &own.word.replace(POD_IP, "pod-ip"))).copied()
    })
}

impl<'e> Member<'e> {
    pub(crate) fn meets(&self, conditions: &[Condition]) -> bool {
        find_match(&self.values, conditions).is_some()
            || self.is_seed && conditions.iter().any(|own| own.matches(IS_SEED, "true"))
    }

    /// Returns the settings with these keys, in the order of the keys.
    pub(crate) fn values_of<'m>(&'m self, keys: &'m [KeyPattern]) -> impl Iterator<Item = &'e Setting> + 'm {
        keys.iter().flat_map(|key| self.values.iter().copied().filter(|own| key.matches(&own.key.path)))
    }

    /// Returns whether the settings choose roles. Any command has arguments, so these count only if they match.
    pub(crate) fn has_chosen_roles(&self) -> bool {
        self.entry.roles.values().flatten().any(|condition| {
            let is_choice = |own: &&Setting| own.key.path != "argument" || condition.matches("argument", &own.word);
            self.values.iter().any(|own| condition.key.matches(&own.key.path) && is_choice(own))
        })
    }

    /// Returns whether the member has one of the roles. An empty list stands for any member.
    pub(crate) fn has_role(&self, roles: &[String]) -> bool {
        roles.is_empty() || !self.has_chosen_roles() || roles.iter().any(|role| self.meets(&self.entry.roles[role]))
    }

    /// Returns whether the member is one end of the calls to this port, with these roles.
    pub(crate) fn takes_part(&self, port: &ApplicationPort, roles: &[String]) -> bool {
        (port.when.is_empty() || self.meets(&port.when)) && !self.meets(&port.unless) && self.has_role(roles)
    }

    /// Returns whether the table is sure that peers call this port of the member.
    pub(crate) fn is_surely_called(&self, port: &ApplicationPort) -> bool {
        !port.unchecked && (!port.likely || self.meets(&port.sure))
    }

    pub(crate) fn find_address(&self, keys: &[KeyPattern]) -> Option<Address> {
        self.values_of(keys).find_map(|own| Address::parse(&own.word))
    }

    /// Returns the name and the number of each port that the container declares.
    fn declared_ports(&self) -> impl Iterator<Item = (&'e str, u16)> {
        items(&self.container.value["ports"])
            .filter_map(|own| Some((text(&own["name"]), port_number(&own["containerPort"])?)))
    }

    pub(crate) fn find_port(&self, port: &ApplicationPort) -> MemberPort<'e> {
        let is_declared = |number: u16| self.declared_ports().any(|(_, own)| own == number);
        let set = || self.values_of(&port.keys).filter_map(|own| Some((read_port(&own.word, port.skip)?, own)));
        // The files and scripts of one container can have the bare key `port` for several servers.
        let is_specific = |own: &Setting| own.key.path != "port" || self.declared_ports().next().is_none();
        if let Some((number, setting)) =
            set().find(|own| is_declared(own.0)).or_else(|| set().find(|own| is_specific(own.1)))
        {
            return MemberPort::Known(number, Some(setting));
        }
        let following =
            port.offset.and_then(|offset| self.find_port(&self.entry.ports[0]).number()?.checked_add(offset));
        let is_named = |name: &str| name.split('-').any(|word| port.words.iter().any(|own| own == word));
        let named = || self.declared_ports().find(|(name, _)| is_named(name)).map(|(_, number)| number);
        let is_open = self.values_of(&port.keys).any(|own| own.word.ends_with(UNKNOWN)) || self.container.is_partial;
        match following.or(port.default_number()).or_else(named) {
            Some(number) if is_open && !is_declared(number) => MemberPort::Unsure(number),
            Some(number) => MemberPort::Known(number, None),
            None => MemberPort::Random,
        }
    }
}

impl MemberPort<'_> {
    pub(crate) fn number(&self) -> Option<u16> {
        match self {
            Self::Known(number, _) | Self::Unsure(number) => Some(*number),
            Self::Random => None,
        }
    }
}

/// Returns the port in a number, in a range, or in an address after `skip` other ports.
fn read_port(word: &str, skip: usize) -> Option<u16> {
    let authority = word.rsplit("://").next()?.split('/').next()?;
    let parts = authority.split(':').skip(usize::from(authority.contains(':')));
    parts.filter_map(|part| part.split('-').next()?.parse().ok()).nth(skip).filter(|port| *port > 0)
}
