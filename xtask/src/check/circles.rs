//! Finds circles between the top-level modules of a crate: `a` uses `b`, and `b` uses `a`, directly or through others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use super::findings::Finding;
use super::module_paths::{CodePath, FilePaths};

/// A Rust file in a crate.
struct ModuleFile<'t> {
    file: &'t Path,
    /// The path of the file's module. It is empty for `lib.rs` and `main.rs`.
    module: Vec<&'t str>,
    content: FilePaths<'t>,
}

/// For each top-level module, the other ones that it uses, with the first place of use.
type Uses<'t> = BTreeMap<&'t str, BTreeMap<&'t str, (&'t Path, usize)>>;

/// Returns a finding for each use of a module that is a part of a circle.
pub(super) fn find_circles<'t>(files: impl Iterator<Item = (&'t Path, &'t str)>) -> Vec<Finding> {
    let mut crates = BTreeMap::<_, Vec<_>>::new();
    for (file, text) in files {
        if let Some((root, module)) = locate(file) {
            crates.entry(root).or_default().push(ModuleFile { file, module, content: FilePaths::read(text) });
        }
    }
    let mut findings = Vec::new();
    for files in crates.values() {
        let uses = find_uses(files);
        for (user, used) in &uses {
            for (module, (file, line)) in used {
                if let Some(way) = shortest_way(&uses, module, user) {
                    let rule = format!("the modules form a circle: {user} -> {}", way.join(" -> "));
                    findings.push(Finding::new(file, *line, rule));
                }
            }
        }
    }
    findings
}

/// Returns the root folder of the file's crate, and the path of the file's module.
fn locate(file: &Path) -> Option<(&Path, Vec<&str>)> {
    let is_root = |folder: &&Path| folder.ends_with("src") || folder.parent().is_some_and(|up| up.ends_with("src/bin"));
    let root = file.ancestors().skip(1).find(is_root)?;
    let names = file.strip_prefix(root).ok()?.iter().filter_map(|name| name.to_str());
    let module: Vec<_> = names.map(|name| name.trim_end_matches(".rs")).collect();
    match module[..] {
        ["bin", ..] => None,
        ["lib" | "main"] => Some((root, Vec::new())),
        _ => Some((root, module)),
    }
}

fn find_uses<'t>(files: &[ModuleFile<'t>]) -> Uses<'t> {
    let test_modules: Vec<_> = files
        .iter()
        .flat_map(|file| file.content.test_modules.iter().map(|name| [&file.module[..], &[*name]].concat()))
        .collect();
    let names = names_in_root(files);
    let mut uses = Uses::new();
    for file in files.iter().filter(|file| !test_modules.iter().any(|test| file.module.starts_with(test))) {
        let Some(&user) = file.module.first() else { continue };
        for path in &file.content.paths {
            let used = name_in_root(path, file.module.len()).and_then(|name| names.get(name));
            if let Some(used) = used.filter(|used| **used != user) {
                uses.entry(user).or_default().entry(used).or_insert((file.file, path.line));
            }
        }
    }
    uses
}

/// Returns the top-level module behind each name in the crate's root: the modules themselves, and what the root imports
/// from them.
fn names_in_root<'t>(files: &[ModuleFile<'t>]) -> BTreeMap<&'t str, &'t str> {
    let modules: BTreeSet<_> = files.iter().filter_map(|file| file.module.first().copied()).collect();
    let mut names = BTreeMap::new();
    let in_root = files.iter().filter(|file| file.module.is_empty()).flat_map(|file| &file.content.paths);
    for import in in_root.filter(|path| path.is_import && path.depth == 0) {
        let segments = import.segments.strip_prefix(&["crate"]).unwrap_or(&import.segments);
        let Some(&module) = segments.first().filter(|first| modules.contains(*first)) else { continue };
        if let [source @ .., "*"] = segments {
            let exported = files.iter().filter(|file| file.module == source).flat_map(|file| &file.content.exported);
            names.extend(exported.map(|name| (*name, module)));
        } else {
            names.insert(import.name, module);
        }
    }
    names.extend(modules.iter().map(|module| (*module, *module)));
    names
}

/// Returns the name that a path looks up in the crate's root. The path's file is `file_depth` modules below the root.
fn name_in_root<'t>(path: &CodePath<'t>, file_depth: usize) -> Option<&'t str> {
    let supers = path.segments.iter().take_while(|segment| **segment == "super").count();
    match path.segments[..] {
        ["crate", name, ..] => Some(name),
        _ if supers == file_depth + path.depth => path.segments.get(supers).copied(),
        _ => None,
    }
}

/// Returns the modules on the shortest way from `start` to `goal`, including both.
fn shortest_way<'t>(uses: &Uses<'t>, start: &'t str, goal: &str) -> Option<Vec<&'t str>> {
    let mut seen = BTreeSet::from([start]);
    let mut open = VecDeque::from([vec![start]]);
    while let Some(way) = open.pop_front() {
        let last = *way.last()?;
        if last == goal {
            return Some(way);
        }
        let next = uses.get(last).into_iter().flat_map(BTreeMap::keys).filter(|next| seen.insert(next));
        open.extend(next.map(|next| [&way[..], &[*next]].concat()));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(files: &[(&str, &str)]) -> Vec<String> {
        let files = files.iter().map(|(path, text)| (Path::new(path), *text));
        find_circles(files).iter().map(ToString::to_string).collect()
    }

    /// Returns whether the file closes a circle in a crate whose module `b` uses `a`.
    fn closes_circle(path: &str, text: &str) -> bool {
        let root = "mod a; mod b; pub use b::{Exported, inner::Old as New}; pub use self::b::all::*; pub struct Own;";
        let b = [("x/src/b.rs", "use crate::a::A;"), ("x/src/b/all.rs", "pub fn globbed() {}")];
        !find(&[("x/src/lib.rs", root), ("x/src/a.rs", "#[cfg(test)]\nmod fakes;"), b[0], b[1], (path, text)])
            .is_empty()
    }

    #[test]
    fn names_each_step_of_a_circle() {
        let files = [
            ("x/src/a.rs", "/* two\nlines */\nuse crate::b::B;"),
            ("x/src/b.rs", "use crate::c::C;"),
            ("x/src/c/inner.rs", "use crate::{a, d};"),
            ("x/src/d.rs", ""),
        ];
        assert_eq!(
            find(&files),
            [
                "x/src/a.rs:3: the modules form a circle: a -> b -> c -> a",
                "x/src/b.rs:1: the modules form a circle: b -> c -> a -> b",
                "x/src/c/inner.rs:1: the modules form a circle: c -> a -> b -> c",
            ]
        );
    }

    #[test]
    fn follows_every_way_to_name_a_module() {
        for text in [
            "use crate::b;",
            "use crate::{Own as Mine, a::{self, X}, b::{self, Y}};",
            "fn f() { crate::b::g::<u8>(); }",
            "use super::b::B;",
            "mod inner { use super::super::b::B; }",
            "use crate::Exported;",
            "use super::{New, Own};",
            "use crate::globbed;",
            "#[cfg(test)]\nfn test<A, B>() {}\nuse crate::b;",
            "struct S { #[cfg(test)] a: u8, b: crate::b::B }",
            "fn f<'a>(_: &'a str) -> [char; 2] { ['\"', '\\''] }\nuse crate::b;",
        ] {
            assert!(closes_circle("x/src/a.rs", text), "{text}");
        }
        assert!(closes_circle("x/src/a/inner.rs", "use super::super::b;"));
    }

    #[test]
    fn ignores_comments_strings_tests_and_other_crates() {
        for text in [
            "/// [`crate::b`]\n/* /* */ crate::b */",
            "const A: [&str; 2] = [\"\\\" crate::b\", r#\"\" crate::b\"#];",
            "#[cfg(test)]\nmod tests { fn f() {} use crate::b; }",
            "#[cfg(test)]\nuse crate::{b, Exported};",
            "mod inner { use super::b; }",
            "use other::b; use crate::Own; use crate::a::b;",
        ] {
            assert!(!closes_circle("x/src/a.rs", text), "{text}");
        }
        assert!(!closes_circle("x/src/a/inner.rs", "use super::b;"));
        for path in ["x/src/a/fakes.rs", "y/src/a.rs", "x/src/bin/tool/a.rs", "x/tests/a.rs"] {
            assert!(!closes_circle(path, "use crate::b;"), "{path}");
        }
    }
}
