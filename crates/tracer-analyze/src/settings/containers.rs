//! Finds the texts that configure each container of a workload.

use super::data::{is_data_file, is_data_value};
use super::formats::{ConfigFile, TextReader};
use super::variables::Variables;
use super::words::WordReader;
use super::{ConfiguredContainer, SettingOrigin, Settings, nginx};
use crate::address::{POD_IP, UNKNOWN};
use crate::chart::{Chart, ChartWorkload, Place, all_containers, escape_key, find_uid, items, text};
use crate::report::AnalysisReport;
use base64::Engine;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, HashSet};
use tracer_apps::Applications;

/// The largest amount of configuration that is read for one workload, in bytes after the expansion of variables.
const MAX_TEXT: usize = 16 << 20;
/// The largest number of words of a command that the table of applications can ask for.
const MAX_ARGUMENTS: usize = 256;

/// The state of reading one workload.
struct SettingsReader<'r, 'o> {
    chart: &'r Chart<'o>,
    workload: &'r ChartWorkload<'o>,
    report: &'r mut AnalysisReport,
    text: TextReader<'r>,
    scrape_configs: Vec<(Place, String)>,
    /// Whether the current container uses a ConfigMap that is missing.
    is_partial: bool,
}

pub(crate) fn read_settings<'o>(
    chart: &Chart<'o>,
    workload: &ChartWorkload<'o>,
    table: &Applications,
    report: &mut AnalysisReport,
) -> Settings<'o> {
    let subdomain = text(&chart.objects[workload.object].value["spec"]["serviceName"]);
    let (variables, words) = (Variables::new(&workload.pods[0].key, subdomain, MAX_TEXT), WordReader::new(table));
    let text_reader = TextReader { variables, words };
    let mut reader =
        SettingsReader { chart, workload, report, text: text_reader, scrape_configs: Vec::new(), is_partial: false };
    let volumes: HashMap<&str, &Value> =
        items(&workload.template["spec"]["volumes"]).map(|volume| (text(&volume["name"]), volume)).collect();
    let mut containers = Vec::new();
    for (pointer, value) in all_containers(workload.template).filter(|(_, own)| own["name"] != "istio-proxy") {
        reader.text.words.container = containers.len();
        reader.read_container(&pointer, value, &volumes);
        let is_init = pointer.contains("init") && value["restartPolicy"] != "Always";
        let (uid, is_partial) = (find_uid(workload.template, value), std::mem::take(&mut reader.is_partial));
        containers.push(ConfiguredContainer { value, pointer, is_init, uid, is_partial });
    }
    let SettingsReader { text: TextReader { variables, words }, scrape_configs, report, .. } = reader;
    if variables.budget == 0 {
        let why = format!("all of the configuration of {}: it has more than {} MiB", workload.name, MAX_TEXT >> 20);
        report.add_unread(&chart.objects[workload.object], &why);
    }
    Settings { containers, values: words.finish(), scrape_configs }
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
        self.text.variables.start_container();
        let section = self.text.words.reserve_sections(1);
        self.text.words.enter(section, "");
        self.read_environment(pointer, container);
        self.text.words.enter(section, "");
        let mut command = String::new();
        for field in ["/command", "/args", "/lifecycle/postStart/exec/command"] {
            for (at, argument) in container.pointer(field).into_iter().flat_map(items).enumerate() {
                let place = Place { text_line: Some(0), ..self.workload.place(&format!("{pointer}{field}/{at}")) };
                self.text.read_lines(text(argument), &place, false);
                command.extend([text(argument), " "]);
            }
        }
        self.read_command(&command, container, &self.workload.place(pointer));
        let paths = command.split(|c: char| c.is_whitespace() || "/=:\"';".contains(c));
        let named: HashSet<&str> =
            paths.chain(items(&container["volumeMounts"]).map(|own| text(&own["subPath"]))).collect();
        let mounted: BTreeSet<&str> = items(&container["volumeMounts"]).map(|mount| text(&mount["name"])).collect();
        let mut files = Vec::new();
        for volume in mounted.iter().filter_map(|name| volumes.get(name)) {
            for source in [*volume].into_iter().chain(items(&volume["projected"]["sources"])) {
                files.extend(self.find_files("ConfigMap", &source["configMap"], &named));
                files.extend(self.find_files("Secret", &source["secret"], &named));
            }
        }
        files.retain(|file| file.is_script() || !is_data_file(&file.name, &file.text));
        self.text.words.origin = SettingOrigin::Text;
        for file in nginx::read_proxies(files, container, &mut self.text) {
            self.text.read_file(&file);
            if file.text.contains("kubernetes_sd_configs") && self.text.variables.budget > 0 {
                self.scrape_configs.push((Place { text_line: None, ..file.place }, file.text));
            }
        }
    }

    /// Adds the values of the keys `program` and `argument`.
    fn read_command(&mut self, command: &str, container: &Value, place: &Place) {
        let words: Vec<&str> =
            command.split(|c: char| c.is_whitespace() || "\"';".contains(c)).filter(|own| !own.is_empty()).collect();
        let after_exec = words.windows(2).filter(|pair| pair[0] == "exec").map(|pair| pair[1]);
        for program in container["command"][0].as_str().into_iter().chain(after_exec).take(MAX_ARGUMENTS) {
            self.text.words.add_derived("program", program.rsplit('/').next().unwrap_or(program), (None, None), place);
        }
        for word in words.iter().take(MAX_ARGUMENTS) {
            self.text.words.add_derived("argument", word, (None, None), place);
        }
    }

    fn read_environment(&mut self, pointer: &str, container: &Value) {
        self.text.words.origin = SettingOrigin::Text;
        for source in items(&container["envFrom"]) {
            for (kind, field) in [("ConfigMap", "configMapRef"), ("Secret", "secretRef")] {
                for entry in self.find_entries(kind, text(&source[field]["name"]), None) {
                    self.define(&format!("{}{}", text(&source["prefix"]), entry.key), &entry.text(), &entry.place);
                }
            }
        }
        self.text.words.origin = SettingOrigin::Container;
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
        self.text.words.set_key(name);
        if !is_data_value(&[name], value) {
            self.text.read_lines(value, place, false);
        }
        self.text.variables.define(name, value);
    }

    /// Returns the files of a volume. If the container names some of them, the others belong to other containers.
    fn find_files(&mut self, kind: &str, source: &Value, named: &HashSet<&str>) -> Vec<ConfigFile> {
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
        let paths: HashMap<&str, &str> =
            items(&source["items"]).map(|item| (text(&item["key"]), text(&item["path"]))).collect();
        let budget = &mut self.text.variables.budget;
        let to_file = |entry: DataEntry<'_>| {
            // Mounting a file many times must not multiply the memory.
            *budget = budget.saturating_sub(entry.value.len() / 8 + 1);
            (*budget > 0).then(|| ConfigFile {
                name: paths.get(entry.key).copied().unwrap_or(entry.key).to_owned(),
                text: entry.text().into_owned(),
                place: Place { text_line: (!entry.is_encoded).then_some(0), ..entry.place },
            })
        };
        entries.into_iter().map_while(to_file).collect()
    }

    /// Returns the entries of a ConfigMap or Secret, or only the one with the key `only`.
    fn find_entries(&mut self, kind: &str, name: &str, only: Option<&str>) -> Vec<DataEntry<'o>> {
        let namespace = self.workload.namespace();
        let Some(object) = self.chart.find(kind, namespace, name).filter(|_| self.text.variables.budget > 0) else {
            if kind == "ConfigMap"
                && !name.is_empty()
                && self.text.variables.budget > 0
                && !matches!(name, "kube-root-ca.crt" | "istio-ca-root-cert")
            {
                let sentence = "addresses are not checked in ConfigMaps that are not among the manifests";
                self.is_partial = true;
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
}
