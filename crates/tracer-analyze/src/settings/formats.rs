//! Reads a text by its structure, so that each value has the keys of its sections.

use super::SettingOrigin;
use super::data::{is_data_value, is_message};
use super::variables::Variables;
use super::words::WordReader;
use crate::chart::Place;
use quick_xml::Reader;
use quick_xml::events::Event;
use tracer_objects::{ConfigValue, visit_config_values};

/// The largest depth of the elements of XML whose names become keys.
const MAX_DEPTH: usize = 32;

/// The ends of the names of files that are never YAML, although a parser may accept them.
const NOT_YAML: [&str; 8] = [".args", ".cfg", ".cnf", ".env", ".hcl", ".ini", ".properties", ".toml"];

/// A mounted file.
pub(super) struct ConfigFile {
    pub(super) name: String,
    pub(super) text: String,
    /// It has a `text_line` if the lines of the text are those of the manifest.
    pub(super) place: Place,
}

/// An element of XML that is still open.
struct Element {
    name: String,
    section: usize,
    /// The text of its child `name`, which is the key of its child `value` in Hadoop's files.
    property: String,
}

pub(super) struct TextReader<'r> {
    pub(super) variables: Variables<'r>,
    pub(super) words: WordReader<'r>,
}

impl ConfigFile {
    pub(super) fn is_script(&self) -> bool {
        self.text.starts_with("#!") || self.name.rsplit('.').next().is_some_and(|end| matches!(end, "sh" | "bash"))
    }
}

/// Returns the place of a line of the text at `place`.
pub(super) fn at_line(place: &Place, line: usize) -> Place {
    Place { text_line: place.text_line.map(|_| line), ..place.clone() }
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with('#') || line.trim_start().starts_with("//")
}

impl TextReader<'_> {
    pub(super) fn read_file(&mut self, file: &ConfigFile) {
        self.variables.start_file();
        let is_xml = file.text.trim_start().starts_with('<');
        if !file.is_script() && !NOT_YAML.iter().any(|end| file.name.ends_with(end)) {
            let budget = self.variables.budget;
            let document = self.variables.expand_document(&file.text);
            self.words.origin = SettingOrigin::Document;
            let read = if is_xml { Self::read_xml } else { Self::read_yaml };
            if self.variables.budget == 0 || read(self, &document, &file.place).is_some() {
                return;
            }
            self.variables.budget = budget;
        }
        self.words.origin = SettingOrigin::Text;
        let section = self.words.reserve_sections(1);
        self.words.enter(section, "");
        self.read_lines(&file.text, &file.place, !file.is_script());
    }

    /// Reads each line that is no comment. With `has_sections`, braces and headings such as `[mysqld]` open sections.
    pub(super) fn read_lines(&mut self, text: &str, place: &Place, has_sections: bool) {
        for (number, line) in text.lines().enumerate() {
            self.variables.budget = self.variables.budget.saturating_sub(1);
            if self.variables.budget == 0 || is_comment(line) || is_message(line) {
                continue;
            }
            let line = line.split_once(" # ").map_or(line, |(code, _)| code);
            let heading = line.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
            if let Some(heading) = heading.filter(|own| has_sections && !own.contains([':', ',', '"', '{'])) {
                let section = self.words.reserve_sections(1);
                self.words.enter(section, heading);
                continue;
            }
            self.variables.read_assignments(line);
            self.words.read_line(&self.variables.expand(line), &at_line(place, number), has_sections);
        }
    }

    /// Returns `None` if the text is no map in YAML or JSON.
    fn read_yaml(&mut self, document: &str, place: &Place) -> Option<()> {
        let first = self.words.reserve_sections(0);
        let sections = visit_config_values(document, &mut |ConfigValue { keys, section, line, is_block, text }| {
            if is_data_value(keys, text) {
                return;
            }
            self.words.enter_field(first + section, keys);
            for (offset, own) in text.lines().enumerate().filter(|(_, own)| !is_comment(own)) {
                self.words.read_line(own, &at_line(place, line + if is_block { offset } else { 0 }), false);
            }
        })?;
        self.words.reserve_sections(sections);
        Some(())
    }

    /// Returns `None` at the first error in the XML.
    fn read_xml(&mut self, document: &str, place: &Place) -> Option<()> {
        let (mut reader, mut open) = (Reader::from_str(document), Vec::<Element>::new());
        let (mut offset, mut line) = (0, 0);
        loop {
            let position = usize::try_from(reader.buffer_position()).ok()?;
            line += document.get(offset..position)?.matches('\n').count();
            offset = position;
            let event = reader.read_event().ok()?;
            match &event {
                Event::Start(tag) | Event::Empty(tag) => {
                    let (name, section) = (tag.local_name().as_ref().to_owned(), self.words.reserve_sections(1));
                    open.push(Element { name, section, property: String::new() });
                    for attribute in tag.attributes().with_checks(false).flatten() {
                        let key = attribute.key.local_name();
                        self.words.enter_field(section, &[&list_names(&open), &[key.as_ref()][..]].concat());
                        self.words.read_line(&attribute.value, &at_line(place, line), false);
                    }
                    open.pop_if(|_| matches!(event, Event::Empty(_)));
                }
                Event::End(_) => drop(open.pop()),
                Event::Text(text) if !text.trim().is_empty() => {
                    if let [.., parent, own] = &mut open[..]
                        && own.name == "name"
                    {
                        text.trim().clone_into(&mut parent.property);
                    }
                    match &open[..] {
                        [.., outer, parent, own] if own.name == "value" && !parent.property.is_empty() => {
                            self.words.enter_field(outer.section, &[&parent.property]);
                        }
                        [.., element] if is_data_value(&[&element.name], text) => continue,
                        [.., parent, _] => self.words.enter_field(parent.section, &list_names(&open)),
                        _ => continue,
                    }
                    self.words.read_line(text, &at_line(place, line), false);
                }
                Event::Eof => return Some(()),
                _ => {}
            }
        }
    }
}

fn list_names(open: &[Element]) -> Vec<&str> {
    open[open.len().saturating_sub(MAX_DEPTH)..].iter().map(|element| &*element.name).collect()
}
