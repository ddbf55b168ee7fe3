//! Reads the file of `--config`. Its keys have the names of the flags of `run`.
//!
//! The keys are converted to flags, and the parser of the command line checks them. Flags on the command line and
//! environment variables override the file.
//!
//! Error messages give the line and column, and what is expected there. They never quote the file. Otherwise, any user
//! who may run `kubectl exec` could pass `--config SECRET_FILE`, and read a secret of the pod from the error message.

use super::{Cli, run_matches};
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, CommandFactory};
use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The maximum size of the file.
const MAX_BYTES: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ConfigFileError {
    #[error("cannot read the configuration {}: {error}; try another file with --config FILE", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("configuration {}: line {line}, column {column}: {why}", path.display())]
    Malformed { path: PathBuf, line: usize, column: usize, why: String },
}

struct ConfigFile<'t> {
    path: &'t Path,
    text: &'t str,
}

/// Returns the arguments from the file, or `None` if the command line names no file.
pub(super) fn read_arguments(matches: &ArgMatches) -> Result<Option<Vec<OsString>>, ConfigFileError> {
    let Some(run) = run_matches(matches) else { return Ok(None) };
    let Some(path) = run.get_one::<PathBuf>("config") else { return Ok(None) };
    let text = tracer_objects::read_text_file(path, MAX_BYTES)
        .map_err(|error| ConfigFileError::Unreadable { path: path.clone(), error })?;
    let file = ConfigFile { path, text: &text };
    let table = DeTable::parse(&text)
        .map_err(|error| file.malformed(error.span().unwrap_or_default(), error.message().to_owned()))?;
    let known_flags = known_flags();
    let mut arguments = Vec::new();
    for (key, value) in table.get_ref() {
        let name: &str = key.get_ref();
        let Some(flag) = known_flags.get(name) else {
            let known = known_flags.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            return Err(file.malformed(key.span(), format!("unknown key; expected one of {known}")));
        };
        let invalid_value = |why| file.malformed(value.span(), format!("key {name:?}: {why}"));
        let flags = to_flags(flag, name, value).map_err(invalid_value)?;
        check_flags(&flags).map_err(invalid_value)?;
        let source = run.value_source(&name.replace('-', "_"));
        if !matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable)) {
            arguments.extend(flags);
        }
    }
    Ok(Some(arguments))
}

/// Returns the flags of `run` by their long names, without `--config`, hidden flags and global flags.
fn known_flags() -> BTreeMap<String, Arg> {
    let command = Cli::command();
    let run = command.find_subcommand("run").into_iter().flat_map(clap::Command::get_arguments);
    run.filter(|argument| !argument.is_global_set() && !argument.is_hide_set())
        .filter_map(|argument| Some((argument.get_long()?.to_owned(), argument.clone())))
        .filter(|(long, _)| !matches!(&**long, "config" | "help" | "version"))
        .collect()
}

/// Converts a key to command-line flags, one for each value. For example, `facts = ["a", "b"]` becomes
/// `--facts=a --facts=b`.
fn to_flags(flag: &Arg, key: &str, value: &Spanned<DeValue<'_>>) -> Result<Vec<OsString>, String> {
    if let DeValue::Boolean(is_on) = value.get_ref() {
        let is_switch = flag.get_possible_values().iter().any(|value| value.get_name() == "on");
        let needs_no_value = flag.get_num_args().is_some_and(|count| count.min_values() == 0);
        return match is_on {
            true if is_switch => Ok(vec![format!("--{key}=on").into()]),
            false if is_switch => Ok(vec![format!("--{key}=off").into()]),
            true if needs_no_value => Ok(vec![format!("--{key}").into()]),
            _ => Err(format!("use the same value as for the flag --{key}, or remove the key")),
        };
    }
    let values: Vec<_> = match value.get_ref() {
        DeValue::Array(values) => values.iter().map(Spanned::get_ref).collect(),
        one => vec![one],
    };
    let to_text = |value: &DeValue<'_>| match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) => Ok(number.to_string()),
        DeValue::Boolean(_) | DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => {
            Err(format!("unexpected {}; use the same value as for the flag --{key}", value.type_str()))
        }
    };
    values.into_iter().map(|value| Ok(format!("--{key}={}", to_text(value)?).into())).collect()
}

/// Checks the flags that were made from one key. Each key is parsed separately, so that an error can point to the key's
/// value in the file.
fn check_flags(flags: &[OsString]) -> Result<(), String> {
    let args = ["mesh-tracer", "run"].into_iter().map(OsString::from).chain(flags.iter().cloned());
    Cli::command().try_get_matches_from(args).map(drop).map_err(|error| describe_expected(&error))
}

/// Returns what the flag accepts. clap's own message is not used, because it contains the value from the file.
fn describe_expected(error: &clap::Error) -> String {
    if let Some(why) = error.source() {
        return why.to_string();
    }
    match error.get(ContextKind::ValidValue) {
        Some(ContextValue::Strings(values)) if !values.is_empty() => format!("expected one of {}", values.join(", ")),
        _ => match error.get(ContextKind::InvalidArg) {
            Some(argument) => format!("expected a value for {argument}"),
            None => "unexpected value".to_owned(),
        },
    }
}

impl ConfigFile<'_> {
    fn malformed(&self, span: Range<usize>, why: String) -> ConfigFileError {
        let before = self.text.get(..span.start).unwrap_or(self.text);
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        ConfigFileError::Malformed { path: self.path.to_owned(), line, column, why }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_true_and_false_to_the_form_of_each_flag() {
        let flags = known_flags();
        let convert = |text| {
            let table = DeTable::parse(text).unwrap();
            let flags = table.get_ref().iter().map(|(key, value)| {
                let key: &str = key.get_ref();
                to_flags(&flags[key], key, value)
            });
            flags.collect::<Result<Vec<_>, _>>().map(|flags| flags.concat())
        };
        assert_eq!(convert("first-bytes = true\nkube = true").unwrap(), ["--first-bytes=on", "--kube"]);
        assert!(convert("kube = false").is_err());
    }
}
