//! Runs gofmt and `go vet`, eslint and `tsc --checkJs`, ruff and ty, and shellcheck on the files that are not exempt.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::setup::linters::{ESLINT_CONFIG, Linters};
use crate::shell;
use crate::test_programs::Tally;
use crate::workspace::Workspace;

/// The files that are older than these checks, by the end of their path. If one of them moves, change its entry. Add no
/// entries.
const EXEMPT: [&str; 13] = [
    ".ci/run",
    "lab/istio/app/main.go",
    "lab/istio/dns/main.go",
    "lab/store/collector/main.go",
    "page/www/classes.js",
    "page/www/detail.js",
    "page/www/filter.js",
    "page/www/flows.js",
    "page/www/graph.js",
    "page/www/impact.js",
    "page/www/list.js",
    "page/www/main.js",
    "page/www/why.js",
];

/// Runs one tool on files, whose paths are relative to a folder.
type Lint = fn(&Workspace, &Path, &[&Path]) -> Result<()>;

const LINTS: [(&str, Linters, Lint); 7] = [
    ("gofmt", Linters::Go, gofmt),
    ("go vet", Linters::Go, go_vet),
    ("eslint", Linters::JavaScript, eslint),
    ("tsc", Linters::JavaScript, tsc),
    ("ruff", Linters::Python, ruff),
    ("ty", Linters::Python, ty),
    ("shellcheck", Linters::Shell, shellcheck),
];

/// Runs each tool on its share of `files`. Installs a tool only if it has a file to check.
pub(super) fn check(workspace: &Workspace, files: &[(PathBuf, String)], tally: &mut Tally) {
    for (name, linters, lint) in LINTS {
        tally.run_item(name, || {
            let own = files.iter().filter(|(path, text)| linters_for(path, text) == Some(linters));
            let paths: Vec<_> = own.map(|(path, _)| &**path).collect();
            if paths.is_empty() {
                return Ok("no file to check".to_owned());
            }
            linters.ensure(workspace)?;
            lint(workspace, workspace.root(), &paths).map(|()| String::new())
        });
    }
}

fn is_exempt(path: &Path) -> bool {
    EXEMPT.iter().any(|end| path.ends_with(end))
}

/// Returns the linters that must check a file.
fn linters_for(path: &Path, text: &str) -> Option<Linters> {
    let interpreter = text.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or_default();
    let is_shell = interpreter.split([' ', '/']).any(|word| ["sh", "bash", "dash", "ksh"].contains(&word));
    match path.extension().and_then(|end| end.to_str()) {
        _ if is_exempt(path) => None,
        Some("go") => Some(Linters::Go),
        Some("js" | "mjs" | "cjs") => Some(Linters::JavaScript),
        Some("py") => Some(Linters::Python),
        Some("sh" | "bash") => Some(Linters::Shell),
        _ => is_shell.then_some(Linters::Shell),
    }
}

fn gofmt(workspace: &Workspace, root: &Path, files: &[&Path]) -> Result<()> {
    let mut gofmt = Linters::Go.command(workspace, "gofmt")?;
    let unformatted = shell::read_output(gofmt.arg("-l").args(files).current_dir(root))?;
    ensure!(unformatted.is_empty(), "run `gofmt -w` on these files:\n{}", unformatted.trim_end());
    Ok(())
}

/// Checks the packages of `files`, because `go vet` cannot check a part of a package.
fn go_vet(workspace: &Workspace, root: &Path, files: &[&Path]) -> Result<()> {
    for package in files.iter().filter_map(|file| file.parent()).collect::<BTreeSet<_>>() {
        let mut go = Linters::Go.command(workspace, "go")?;
        go.args(["vet", "."]).env("CGO_ENABLED", "0").env_remove("GOROOT");
        run_without_exempt(&mut go, &root.join(package))?;
    }
    Ok(())
}

fn eslint(workspace: &Workspace, root: &Path, files: &[&Path]) -> Result<()> {
    let mut eslint = Linters::JavaScript.command(workspace, "eslint")?;
    eslint.arg("--config").arg(Linters::JavaScript.folder(workspace).join(ESLINT_CONFIG));
    shell::run(eslint.args(["--max-warnings", "0"]).args(files).current_dir(root))
}

/// Checks the types in `files`. tsc also reports errors in the files that they import.
fn tsc(workspace: &Workspace, root: &Path, files: &[&Path]) -> Result<()> {
    let mut tsc = Linters::JavaScript.command(workspace, "tsc")?;
    tsc.args(["--allowJs", "--checkJs", "--noEmit", "--strict", "--skipLibCheck", "--pretty", "false"]);
    tsc.args(["--target", "es2025", "--module", "preserve", "--moduleDetection", "force"]);
    run_without_exempt(tsc.args(files), root)
}

fn ruff(workspace: &Workspace, root: &Path, files: &[&Path]) -> Result<()> {
    let mut ruff = Linters::Python.command(workspace, "ruff")?;
    shell::run(
        ruff.args(["check", "--isolated", "--no-cache", "--quiet", "--target-version", "py315"])
            .args(files)
            .current_dir(root),
    )
}

/// Checks the types in `files`. A file can import its neighbours, and the libraries that only the tests install.
fn ty(workspace: &Workspace, root: &Path, files: &[&Path]) -> Result<()> {
    let mut ty = Linters::Python.command(workspace, "ty")?;
    ty.args(["check", "--python-version", "3.15", "--output-format", "concise"]);
    let libraries = ["grpc", "grpc_health.**", "psycopg", "psycopg_pool", "pymemcache.**", "redis", "requests"];
    ty.args(["--config", &format!("analysis.replace-imports-with-any = {libraries:?}")]);
    for folder in files.iter().filter_map(|file| file.parent()).collect::<BTreeSet<_>>() {
        ty.arg("--extra-search-path").arg(root.join(folder));
    }
    shell::run(ty.args(files).current_dir(root))
}

fn shellcheck(workspace: &Workspace, root: &Path, files: &[&Path]) -> Result<()> {
    let mut shellcheck = Linters::Shell.command(workspace, "shellcheck")?;
    shell::run(shellcheck.arg("--norc").args(files).env_remove("SHELLCHECK_OPTS").current_dir(root))
}

/// Runs a tool in `folder`. Fails if the tool fails, unless all its messages are about exempt files.
fn run_without_exempt(tool: &mut Command, folder: &Path) -> Result<()> {
    let output = tool.current_dir(folder).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot start {}", tool.get_program().display()))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let (exempt, others) = split_messages(&text, folder);
    let is_clean = output.status.success() || (others.is_empty() && !exempt.is_empty());
    ensure!(is_clean, "{}:\n{}", output.status, others.join("\n"));
    Ok(())
}

/// Splits the output of `go vet` or tsc into the lines about exempt files and the other lines. A message begins with
/// the path of its file, and continues on indented lines.
fn split_messages<'t>(text: &'t str, folder: &Path) -> (Vec<&'t str>, Vec<&'t str>) {
    let is_progress = |line: &&str| line.starts_with("# ") || line.starts_with("go: downloading ");
    let mut is_about_exempt = false;
    text.lines().filter(|line| !is_progress(line)).partition(|line| {
        if !line.starts_with([' ', '\t']) {
            is_about_exempt = is_exempt(&folder.join(line.split([':', '(']).next().unwrap_or_default()));
        }
        is_about_exempt
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn selects_new_files_by_extension_or_interpreter() {
        let select = |path: &str, text: &str| linters_for(Path::new(path), text);
        assert_eq!(select("testing/lab/istio/app/new.go", ""), Some(Linters::Go));
        assert_eq!(select("tracer-cli/src/command/page/www/new.js", ""), Some(Linters::JavaScript));
        assert_eq!(select("a.sh", ""), Some(Linters::Shell));
        assert_eq!(select(".ci/new", "#!/usr/bin/env bash\n"), Some(Linters::Shell));
        assert_eq!(select("a.rs", "#![no_std]\n"), None);
        assert_eq!(select(".ci/run", "#!/bin/sh\n"), None);
        assert_eq!(select("moved/page/www/main.js", ""), None);
    }

    #[test]
    fn separates_the_messages_about_exempt_files() {
        let text = "# app\nwww/why.js(1,2): error\n  detail\nwww/new.js(3,4): error\n  more\nvet: broken\n";
        let (exempt, others) = split_messages(text, Path::new("page"));
        assert_eq!(exempt, ["www/why.js(1,2): error", "  detail"]);
        assert_eq!(others, ["www/new.js(3,4): error", "  more", "vet: broken"]);
    }

    /// Checks that the tool `name` accepts the file `path` with the text `good`, and rejects it with `bad`. The files
    /// `beside` exist in both cases.
    fn assert_judges(name: &str, path: &str, [good, bad]: [&str; 2], beside: &[(&str, &str)]) {
        let workspace = Workspace::current();
        let (_, linters, lint) = LINTS.into_iter().find(|(tool, ..)| *tool == name).unwrap();
        linters.ensure(&workspace).unwrap();
        let root = std::env::temp_dir().join(format!("xtask-lint-{}-{}", std::process::id(), name.replace(' ', "-")));
        let results = [good, bad].map(|text| {
            for (path, text) in beside.iter().chain([&(path, text)]) {
                fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
                fs::write(root.join(path), text).unwrap();
            }
            lint(&workspace, &root, &[Path::new(path)])
        });
        fs::remove_dir_all(&root).unwrap();
        assert!(matches!(results, [Ok(()), Err(_)]), "{name}: {results:?}");
    }

    #[test]
    #[ignore = "full: downloads Go"]
    fn the_go_linters_judge_only_new_files() {
        let printing = |function: &str, verb: &str| {
            format!("package main\n\nimport \"fmt\"\n\nfunc {function}() {{\n\tfmt.Printf(\"%{verb}\", 1)\n}}\n")
        };
        let old = printing("main", "s");
        let beside = [("lab/istio/go.mod", "module example\n\ngo 1.27.0\n"), ("lab/istio/app/main.go", &old)];
        let good = printing("show", "d");
        assert_judges("gofmt", "lab/istio/app/new.go", [&good, &good.replace('\t', "  ")], &beside);
        assert_judges("go vet", "lab/istio/app/new.go", [&good, &printing("show", "s")], &beside);
    }

    #[test]
    #[ignore = "full: downloads Node.js, eslint and TypeScript"]
    fn the_javascript_linters_judge_only_new_files() {
        let beside = [("page/www/why.js", "export function count(unused) { (1).missing(); return 1; }\n")];
        let good = "import { count } from \"./why.js\";\ndocument.title = count(0).toFixed();\n";
        assert_judges("eslint", "page/www/new.js", [good, &format!("{good}const unused = 1;\n")], &beside);
        assert_judges("tsc", "page/www/new.js", [good, &good.replace("toFixed", "toUpperCase")], &beside);
    }

    #[test]
    #[ignore = "full: downloads ruff"]
    fn ruff_finds_an_unknown_name() {
        assert_judges("ruff", "new.py", ["print(1)\n", "print(one)\n"], &[]);
    }

    #[test]
    #[ignore = "full: downloads ty"]
    fn ty_finds_a_wrong_type_from_a_neighbour() {
        let [good, bad] = ["bit_length", "upper"].map(|method| format!("from old import ONE\nONE.{method}()\n"));
        assert_judges("ty", "load/new.py", [&good, &bad], &[("load/old.py", "ONE: int = 1\n")]);
    }

    #[test]
    #[ignore = "full: downloads shellcheck"]
    fn shellcheck_finds_a_missing_quote() {
        assert_judges("shellcheck", "new.sh", ["#!/bin/sh\nls \"$1\"\n", "#!/bin/sh\nls $1\n"], &[]);
    }
}
