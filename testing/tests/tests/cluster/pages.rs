//! Reads the commands and settings that the documentation gives to users.

use std::fs;

use tracer_harness::workspace::Workspace;

/// Returns the commands below a heading of a page, without their comments.
pub(crate) fn documented_commands(page: &str, heading: &str) -> Vec<String> {
    let text = read_page(page);
    let below = text.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("{page} has no {heading}")).1;
    let section = below.split("\n## ").next().unwrap_or_default();
    let lines = section.split("```").skip(1).step_by(2).flat_map(str::lines);
    let is_command =
        |line: &&str| ["cargo ", "helm ", "kubectl ", "ln ", "mesh-tracer "].iter().any(|word| line.starts_with(word));
    lines.filter(is_command).map(|line| line.split(" #").next().unwrap_or_default().trim().to_owned()).collect()
}

/// Returns the first code block whose language and text begin with `start`.
pub(crate) fn documented_block(page: &str, start: &str) -> String {
    let text = read_page(page);
    let block = text.split("```").skip(1).step_by(2).find(|block| block.starts_with(start));
    block.unwrap_or_else(|| panic!("{page} has no block {start:?}")).split_once('\n').unwrap().1.to_owned()
}

fn read_page(page: &str) -> String {
    fs::read_to_string(Workspace::current().root().join(page)).unwrap()
}
