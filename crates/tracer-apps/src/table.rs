//! Reads and validates tables, and looks up their ports, schemes and keys.

use crate::condition::{KEY_END, KeyPattern};
use crate::entry::{Application, ApplicationPort, FirstBytes};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_saphyr::Spanned;
use std::collections::HashMap;
use std::sync::LazyLock;

/// The largest size of a user's table.
pub const MAX_TABLE_BYTES: usize = 256 << 10;

static BUILT_IN: LazyLock<Applications> = LazyLock::new(|| {
    let table = Applications::default().with_entries(include_str!("applications.yaml"));
    table.expect("a test validates the built-in table")
});

/// A table of applications.
#[derive(Clone, Debug, Default)]
pub struct Applications {
    entries: Vec<Application>,
    /// The positions of the entry and of the port, for each default number.
    by_number: HashMap<u16, Vec<(usize, usize)>>,
    /// All keys of the entries, by their last bytes.
    keys: HashMap<Vec<u8>, Vec<KeyPattern>>,
}

/// A mistake in a table.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{line}: {why}")]
pub struct TableError {
    pub line: u64,
    pub why: String,
}

/// The parts of an entry whose lines an error can name.
#[derive(Deserialize)]
struct EntryLines {
    #[serde(default)]
    ports: Vec<Spanned<IgnoredAny>>,
}

impl Applications {
    pub fn built_in() -> &'static Self {
        &BUILT_IN
    }

    /// Returns this table with the entries of a YAML text, which come first. Each replaces an entry of the same name.
    pub fn with_entries(&self, text: &str) -> Result<Self, TableError> {
        let fail = |line, why: &str| TableError { line, why: tracer_text::message(why).into_owned() };
        if text.len() > MAX_TABLE_BYTES {
            return Err(fail(1, &format!("the table has more than {} KiB", MAX_TABLE_BYTES >> 10)));
        }
        let describe = |error: serde_saphyr::Error| {
            fail(error.location().map_or(1, |at| at.line()), &tracer_text::describe_yaml_error(&error))
        };
        let parsed: Vec<Spanned<Application>> = serde_saphyr::from_str(text).map_err(describe)?;
        if parsed.is_empty() {
            return Err(fail(1, "the table has no entry"));
        }
        let mut entries: Vec<Application> = Vec::new();
        for (position, Spanned { value: entry, referenced, .. }) in parsed.into_iter().enumerate() {
            let is_repeated = entries.iter().any(|own| own.name.eq_ignore_ascii_case(&entry.name));
            if let Some((port, why)) = entry.find_mistake().or(is_repeated.then_some((None, "the name occurs twice"))) {
                let lines: Vec<EntryLines> = serde_saphyr::from_str(text).map_err(describe)?;
                let at = port.and_then(|port| Some(lines.get(position)?.ports.get(port)?.referenced));
                return Err(fail(
                    at.unwrap_or(referenced).line(),
                    &format!("{}: {why}", tracer_text::phrase(&entry.name)),
                ));
            }
            entries.push(entry);
        }
        let is_kept = |old: &&Application| entries.iter().all(|new| !new.name.eq_ignore_ascii_case(&old.name));
        let kept: Vec<Application> = self.entries.iter().filter(is_kept).cloned().collect();
        entries.extend(kept);
        Ok(Self::index(entries))
    }

    fn index(entries: Vec<Application>) -> Self {
        let mut table = Self::default();
        for (position, entry) in entries.iter().enumerate() {
            for (at, port) in entry.ports.iter().enumerate() {
                if let Some(number) = port.default_number().filter(|_| !port.shared) {
                    table.by_number.entry(number).or_default().push((position, at));
                }
            }
            for key in entry.key_patterns() {
                let end = &key.normalized.as_bytes()[key.normalized.len() - KEY_END..];
                let alike = table.keys.entry(end.to_vec()).or_default();
                alike.extend((!alike.contains(key)).then(|| key.clone()));
            }
        }
        Self { entries, ..table }
    }

    pub fn entries(&self) -> &[Application] {
        &self.entries
    }

    /// Returns whether an entry has this normalized key.
    pub fn has_key(&self, key: &str) -> bool {
        let alike = key.len().checked_sub(KEY_END).and_then(|start| self.keys.get(&key.as_bytes()[start..]));
        alike.is_some_and(|patterns| patterns.iter().any(|pattern| pattern.matches(key)))
    }

    pub fn ports(&self) -> impl Iterator<Item = (&Application, &ApplicationPort)> {
        self.entries.iter().flat_map(|entry| entry.ports.iter().map(move |port| (entry, port)))
    }

    /// Returns the ports with this default number, except those that are `shared`.
    pub fn ports_with(&self, number: u16) -> impl Iterator<Item = (&Application, &ApplicationPort)> {
        let positions = self.by_number.get(&number).into_iter().flatten();
        positions.map(|(entry, port)| (&self.entries[*entry], &self.entries[*entry].ports[*port]))
    }

    /// Returns the first application with this default port, if the clients of all such applications send these bytes.
    pub fn find_usual(&self, number: u16, sends: FirstBytes) -> Option<&Application> {
        let mut ports = self.ports_with(number);
        let (entry, first) = ports.next()?;
        (first.sends == Some(sends) && ports.all(|(_, port)| port.sends == Some(sends))).then_some(entry)
    }

    /// Returns the scheme as the table spells it, and its port.
    pub fn find_scheme(&self, scheme: &str) -> Option<(&str, &ApplicationPort)> {
        if scheme.is_empty() {
            return None;
        }
        self.ports()
            .find_map(|(_, port)| Some((&**port.schemes.iter().find(|own| own.eq_ignore_ascii_case(scheme))?, port)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Dial;

    const ENTRY: &str = "# mine\n- name: Mine\n  source: https://example.com/ports\n  images: [team/mine]\n  ports:\n  \
                         - {number: 1, sends: tcp}\n  - {number: 7777, sends: none, by: ip}\n";

    #[test]
    fn the_built_in_table_has_the_clustered_systems() {
        let entries = Applications::built_in().entries();
        let by_ip = entries.iter().filter(|entry| entry.peer_ports().any(|port| port.by == Some(Dial::Ip)));
        assert!(by_ip.count() >= 30);
        assert!(entries.iter().all(|entry| entry.source.starts_with("https://")));
    }

    #[test]
    fn a_users_entry_comes_first_and_replaces_its_namesake() {
        let built_in = Applications::built_in();
        let table = built_in.with_entries(ENTRY).unwrap();
        assert_eq!(table.entries().len(), built_in.entries().len() + 1);
        assert_eq!(table.find_usual(7777, FirstBytes::ServerFirst).unwrap().name, "Mine");
        let table = built_in.with_entries(&ENTRY.replace("Mine", "galera")).unwrap();
        assert_eq!((table.entries().len(), table.ports_with(4567).count()), (built_in.entries().len(), 0));
    }

    #[test]
    fn a_number_may_have_quotes() {
        let table = Applications::default().with_entries(&ENTRY.replace("7777", "'7777'")).unwrap();
        assert_eq!(table.ports_with(7777).count(), 1);
    }

    #[test]
    fn a_shared_number_keeps_its_usual_meaning() {
        let table = Applications::built_in();
        for (number, name) in [(9100, "Prometheus"), (8080, "HTTP")] {
            assert_eq!(table.find_usual(number, FirstBytes::Http).unwrap().name, name);
            assert!(table.ports_with(number).all(|(_, port)| port.by.is_none()));
        }
        assert_eq!(table.find_usual(4567, FirstBytes::ServerFirst).unwrap().name, "Galera");
    }

    #[test]
    fn an_image_matches_by_whole_parts_of_its_path() {
        let table = Applications::default().with_entries(ENTRY).unwrap();
        for (image, expected) in [
            ("team/mine", true),
            ("registry:5000/all/team/mine:1.2@sha256:ab", true),
            ("registry:5000/team/mine", true),
            ("steam/mine:1", false),
            ("team/mine-exporter:1", false),
        ] {
            assert_eq!(table.entries()[0].has_image(image), expected, "{image}");
        }
    }

    #[test]
    fn a_mistake_has_its_line() {
        for (right, wrong, line, why) in [
            ("by: ip", "by: dns", 7, "expected one of ip, name"),
            ("by: ip", "via: ip", 7, "expected one of number"),
            ("7777", "77777", 7, ""),
            ("7777", "0", 7, ""),
            ("sends: none, ", "", 7, "Mine: a port with `by` needs `sends`"),
            ("by: ip", "by: ip, to: [leader]", 7, "a role that `roles` does not define"),
            ("by: ip", "likely: true", 7, "needs `by: ip`"),
            ("by: ip", "announce: [host]", 7, "needs `by: ip`"),
            ("by: ip", "by: ip, sure: [join]", 7, "`sure` requires `likely`"),
            ("by: ip", "by: ip, likely: true, unchecked: true, sure: [join]", 7, "excludes `unchecked`"),
            ("images: [team/mine]", "keys: ['a b']", 4, "a key has"),
            ("images: [team/mine]", "keys: ['mode=']", 4, "a value is"),
            ("team/mine", "team/mine:1", 2, "an image has no"),
            ("name: Mine", "name: \"Mi\\ene\"", 2, "one line"),
            ("  source: https://example.com/ports\n", "", 4, "missing field `source`"),
            ("  images: [team/mine]\n", "", 6, "needs `images` or `keys`"),
            ("# mine\n", ENTRY, 8, "the name occurs twice"),
            (ENTRY, "", 1, ""),
            (ENTRY, "name: Mine", 1, ""),
        ] {
            let error = Applications::default().with_entries(&ENTRY.replace(right, wrong)).unwrap_err();
            assert!(
                error.line == line && error.why.contains(why) && !error.why.contains(['\x1b', '^']),
                "{wrong}: {error}"
            );
        }
    }
}
