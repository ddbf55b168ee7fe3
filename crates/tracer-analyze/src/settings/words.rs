//! Splits text into words, and keeps the values among them that an analyzer can use.
//!
//! In flags, properties and scripts alike, a value follows the word that names it.

use super::data::remove_matchers;
use super::{ProxiedRequest, Setting, SettingKey, SettingOrigin};
use crate::address::{Address, UNKNOWN};
use crate::chart::Place;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use tracer_apps::{Applications, normalize_key};

/// Parts of the keys whose value is a host.
pub(crate) const HOST_KEYS: [&str; 13] =
    ["host", "addr", "url", "uri", "server", "endpoint", "seed", "peers", "join", "broker", "nodes", "members", "dns"];

/// The largest length of the keys of all open sections, in bytes. Deeper sections add no key.
const MAX_PATH: usize = 256;

pub(super) struct WordReader<'t> {
    table: &'t Applications,
    /// Each value with the number of its section.
    values: Vec<(Setting, usize)>,
    pub(super) container: usize,
    pub(super) origin: SettingOrigin,
    key: Rc<SettingKey>,
    /// The keys of the open sections, in the form of `SettingKey::words`.
    prefix: String,
    /// The number of each open section, and the length of `prefix` before it.
    open: Vec<(usize, usize)>,
    sections: usize,
    /// The sections with `enabled: false`.
    switched_off: HashSet<usize>,
    /// Whether each key that ends in `enabled` is always `false`, by its path without that end.
    switches: HashMap<String, bool>,
}

impl<'t> WordReader<'t> {
    pub(super) fn new(table: &'t Applications) -> Self {
        let (values, key, prefix, open, switched_off, switches) = Default::default();
        Self {
            table,
            values,
            container: 0,
            origin: SettingOrigin::Container,
            key,
            prefix,
            open,
            sections: 0,
            switched_off,
            switches,
        }
    }

    /// Returns the first of `count` unused numbers of sections.
    pub(super) fn reserve_sections(&mut self, count: usize) -> usize {
        self.sections += count;
        self.sections - count
    }

    /// Closes all sections, and continues in this one.
    pub(super) fn enter(&mut self, section: usize, heading: &str) {
        (self.open, self.prefix) = (vec![(section, 0)], String::new());
        self.extend_prefix(&tracer_text::phrase(heading));
        self.key = Rc::default();
    }

    /// Continues in this section, with the value of the last of `keys`.
    pub(super) fn enter_field(&mut self, section: usize, keys: &[&str]) {
        self.enter(section, "");
        let Some((last, parents)) = keys.split_last() else { return };
        for parent in parents {
            self.extend_prefix(parent);
        }
        self.set_key(last);
        // The words within a value do not belong to its sections.
        self.prefix.clear();
    }

    fn extend_prefix(&mut self, key: &str) {
        if !key.is_empty() && self.prefix.len() + key.len() <= MAX_PATH {
            self.prefix.extend([&*join_words(key), "-"]);
        }
    }

    pub(super) fn set_key(&mut self, word: &str) {
        let written = tracer_text::phrase(word.trim_end_matches(':')).into_owned();
        let name = join_words(&written);
        let words = self.prefix.clone() + &split_words(&written);
        self.key = Rc::new(SettingKey { path: normalize_key(&words), name, written, words });
    }

    /// Reads a line without variables. With `has_braces`, `{` opens a section that the word before it names.
    pub(super) fn read_line(&mut self, line: &str, place: &Place, has_braces: bool) {
        let is_separator = |c: char| c.is_whitespace() || "=,;\"'(){}<>|&`\\".contains(c);
        for part in take_first_of_ranges(&remove_matchers(line)).replace(['[', ']'], "").split_inclusive(is_separator) {
            let word = part.trim_end_matches(is_separator);
            if word.contains(char::is_alphanumeric) {
                self.read_word(word, part, place);
            }
            if has_braces && part.ends_with('{') {
                let (section, key) = (self.reserve_sections(1), std::mem::take(&mut self.key));
                self.open.push((section, self.prefix.len()));
                self.extend_prefix(&key.written);
            } else if has_braces
                && part.ends_with('}')
                && let Some((_, length)) = self.open.get(1).copied().and_then(|_| self.open.pop())
            {
                self.prefix.truncate(length);
                self.key = Rc::default();
            }
        }
    }

    /// `part` is the word with the separator behind it.
    fn read_word(&mut self, word: &str, part: &str, place: &Place) {
        let (is_key, is_listed) = (word.ends_with(':') || part.ends_with('='), part.ends_with(','));
        let feature = self.key.words.strip_suffix("-enabled");
        if let Some((feature, is_on)) = feature.zip(word.parse::<bool>().ok()) {
            *self.switches.entry(normalize_key(feature)).or_insert(true) &= !is_on;
            let section = self.open.last().filter(|_| !is_on && self.key.name == "enabled");
            self.switched_off.extend(section.map(|(section, _)| *section));
        }
        let address = Address::parse(word);
        let is_unmistakable = address.as_ref().is_some_and(Address::is_unmistakable);
        let is_host = || !is_key && HOST_KEYS.iter().any(|part| self.key.name.contains(part));
        let address = address.filter(|_| is_unmistakable || is_host());
        let is_number = word.trim_start_matches(':').bytes().all(|byte| byte.is_ascii_digit());
        let is_port = (is_number || word == UNKNOWN) && self.key.port_stem().is_some();
        if address.is_some() || is_port || !is_key && !word.starts_with('-') && self.table.has_key(&self.key.path) {
            self.add(Rc::clone(&self.key), word, (address, None), place);
        }
        if !is_unmistakable && !is_number && !is_listed {
            self.set_key(word);
        } else if is_port && !is_listed {
            self.key = Rc::default();
        }
    }

    /// Adds a value under a key of our own, such as `program`.
    pub(super) fn add_derived(
        &mut self,
        key: &str,
        word: &str,
        sent: (Option<Address>, Option<ProxiedRequest>),
        place: &Place,
    ) {
        let key = SettingKey {
            written: key.to_owned(),
            name: key.replace('_', "-"),
            path: normalize_key(key),
            words: String::new(),
        };
        self.add(Rc::new(key), word, sent, place);
    }

    fn add(
        &mut self,
        key: Rc<SettingKey>,
        word: &str,
        (address, request): (Option<Address>, Option<ProxiedRequest>),
        place: &Place,
    ) {
        let (word, place) = (tracer_text::message(word).into_owned(), place.clone());
        let setting = Setting {
            key,
            word,
            address,
            port: None,
            is_switched_off: false,
            request,
            place,
            container: self.container,
            origin: self.origin,
        };
        self.values.push((setting, self.open.last().map_or(0, |(section, _)| *section)));
    }

    /// Returns the values. A host gets the port of its line, or else the only one that its section has for it.
    pub(super) fn finish(self) -> Vec<Setting> {
        let mut ports: HashMap<(usize, Option<&Place>, &str), Option<u16>> = HashMap::new();
        for (setting, section) in &self.values {
            let Some(stem) = setting.key.port_stem() else { continue };
            let number = setting.as_port().map(|(_, number)| number);
            for line in [Some(&setting.place), None] {
                let known = ports.entry((*section, line, stem)).or_insert(number);
                *known = known.filter(|_| *known == number);
            }
        }
        let find_port = |(setting, section): &(Setting, usize)| {
            let stem = setting.key.host_stem().filter(|_| setting.address.is_some())?;
            [Some(&setting.place), None].into_iter().find_map(|line| *ports.get(&(*section, line, stem))?)
        };
        let found: Vec<Option<u16>> = self.values.iter().map(find_port).collect();
        let is_below_switch = |words: &str| {
            words.match_indices('-').any(|(end, _)| self.switches.get(&normalize_key(&words[..end])) == Some(&true))
        };
        self.values
            .into_iter()
            .zip(found)
            .map(|((setting, section), port)| Setting {
                port,
                is_switched_off: self.switched_off.contains(&section) || is_below_switch(&setting.key.words),
                ..setting
            })
            .collect()
    }
}

fn join_words(key: &str) -> String {
    key.trim_start_matches('-').to_ascii_lowercase().replace(['_', '.'], "-")
}

/// Joins the words of a key, where a capital letter after a small one begins a word too.
fn split_words(key: &str) -> String {
    let mut words = String::with_capacity(key.len());
    for letter in key.chars() {
        if letter.is_ascii_uppercase() && words.ends_with(|last: char| last.is_ascii_lowercase()) {
            words.push('-');
        }
        words.push(letter);
    }
    join_words(&words)
}

/// Replaces each range of a shell or of MinIO, such as `{0..3}`, by its first number.
fn take_first_of_ranges(line: &str) -> String {
    let mut parts = line.split('{');
    let mut result = parts.next().unwrap_or_default().to_owned();
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    for part in parts {
        let range = part.split_once('}').and_then(|(range, rest)| Some((range.split_once("..")?, rest)));
        match range {
            Some(((first, last), rest)) if is_number(first) && is_number(last.trim_start_matches('.')) => {
                result.extend([first, rest]);
            }
            _ => result.extend(["{", part]),
        }
    }
    result
}
