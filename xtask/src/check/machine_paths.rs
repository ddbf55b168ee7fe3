//! Finds paths and hosts that exist only on this machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::findings::Finding;
use crate::shell;

/// Folders at `/` whose content differs between machines.
const HOME_FOLDERS: [&str; 2] = ["root", "home"];

/// Public hosts. Files may name them even if they occur in this machine's settings of apt or pip.
const PUBLIC_HOSTS: [&str; 6] = ["debian.org", "crates.io", "pypi.org", "pythonhosted.org", "ubuntu.com", "github.com"];

/// Paths and hosts that exist only on this machine. No file may name them.
pub(super) struct MachinePaths {
    /// The forbidden texts: the home folders, the folder of this checkout, and the private hosts that this machine's
    /// package managers use.
    unwanted: Vec<String>,
}

impl MachinePaths {
    /// Collects the forbidden texts. `settings` is the configuration of apt and pip on this machine.
    pub(super) fn new(checkout: &Path, settings: &str) -> Self {
        let hosts = settings.split_whitespace().filter_map(host_of).filter(|host| !is_public(host)).map(str::to_owned);
        let mut unwanted: Vec<_> = HOME_FOLDERS.iter().map(|home| format!("/{home}/")).chain(hosts).collect();
        unwanted.push(format!("{}/", checkout.display()));
        unwanted.sort();
        unwanted.dedup();
        Self { unwanted }
    }

    pub(super) fn findings(&self, file: &Path, text: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (number, line) in text.lines().enumerate() {
            for unwanted in self.unwanted.iter().filter(|unwanted| line.contains(unwanted.as_str())) {
                let rule = format!("`{unwanted}` exists only on this machine; find it at run time, or remove it");
                findings.push(Finding::new(file, number + 1, rule));
            }
        }
        findings
    }
}

/// Returns the host of a URL, without user, port and path.
fn host_of(word: &str) -> Option<&str> {
    let (_, rest) = word.split_once("://")?;
    let authority = rest.split(['/', '\'', '"']).next()?;
    let host = authority.rsplit('@').next()?.split(':').next()?;
    (host.contains('.')).then_some(host)
}

fn is_public(host: &str) -> bool {
    PUBLIC_HOSTS
        .iter()
        .any(|public| host == *public || host.strip_suffix(public).is_some_and(|rest| rest.ends_with('.')))
}

/// Returns the settings of pip and apt on this machine, and skips unreadable ones. The settings may name private hosts,
/// such as a company's mirror. The check "machine paths" searches the repository for these hosts.
pub(super) fn package_settings() -> String {
    let mut settings =
        shell::read_output(Command::new("python3").args(["-m", "pip", "config", "list"])).unwrap_or_default();
    let mut open = vec![PathBuf::from("/etc/apt/sources.list"), PathBuf::from("/etc/apt/sources.list.d")];
    while let Some(path) = open.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => open.extend(entries.flatten().map(|entry| entry.path())),
            Err(_) => settings.push_str(&fs::read_to_string(&path).unwrap_or_default()),
        }
        settings.push('\n');
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_mirrors_of_this_machine() {
        let settings =
            "URIs: https://user:pass@mirror.corp.example:443/debian\ndeb http://deb.debian.org/debian x main";
        let places = MachinePaths::new(Path::new("/src/mesh"), settings);
        let found = places.findings(Path::new("a.sh"), "# ok http://deb.debian.org\ncurl mirror.corp.example/x\n");
        assert_eq!(found.len(), 1);
        assert!(found[0].to_string().starts_with("a.sh:2: `mirror.corp.example`"), "{}", found[0]);
    }

    #[test]
    fn finds_home_folders_and_the_checkout() {
        let places = MachinePaths::new(Path::new("/src/mesh"), "");
        // The path of the home folder is built from two parts. As one literal, it would make this file fail the check.
        let text = format!("cd /{}/x\ncd /src/mesh/y\ncd /tmp/z\n", "root");
        assert_eq!(places.findings(Path::new("a.sh"), &text).iter().map(|f| f.line).collect::<Vec<_>>(), [1, 2]);
    }
}
