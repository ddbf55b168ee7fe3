//! Reads the configuration of a workload's containers as words: their environment, their arguments, and the ConfigMaps
//! and Secrets that they mount. Variables are expanded as Kubernetes or a shell would, as far as the manifests allow.
//!
//! No format is parsed. In flags, properties, YAML, JSON and scripts alike, a value follows the word that names it.

use super::address::{Address, POD_IP, UNKNOWN};
use super::chart::{Chart, ChartWorkload, Place, all_containers, escape_key, find_uid, items, text};
use super::report::AnalysisReport;
use base64::Engine;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::rc::Rc;

/// The largest amount of configuration that is read for one workload, in bytes after the expansion of variables.
const MAX_TEXT: usize = 16 << 20;
/// The largest length of a variable's value and of a command substitution, in bytes.
const MAX_VALUE: usize = 4096;

/// Parts of the commands whose output is an IP address.
const IP_COMMANDS: [&str; 8] =
    ["hostname -i", "hostname -I", "hostname --ip", "nslookup ", "getent hosts", "getent ahosts", "dig ", "ip addr"];

/// Parts of the keys whose value is a host.
const HOST_KEYS: [&str; 13] =
    ["host", "addr", "url", "uri", "server", "endpoint", "seed", "peers", "join", "broker", "nodes", "members", "dns"];

/// The words that `redis` looks for.
const REDIS_KEYS: [&str; 7] =
    ["cluster-enabled", "announce-ip", "redis-nodes", "replicaof", "slaveof", "sentinel", "dynamic-ips"];

/// What the containers of a workload are configured with.
#[derive(Default)]
pub(super) struct Settings {
    /// The words that may be addresses, ports, or switches of Redis.
    pub(super) values: Vec<Setting>,
    /// The mounted texts that configure a scraper.
    pub(super) scrape_configs: Vec<(Place, String)>,
}

pub(super) struct Setting {
    /// The word before the value, in lower case, with `-` for `_` and `.`, and without the dashes of a flag.
    pub(super) key: Rc<str>,
    /// The same word as it is written, for a finding.
    pub(super) written_key: Rc<str>,
    pub(super) word: String,
    pub(super) address: Option<Address>,
    pub(super) place: Place,
    /// Whether the container ends before the application starts.
    pub(super) is_of_init_container: bool,
    /// The user ID of the container, if the manifest sets one.
    pub(super) uid: Option<u32>,
}

impl Settings {
    pub(super) fn addresses(&self) -> impl Iterator<Item = (&Setting, &Address)> {
        self.values.iter().filter_map(|setting| Some((setting, setting.address.as_ref()?)))
    }

    /// Returns the number of each key that ends in `port`, by the rest of the key.
    pub(super) fn ports_by_stem(&self) -> HashMap<&str, u16> {
        let ports = self.values.iter().filter_map(|setting| {
            let stem = setting.key.trim_end_matches("-number").strip_suffix("port")?;
            Some((
                stem.trim_end_matches('-'),
                setting.word.trim_start_matches(':').parse().ok().filter(|port| *port > 0)?,
            ))
        });
        ports.collect()
    }
}

impl Setting {
    /// Returns the key without the part that names a host: `db` for `DB_HOST`, whose port is in `DB_PORT`.
    pub(super) fn stem(&self) -> Option<&str> {
        let ends = ["host-name", "hostname", "hosts", "host", "address", "addr", "ip", "server"];
        ends.iter().find_map(|end| self.key.strip_suffix(end)).map(|stem| stem.trim_end_matches('-'))
    }

    pub(super) fn has_key(&self, parts: &[&str]) -> bool {
        parts.iter().any(|part| self.key.contains(part))
    }
}

/// The state of reading one workload.
struct SettingsReader<'r, 'o> {
    chart: &'r Chart<'o>,
    workload: &'r ChartWorkload<'o>,
    report: &'r mut AnalysisReport,
    settings: Settings,
    /// The environment of the current container.
    environment: HashMap<String, String>,
    /// The variables of the current script.
    locals: HashMap<String, String>,
    key: Rc<str>,
    written_key: Rc<str>,
    is_init: bool,
    uid: Option<u32>,
    /// The number of bytes that may still be read.
    budget: usize,
}

pub(super) fn read_settings(chart: &Chart<'_>, workload: &ChartWorkload<'_>, report: &mut AnalysisReport) -> Settings {
    let mut reader = SettingsReader {
        chart,
        workload,
        report,
        settings: Settings::default(),
        environment: HashMap::new(),
        locals: HashMap::new(),
        key: "".into(),
        written_key: "".into(),
        is_init: false,
        uid: None,
        budget: MAX_TEXT,
    };
    let volumes: HashMap<&str, &Value> =
        items(&workload.template["spec"]["volumes"]).map(|volume| (text(&volume["name"]), volume)).collect();
    for (pointer, container) in all_containers(workload.template).filter(|(_, own)| own["name"] != "istio-proxy") {
        reader.is_init = pointer.contains("init") && container["restartPolicy"] != "Always";
        reader.uid = find_uid(workload.template, container);
        reader.read_container(&pointer, container, &volumes);
    }
    let SettingsReader { settings, budget, .. } = reader;
    if budget == 0 {
        let why = format!("all of the configuration of {}: it has more than {} MiB", workload.name, MAX_TEXT >> 20);
        report.add_unread(&chart.objects[workload.object], &why);
    }
    settings
}

/// One key of a ConfigMap or Secret.
struct DataEntry<'o> {
    key: &'o str,
    place: Place,
    value: &'o str,
    is_encoded: bool,
}

impl DataEntry<'_> {
    /// Returns the text. It is empty for binary data.
    fn text(&self) -> Cow<'_, str> {
        if !self.is_encoded {
            return self.value.into();
        }
        let bytes = base64::engine::general_purpose::STANDARD.decode(self.value.trim()).unwrap_or_default();
        String::from_utf8(bytes).unwrap_or_default().into()
    }
}

impl<'o> SettingsReader<'_, 'o> {
    fn read_container(&mut self, pointer: &str, container: &Value, volumes: &HashMap<&str, &Value>) {
        self.environment = HashMap::from([("HOSTNAME".to_owned(), self.workload.pods[0].key.name.to_string())]);
        self.locals.clear();
        self.read_environment(pointer, container);
        self.key = "".into();
        let mut command = String::new();
        for field in ["command", "args"] {
            for (at, argument) in items(&container[field]).enumerate() {
                self.read_text(text(argument), &self.workload.place(&format!("{pointer}/{field}/{at}")), true);
                command.extend([text(argument), " "]);
            }
        }
        let hook = format!("{pointer}/lifecycle/postStart/exec/command");
        for (at, argument) in items(&container["lifecycle"]["postStart"]["exec"]["command"]).enumerate() {
            self.read_text(text(argument), &self.workload.place(&format!("{hook}/{at}")), true);
        }
        let paths = command.split(|c: char| c.is_whitespace() || "/=:\"';".contains(c));
        let named: HashSet<&str> =
            paths.chain(items(&container["volumeMounts"]).map(|own| text(&own["subPath"]))).collect();
        let mounted: BTreeSet<&str> = items(&container["volumeMounts"]).map(|mount| text(&mount["name"])).collect();
        for volume in mounted.iter().filter_map(|name| volumes.get(name)) {
            for source in [*volume].into_iter().chain(items(&volume["projected"]["sources"])) {
                self.read_files("ConfigMap", &source["configMap"], &named);
                self.read_files("Secret", &source["secret"], &named);
            }
        }
    }

    fn read_environment(&mut self, pointer: &str, container: &Value) {
        for source in items(&container["envFrom"]) {
            for (kind, field) in [("ConfigMap", "configMapRef"), ("Secret", "secretRef")] {
                for entry in self.find_entries(kind, text(&source[field]["name"]), None) {
                    self.define(&format!("{}{}", text(&source["prefix"]), entry.key), &entry.text(), &entry.place);
                }
            }
        }
        for (at, variable) in items(&container["env"]).enumerate() {
            let (name, from) = (text(&variable["name"]), &variable["valueFrom"]);
            let place = self.workload.place(&format!("{pointer}/env/{at}"));
            let pod = &self.workload.pods[0].key;
            let value = match text(&from["fieldRef"]["fieldPath"]) {
                "status.podIP" | "status.podIPs" => POD_IP,
                "metadata.name" => &pod.name,
                "metadata.namespace" => &pod.namespace,
                _ if from.is_null() => text(&variable["value"]),
                _ => UNKNOWN,
            };
            let reference = [("ConfigMap", &from["configMapKeyRef"]), ("Secret", &from["secretKeyRef"])];
            let entry = reference.into_iter().find_map(|(kind, reference)| {
                self.find_entries(kind, text(&reference["name"]), Some(text(&reference["key"]))).pop()
            });
            match entry {
                Some(entry) => self.define(name, &entry.text(), &entry.place),
                None => self.define(name, value, &place),
            }
        }
    }

    fn define(&mut self, name: &str, value: &str, place: &Place) {
        self.set_key(name);
        self.read_text(value, place, false);
        let value = if value.len() <= MAX_VALUE { self.expand(value) } else { UNKNOWN.to_owned() };
        self.environment.insert(name.to_owned(), value);
    }

    /// Reads the files of a volume. If the container names some of them, the others belong to other containers.
    fn read_files(&mut self, kind: &str, source: &Value, named: &HashSet<&str>) {
        let name = source["name"].as_str().unwrap_or(text(&source["secretName"]));
        let mut entries = self.find_entries(kind, name, None);
        let projected: HashSet<&str> = items(&source["items"]).map(|item| text(&item["key"])).collect();
        entries.retain(|entry| projected.is_empty() || projected.contains(entry.key));
        if entries.iter().any(|entry| named.contains(entry.key)) {
            let mut read: Vec<&str> = Vec::new();
            read.extend(entries.iter().filter(|entry| named.contains(entry.key)).map(|entry| entry.value));
            // A script or a configuration can name further files.
            let words = read.iter().flat_map(|text| text.split(|c: char| c.is_whitespace() || "/=:\"';".contains(c)));
            let included: HashSet<&str> = words.collect();
            entries.retain(|entry| named.contains(entry.key) || included.contains(entry.key));
        }
        for entry in entries {
            let content = entry.text();
            if content.contains("scrape_configs") && self.budget > 0 {
                self.settings.scrape_configs.push((entry.place.clone(), content.to_string()));
            }
            self.locals.clear();
            self.key = "".into();
            self.read_text(&content, &entry.place, !entry.is_encoded);
        }
    }

    /// Returns the entries of a ConfigMap or Secret, or only the one with the key `only`.
    fn find_entries(&mut self, kind: &str, name: &str, only: Option<&str>) -> Vec<DataEntry<'o>> {
        let namespace = self.workload.namespace();
        let Some(object) = self.chart.find(kind, namespace, name).filter(|_| self.budget > 0) else {
            if kind == "ConfigMap"
                && !name.is_empty()
                && self.budget > 0
                && !matches!(name, "kube-root-ca.crt" | "istio-ca-root-cert")
            {
                let sentence = "addresses are not checked in ConfigMaps that are not among the manifests";
                self.report.add_note(sentence, &format!("{namespace}/{name}"));
            }
            return Vec::new();
        };
        let mut entries = Vec::new();
        for field in ["data", "stringData"] {
            let Some(data) = self.chart.objects[object].value[field].as_object() else { continue };
            let chosen: Vec<_> =
                only.map_or_else(|| data.iter().collect(), |key| Vec::from_iter(data.get_key_value(key)));
            entries.extend(chosen.into_iter().map(|(key, value)| DataEntry {
                key,
                place: Place::new(object, &format!("/{field}/{}", escape_key(key))),
                value: text(value),
                is_encoded: kind == "Secret" && field == "data",
            }));
        }
        entries
    }

    /// Reads each line that is no comment. `has_lines` is set if the lines of the text are those of the file.
    fn read_text(&mut self, content: &str, place: &Place, has_lines: bool) {
        for (number, line) in content.lines().enumerate() {
            self.budget = self.budget.saturating_sub(1);
            if self.budget == 0 || line.trim_start().starts_with(['#']) || line.trim_start().starts_with("//") {
                continue;
            }
            let line = line.split_once(" # ").map_or(line, |(code, _)| code);
            self.read_assignments(line);
            let expanded = take_first_of_ranges(&self.expand(line)).replace(['[', ']'], "");
            self.read_words(&expanded, &Place { text_line: has_lines.then_some(number), ..place.clone() });
        }
    }

    /// Remembers the variables that a line of a script sets, as `NAME=VALUE` or `for NAME in VALUE`.
    fn read_assignments(&mut self, line: &str) {
        let mut rest = line.trim_start();
        if let Some((name, values)) = rest.strip_prefix("for ").and_then(|rest| rest.split_once(" in ")) {
            self.assign(name, &values[..find_word_end(values)]);
        }
        while !rest.is_empty() {
            let end = find_word_end(rest);
            if let Some((name, value)) = rest[..end].split_once('=') {
                self.assign(name, value);
            }
            let mut after = rest[end..].chars();
            after.next();
            rest = after.as_str();
        }
    }

    fn assign(&mut self, name: &str, value: &str) {
        if !name.is_empty() && name.chars().all(is_of_variable) && value.len() <= MAX_VALUE {
            let value = self.expand(value).replace(['"', '\''], "");
            self.locals.insert(name.to_owned(), value);
        }
    }

    /// Replaces `$NAME`, `${NAME}`, `${NAME:-DEFAULT}`, `$(NAME)` and command substitutions.
    fn expand(&mut self, line: &str) -> String {
        let (mut expanded, mut rest) = (String::new(), line);
        while let Some(start) = rest.find(['$', '`']).filter(|_| expanded.len() < self.budget) {
            expanded.push_str(&rest[..start]);
            let (is_quoted, after) = (rest[start..].starts_with('`'), &rest[start + 1..]);
            let close = match after.chars().next() {
                _ if is_quoted => '`',
                Some('{') => '}',
                Some('(') => ')',
                _ => {
                    let end = after.find(|c| !is_of_variable(c)).unwrap_or(after.len());
                    expanded.push_str(if end == 0 { "" } else { self.look_up(&after[..end]).unwrap_or(UNKNOWN) });
                    rest = &after[end..];
                    continue;
                }
            };
            let inner = if is_quoted { after } else { &after[1..] };
            let Some(end) = inner.find(close) else {
                rest = inner;
                break;
            };
            let content = &inner[..end];
            let is_variable = close == '}' || content.chars().all(is_of_variable) && content != "hostname";
            if is_variable {
                expanded.push_str(self.substitute_variable(content));
            } else if let Some(output) = self.run_command(content) {
                expanded.push_str(&output);
            } else {
                // The arguments of the command can be addresses.
                expanded.extend([UNKNOWN, " "]);
                rest = if is_quoted { &inner[end + 1..] } else { inner.trim_start_matches('(') };
                if rest.starts_with(['$', '`']) {
                    rest = &inner[end + 1..];
                }
                self.budget = self.budget.saturating_sub(end);
                continue;
            }
            rest = &inner[end + 1..];
        }
        expanded.push_str(rest);
        self.budget = self.budget.saturating_sub(expanded.len());
        expanded
    }

    fn look_up(&self, name: &str) -> Option<&str> {
        let value = self.locals.get(name).or_else(|| self.environment.get(name));
        value.map(String::as_str).filter(|value| value.len() <= MAX_VALUE)
    }

    fn substitute_variable<'t>(&'t self, content: &'t str) -> &'t str {
        let content = content.trim_start_matches("env:").trim_start_matches('?');
        let (name, modifier) = content.split_at(content.find(|c| !is_of_variable(c)).unwrap_or(content.len()));
        match (self.look_up(name), modifier.strip_prefix(":-")) {
            (Some(value), _) if modifier.is_empty() || modifier.starts_with(':') => value,
            (None, Some(default)) if !default.contains('$') => default,
            _ => UNKNOWN,
        }
    }

    /// Returns the output of a command that prints the pod's name or an IP.
    fn run_command(&self, command: &str) -> Option<String> {
        let pod = &self.workload.pods[0].key;
        let subdomain = text(&self.chart.objects[self.workload.object].value["spec"]["serviceName"]);
        match command.trim() {
            "hostname" | "hostname -s" => Some(pod.name.to_string()),
            "hostname -f" | "hostname --fqdn" => Some(format!("{}.{subdomain}.{}.svc", pod.name, pod.namespace)),
            "hostname -d" => Some(format!("{subdomain}.{}.svc", pod.namespace)),
            command => IP_COMMANDS.iter().any(|known| command.contains(known)).then(|| POD_IP.to_owned()),
        }
    }

    fn read_words(&mut self, line: &str, place: &Place) {
        let is_separator = |c: char| c.is_whitespace() || "=,;\"'(){}<>|&`\\".contains(c);
        for part in line.split_inclusive(is_separator) {
            let word = part.trim_end_matches(is_separator);
            if !word.contains(char::is_alphanumeric) {
                continue;
            }
            let (is_key, is_listed) = (word.ends_with(':') || part.ends_with('='), part.ends_with(','));
            let address = Address::parse(word);
            let is_unmistakable = address.as_ref().is_some_and(Address::is_unmistakable);
            let has_key = |parts: &[&str]| parts.iter().any(|part| self.key.contains(part));
            let address = address.filter(|_| is_unmistakable || !is_key && has_key(&HOST_KEYS));
            let is_number = word.trim_start_matches(':').bytes().all(|byte| byte.is_ascii_digit());
            if address.is_some() || is_number && self.key.contains("port") || has_key(&REDIS_KEYS) {
                self.settings.values.push(Setting {
                    key: Rc::clone(&self.key),
                    written_key: Rc::clone(&self.written_key),
                    word: tracer_text::phrase(word).into_owned(),
                    address,
                    place: place.clone(),
                    is_of_init_container: self.is_init,
                    uid: self.uid,
                });
            }
            if !is_unmistakable && !is_number && !is_listed {
                self.set_key(word);
            }
        }
    }

    fn set_key(&mut self, word: &str) {
        let written = tracer_text::phrase(word.trim_end_matches(':'));
        self.key = written.trim_start_matches('-').to_ascii_lowercase().replace(['_', '.'], "-").into();
        self.written_key = written.into();
    }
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

fn is_of_variable(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the length of the first word of a shell command. Quotes and parentheses keep it together.
fn find_word_end(text: &str) -> usize {
    let (mut depth, mut quote) = (0_usize, None);
    for (at, c) in text.char_indices() {
        match (c, quote) {
            ('"' | '\'' | '`', None) => quote = Some(c),
            (_, Some(open)) if c == open => quote = None,
            (_, Some(_)) => {}
            ('(', _) => depth += 1,
            (')', _) => depth = depth.saturating_sub(1),
            _ if depth == 0 && (c.is_whitespace() || c == ';') => return at,
            _ => {}
        }
    }
    text.len()
}
