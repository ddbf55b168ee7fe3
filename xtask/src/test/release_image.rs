//! Tests the image that `cargo xtask image` builds: its size, and that commands work with only the image's files.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::image;
use crate::page::fetch_page;
use crate::shell;
use crate::test_programs::Tally;
use crate::workspace::{Profile, Workspace};

/// The budget of the archive in bytes. It is low, because every node of a large cluster downloads the image.
const MAX_SIZE: u64 = 15_000_000;

/// The folder with the files that `COMMANDS` name.
const FILES: &str = "testing/data/released";

/// The commands that need neither a node nor a daemon, with their exit statuses.
const COMMANDS: [(&str, i32); 10] = [
    ("--version", 0),
    ("explain --facts cluster.yaml --from shop/cart --to http://web.shop:8080/", 0),
    ("why shop/web --tape 7e8ff8f2/format-4.tape --output json", 0),
    ("observe --journal journal.jsonl --output json", 0),
    ("replay 7e8ff8f2/format-4.tape", 0),
    ("analyze -f 7e8ff8f2/manifests.yaml", 1),
    ("impact --tape 7e8ff8f2/permissive.tape -f 7e8ff8f2/strict.yaml --output json", 1),
    ("install --offline --image registry.example.com/mesh-tracer:1", 0),
    ("rbac", 0),
    ("completions bash", 0),
];

pub(super) fn test_image(workspace: &Workspace, archive: &Path) -> Result<Tally> {
    let mut tally = Tally::default();
    tally.run_item("size", || {
        let size = fs::metadata(archive).context("cannot read the size of the image")?.len();
        ensure!(size <= MAX_SIZE, "the image has {size} bytes, and its budget is {MAX_SIZE}; see CONTRIBUTING.md");
        Ok(format!("{size} bytes"))
    });
    let debug_program = workspace.build_programs(Profile::Dev, &["mesh-tracer"])?.join("mesh-tracer");
    let root = archive.with_extension("tested");
    image::create_empty_folder(&root)?;
    let contents = [archive.with_extension("root"), workspace.root().join(FILES)].map(|folder| folder.join("."));
    shell::run(Command::new("cp").arg("--archive").args(contents).arg(&root))?;
    for (line, status) in COMMANDS {
        tally.run_item(line, || compare_programs(&root, &debug_program, line, status).map(|()| String::new()));
    }
    tally.run_item("page", || {
        let [inside, outside] = create_commands(&root, &debug_program)?;
        let tape = "7e8ff8f2/format-4.tape";
        ensure!(fetch_page(inside, tape)? == fetch_page(outside, tape)?, "the image serves another page");
        Ok(String::new())
    });
    Ok(tally)
}

/// Returns commands for the program inside the image, and for the debug program with the same files.
fn create_commands(root: &Path, debug_program: &Path) -> Result<[Command; 2]> {
    let mut inside = Command::new(shell::find_program("chroot").context("cannot find chroot")?);
    inside.arg(root).arg("/mesh-tracer");
    Ok([inside, Command::new(debug_program)].map(|mut command| {
        command.current_dir(root).env_clear();
        command
    }))
}

/// Fails unless a command prints the same inside the image as with the debug program, which all other tests check.
fn compare_programs(root: &Path, debug_program: &Path, line: &str, status: i32) -> Result<()> {
    let run = |mut command: Command| -> Result<Vec<u8>> {
        let output = command.args(line.split(' ')).stdin(Stdio::null()).output()?;
        ensure!(output.status.code() == Some(status), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    };
    let [inside, outside] = create_commands(root, debug_program)?.map(run);
    let (inside, outside) = (inside.context("in the image")?, outside.context("with the debug program")?);
    ensure!(!inside.is_empty() && inside == outside, "the image prints:\n{}", String::from_utf8_lossy(&inside));
    Ok(())
}
