//! Keeps the command line from dropping a source of records.

use super::usage_error;
use clap::error::ErrorKind;
use clap::{ArgAction, ArgMatches};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

/// The commands that read records.
const READERS: [&str; 5] = ["why", "observe", "page", "explain", "impact"];
const FILE_FLAGS: [&str; 3] = ["--journal", "--tape", "--inventory"];
/// The flags that choose what a guard checks, and of which only the last value counts.
const SINGLE_FLAGS: [&str; 7] = ["from", "to", "namespace", "socket", "store", "context", "kubeconfig"];

/// Repeats one of `FILE_FLAGS` before each further file, as the shell writes them for `--journal node-*.jsonl`.
///
/// The flags cannot take several values, because the name of a pod or the id of a flow may follow the file.
pub(super) fn spread_files(args: Vec<OsString>, command: impl FnOnce() -> clap::Command) -> Vec<OsString> {
    if !args.iter().any(|arg| FILE_FLAGS.iter().any(|flag| arg.as_encoded_bytes().starts_with(flag.as_bytes()))) {
        return args;
    }
    let command = command();
    let name = args.iter().skip(1).find(|arg| command.find_subcommand(arg).is_some());
    if !name.is_some_and(|name| READERS.iter().any(|reader| name == reader)) {
        return args;
    }
    let mut spread: Vec<OsString> = Vec::new();
    for arg in args {
        let follows = |flag: &&str| match &spread[..] {
            [.., before, _] if before == flag => true,
            [.., last] => last.as_encoded_bytes().starts_with(format!("{flag}=").as_bytes()),
            [] => false,
        };
        let flag = FILE_FLAGS.into_iter().find(follows);
        spread.extend(flag.filter(|_| is_recording(Path::new(&arg))).map(OsString::from));
        spread.push(arg);
    }
    spread
}

/// Returns whether a word after a file is a further file. A folder or a program may have the name of a pod.
fn is_recording(word: &Path) -> bool {
    let is_flag = word.as_os_str().as_encoded_bytes().starts_with(b"-");
    let Some(metadata) = fs::metadata(word).ok().filter(|metadata| !metadata.is_dir() && !is_flag) else {
        return false;
    };
    if !metadata.is_file() || word.extension().is_some() {
        return true;
    }
    // The first byte of JSON, of gzip, of zstd, or of a byte order mark.
    let mut start = *b"{";
    File::open(word).and_then(|mut file| file.read(&mut start)).is_ok() && b"{\x1f\x28\xef\xff\xfe".contains(&start[0])
}

/// Fails if `why`, `observe` or `explain` is a guard, and would ignore the first of two values of a flag.
pub(super) fn refuse_dropped_values(
    args: &[OsString],
    matches: &ArgMatches,
    command: impl FnOnce() -> clap::Command,
) -> Result<(), clap::Error> {
    let Some((name @ ("why" | "observe" | "explain"), _)) = matches.subcommand().filter(|(_, own)| is_guard(own))
    else {
        return Ok(());
    };
    let mut single = Vec::new();
    let command = command().mut_subcommand(name, |own| {
        own.mut_args(|arg| {
            let long = arg.get_long().filter(|long| SINGLE_FLAGS.contains(long));
            let Some(long) = long.filter(|_| matches!(arg.get_action(), ArgAction::Set)) else { return arg };
            single.push((arg.get_id().clone(), long.to_owned()));
            arg.action(ArgAction::Append)
        })
    });
    let all = command.try_get_matches_from(args)?;
    for (id, long) in single {
        let mut values = all.subcommand().and_then(|(_, own)| own.get_raw(id.as_str())).into_iter().flatten();
        if values.next().is_some_and(|first| values.any(|other| other != first)) {
            let message =
                format!("--{long} has several values, but --fail-on would check only the last; ask once for each");
            return Err(usage_error(ErrorKind::ArgumentConflict, message));
        }
    }
    Ok(())
}

fn is_guard(matches: &ArgMatches) -> bool {
    matches.try_contains_id("fail_on").unwrap_or_default()
}
