//! Commands, flags, environment variables and the keys of the configuration file.

use crate::read_in_every_release;
use crate::releases::check_transcripts;
use crate::transcript::Statements;
use clap::{Arg, ArgAction, CommandFactory};
use std::cell::RefCell;
use std::fs;
use tracer_cli::cli::Cli;
use tracer_program::otlp_args::OtelVariables;

/// Returns what a script can rely on for a flag. An alias counts as a name, so a flag may be renamed if its old name
/// stays.
fn describe_flag(flag: &Arg) -> Vec<String> {
    let count = flag.get_num_args().unwrap();
    let counts = (count.min_values()..=count.max_values()).take(3);
    let mut properties: Vec<_> = counts.map(|count| format!("takes {count}")).collect();
    let shorts = flag.get_short().into_iter().chain(flag.get_all_short_aliases().unwrap_or_default());
    properties.extend(shorts.map(|short| format!("short -{short}")));
    properties.extend(flag.get_env().map(|name| format!("env {}", name.display())));
    properties.extend(flag.get_value_delimiter().map(|delimiter| format!("delimiter {delimiter}")));
    properties.extend((!flag.is_required_set()).then(|| "optional".to_owned()));
    properties.extend(matches!(flag.get_action(), ArgAction::Append).then(|| "repeats".to_owned()));
    if count.takes_values() {
        properties.extend((!flag.is_require_equals_set()).then(|| "value-after-space".to_owned()));
        properties.extend(flag.get_default_values().iter().map(|value| format!("default {}", value.display())));
        for value in flag.get_possible_values() {
            properties.extend(value.get_name_and_aliases().map(|name| format!("value {name}")));
        }
    }
    let longs = flag.get_long().into_iter().chain(flag.get_all_aliases().unwrap_or_default());
    let names = longs.map(|long| format!("--{long}")).chain(flag.get_index().map(|index| format!("argument {index}")));
    names.flat_map(|name| properties.iter().map(move |property| format!("{name} {property}"))).collect()
}

/// Returns the statements about a command such as `mesh-tracer run`, or none if it does not exist.
fn describe_command(words: &str) -> Statements {
    let mut program = Cli::command();
    program.build();
    let command = words.split(' ').skip(1).try_fold(&program, |command, name| command.find_subcommand(name));
    command.into_iter().flat_map(clap::Command::get_arguments).flat_map(describe_flag).collect()
}

#[test]
fn every_command_keeps_its_flags() {
    check_transcripts("flags.txt", |_, words| describe_command(words));
}

#[test]
fn run_accepts_every_key_of_the_configuration() {
    // Some keys exclude each other, so each key gets a file of its own.
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("config.toml");
    for line in read_in_every_release("config-keys.txt").lines() {
        fs::write(&path, line).unwrap();
        let args = ["mesh-tracer", "run", "--config", path.to_str().unwrap()];
        Cli::parse_all(args.map(Into::into)).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn run_reads_every_variable_of_opentelemetry() {
    let read = RefCell::new(Statements::new());
    OtelVariables::read(|name| {
        read.borrow_mut().insert(name.to_owned());
        None
    });
    check_transcripts("variables.txt", |_, _| read.borrow().clone());
}
