//! Reads the configuration of a workload's containers: their environment, their arguments, and the ConfigMaps and
//! Secrets that they mount.
//!
//! | module | job |
//! |---|---|
//! | `containers` | finds the texts of each container |
//! | `variables` | expands variables as Kubernetes, a shell or a template would, as far as the manifests allow |
//! | `formats` | finds the keys and sections of YAML, JSON, XML, and files with braces or headings |
//! | `data` | recognizes dashboards, queries, rules and documentation, whose names are not called |
//! | `words` | keeps the values that may be addresses or ports, or that the table of applications asks for |
//! | `nginx` | the requests that a reverse proxy sends |

mod containers;
mod data;
mod formats;
mod nginx;
mod variables;
mod words;

pub(crate) use containers::read_settings;
pub(crate) use nginx::{ProxiedHost, ProxiedRequest};
pub(crate) use words::HOST_KEYS;

use crate::address::Address;
use crate::chart::Place;
use serde_json::Value;
use std::rc::Rc;

/// What the containers of a workload are configured with.
#[derive(Default)]
pub(crate) struct Settings<'o> {
    pub(crate) containers: Vec<ConfiguredContainer<'o>>,
    pub(crate) values: Vec<Setting>,
    /// The mounted texts that configure a scraper.
    pub(crate) scrape_configs: Vec<(Place, String)>,
}

pub(crate) struct ConfiguredContainer<'o> {
    pub(crate) value: &'o Value,
    /// The JSON pointer within the pod template.
    pub(crate) pointer: String,
    /// Whether the container ends before the application starts.
    pub(crate) is_init: bool,
    /// The user ID, if the manifest sets one.
    pub(crate) uid: Option<u32>,
    /// Whether it uses a ConfigMap that is not among the manifests.
    pub(crate) is_partial: bool,
}

pub(crate) struct Setting {
    pub(crate) key: Rc<SettingKey>,
    /// Can be secret, so no finding shows it.
    pub(crate) word: String,
    pub(crate) address: Option<Address>,
    /// For a host, the port that its own section or line has for it.
    pub(crate) port: Option<u16>,
    /// Whether its section has `enabled: false`.
    pub(crate) is_switched_off: bool,
    /// For an address of nginx, what it sends there.
    pub(crate) request: Option<ProxiedRequest>,
    pub(crate) place: Place,
    /// The position in `Settings::containers`.
    pub(crate) container: usize,
    pub(crate) origin: SettingOrigin,
}

/// The way in which a container gets a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SettingOrigin {
    /// Its command, or a variable that it names itself.
    Container,
    /// `envFrom`, or a mounted file that is read line by line.
    Text,
    /// A mounted file in YAML, JSON or XML.
    Document,
}

#[derive(Default)]
pub(crate) struct SettingKey {
    /// The last key as it is written, for a finding.
    pub(crate) written: String,
    /// The last key in lower case, with `-` for `_` and `.`, and without the dashes of a flag.
    pub(crate) name: String,
    /// The keys of all its sections and the last key, as `tracer_apps::normalize_key` returns them.
    pub(crate) path: String,
    /// The same keys in the form of `name`, with `-` between them and between the words of a last key in `camelCase`.
    words: String,
}

impl Settings<'_> {
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&Setting, &Address)> {
        self.values.iter().filter_map(|setting| Some((setting, setting.address.as_ref()?)))
    }
}

impl Setting {
    /// Returns the object and the field that contain the value.
    pub(crate) fn field(&self) -> (usize, &str) {
        (self.place.object, &self.place.pointer)
    }

    pub(crate) fn has_key(&self, parts: &[&str]) -> bool {
        parts.iter().any(|part| self.key.name.contains(part))
    }

    /// Like [`Self::has_key`], but the names of the sections count too. `parts` have no dashes.
    pub(crate) fn has_path(&self, parts: &[&str]) -> bool {
        parts.iter().any(|part| self.key.path.contains(part))
    }

    /// Returns the rest of the key and the number, if the key ends in `port`.
    pub(crate) fn as_port(&self) -> Option<(&str, u16)> {
        let number = self.word.trim_start_matches(':').parse().ok().filter(|port| *port > 0)?;
        Some((self.key.port_stem()?, number))
    }
}

impl SettingKey {
    /// Returns the key without the part that names a host: `db` for `DB_HOST`, whose port is in `DB_PORT`.
    fn host_stem(&self) -> Option<&str> {
        let ends = ["host-name", "hostname", "hosts", "host", "address", "addr", "ip", "server", "-url"];
        ends.iter().find_map(|end| self.name.strip_suffix(end)).map(|stem| stem.trim_end_matches('-'))
    }

    fn port_stem(&self) -> Option<&str> {
        Some(self.name.trim_end_matches("-number").strip_suffix("port")?.trim_end_matches('-'))
    }
}
