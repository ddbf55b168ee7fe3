//! The linters for Go, JavaScript, Python and shell scripts. Each is installed when it is first needed.
//!
//! The pinned packages are for x86-64. On other machines, `go`, `gofmt`, `node`, `npm` and `shellcheck` must be
//! on the PATH.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::downloads::{self, Download};
use super::{InstallStamp, move_into_place};
use crate::shell;
use crate::workspace::Workspace;

/// The linters of one language.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Linters {
    /// `go` and `gofmt`.
    Go,
    /// `eslint` and `tsc`.
    JavaScript,
    /// `ruff`, and the type checker `ty`.
    Python,
    /// `shellcheck`.
    Shell,
}

/// The Go module that contains the toolchain. It is a ZIP file, so Go is not needed to install it.
const GO: [Download; 1] = [Download {
    url: "https://proxy.golang.org/golang.org/toolchain/@v/v0.0.1-go1.27.5.linux-amd64.zip",
    sha256: "4759eb3a2fe575e774414e1d470f4ba6306dabcd41721064d788ef09836a1476",
}];
const GO_ROOT: &str = "golang.org/toolchain@v0.0.1-go1.27.5.linux-amd64";

/// Node.js and the libraries that it loads.
pub(super) const NODE: [Download; 15] = [
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/nodejs-26.10.0-ha5cdc1e_0.conda",
        sha256: "ea1ae98c7352198d6d6a4027f4a60d2b634e05d5fd6f0b97e72fc6c16712b2c7",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/c-ares-1.34.8-hebe6cf0_2.conda",
        sha256: "9c37cc233238adf366ea75b0e845662a5be07ceadf62e458183516369340274b",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/icu-78.3-py310h44b86e0_2.conda",
        sha256: "9f07834f0c546ab14d885ce0366285f61f44e326c0edd1fc63b8294e113ae432",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libabseil-20260526.0-cxx17_h0dc7533_3.conda",
        sha256: "24708450d80f4d542fc357c941909446e0b6caffb8baca478a0da1f74820e688",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libbrotlicommon-1.2.1-h39a168f_0.conda",
        sha256: "8eccfbfdb8ecba32eabfb6ee92f70e818e5f3a35a01c507f7b6bd56e00e4c617",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libbrotlidec-1.2.1-ha411449_0.conda",
        sha256: "4b4bda6f70ad511bdff95fdd958dca74b6e0534ae335ddcb1d8c6569774d2429",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libbrotlienc-1.2.1-h018ffa1_0.conda",
        sha256: "61974cf9bb07115ed6725dacf83d0d985443d78dd123cc4f2758856fda5376ec",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libgcc-16.2.0-ha9f2e26_7.conda",
        sha256: "e031634c3a928f9594eba868bc46ef5230d6571a364a0c63215b06c4563bfcea",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libnghttp2-1.68.1-h74cf4be_1.conda",
        sha256: "11a2f54a6f391e25738bce0023e6ef499600147bbcf21c1fa69d2e251b03cc6a",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libsqlite-3.54.1-h13e7031_0.conda",
        sha256: "07b3c98282022f05781122d073f84e944bfb4299946e8457ece3ce6c384ff78e",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libstdcxx-16.2.0-h934c35e_7.conda",
        sha256: "fa7018298629fc429971fffd6ecba3d27a7b02e4e890d6a93ea01ffebe8cb745",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libuv-1.52.1-h280c20c_1.conda",
        sha256: "67761d0206f84140047a367eaf9befe03a7e157a29ee25aee0047b40801cc6b6",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libzlib-1.3.2-h25fd6f3_3.conda",
        sha256: "eb8a0db0aa570124f7d2a93d7c7f596e3390df5e047818d873baad32985fc736",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/openssl-3.6.5-h781a0a9_0.conda",
        sha256: "9c1533f1cf784f0e250919c0c9762d0b0e6bc727a79290ffb7cea1ceca1d038c",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/zstd-1.5.7-hb78ec9c_7.conda",
        sha256: "47d682b9f6d6ec9eb1a6e6c3e75ea6273e899e78fb7fc59f81d39745009fbc60",
    },
];

const SHELLCHECK: [Download; 1] = [Download {
    url: "https://conda.anaconda.org/conda-forge/linux-64/shellcheck-0.11.0-ha770c72_1.conda",
    sha256: "09335c4ce927c3c47ffbe4f13c18b21cc0bf7b661dba8f7caba699f9e9f26bf3",
}];

const RUFF: &str = "ruff==0.17.9";
const TY: &str = "ty==1.6.0";

/// The files that pin eslint and TypeScript.
const NPM_FILES: [(&str, &str); 2] = [
    ("package.json", include_str!("../../linters/package.json")),
    ("package-lock.json", include_str!("../../linters/package-lock.json")),
];

/// The name of the file with `ESLINT_RULES`. It must be beside the packages that it imports.
pub(crate) const ESLINT_CONFIG: &str = "eslint.config.mjs";
const ESLINT_RULES: &str = r#"import js from "@eslint/js";
import globals from "globals";

export default [js.configs.recommended, { languageOptions: { globals: globals.browser }, rules: { eqeqeq: "error" } }];
"#;

impl Linters {
    /// Installs the linters if they are missing.
    pub(crate) fn ensure(self, workspace: &Workspace) -> Result<()> {
        let (name, packages, programs) = self.contents();
        if !downloads::HAS_CONDA_PACKAGES {
            for program in programs {
                ensure!(
                    shell::is_on_path(program),
                    "the package of {program} is for x86-64; put {program} on the PATH"
                );
            }
        }
        let files: &[_] = match self {
            Self::JavaScript => &[NPM_FILES[0], NPM_FILES[1], (ESLINT_CONFIG, ESLINT_RULES)],
            Self::Python => &[("ruff.txt", RUFF), ("ty.txt", TY)],
            Self::Go | Self::Shell => &[],
        };
        let inputs = packages.iter().map(|package| package.sha256).chain(files.iter().map(|(_, text)| *text));
        let stamp = InstallStamp::new(workspace, name, inputs.collect());
        if stamp.is_current() && self.folder(workspace).is_dir() {
            return Ok(());
        }
        eprintln!("setup: the linters for {self:?} files");
        let build_folder = downloads::create_build_folder(workspace, name)?;
        if self == Self::Python {
            super::prebuilt::unpack_wheels(&[RUFF, TY], &build_folder)?;
        } else if self == Self::Go && downloads::HAS_CONDA_PACKAGES {
            unpack_go(&build_folder)?;
        } else if downloads::HAS_CONDA_PACKAGES {
            downloads::unpack_conda(packages, &build_folder)?;
        }
        for (file, text) in files {
            fs::write(build_folder.join(file), text).with_context(|| format!("cannot write {file}"))?;
        }
        if self == Self::JavaScript {
            let mut npm = command_in(&build_folder, "npm")?;
            shell::read_output(
                npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(&build_folder),
            )?;
        }
        move_into_place(&build_folder, &self.folder(workspace))?;
        stamp.write()
    }

    /// Returns the folder in which the linters are installed.
    pub(crate) fn folder(self, workspace: &Workspace) -> PathBuf {
        workspace.tools().join(self.contents().0)
    }

    /// Returns a command that runs one of the installed programs.
    pub(crate) fn command(self, workspace: &Workspace, program: &str) -> Result<Command> {
        command_in(&self.folder(workspace), program)
    }

    /// Returns the name of the folder, the pinned packages, and the programs that are needed from them.
    fn contents(self) -> (&'static str, &'static [Download], &'static [&'static str]) {
        match self {
            Self::Go => ("lint-go", &GO, &["go", "gofmt"]),
            Self::JavaScript => ("lint-javascript", &NODE, &["node", "npm"]),
            Self::Python => ("lint-python", &[], &[]),
            Self::Shell => ("lint-shell", &SHELLCHECK, &["shellcheck"]),
        }
    }
}

/// Unpacks the toolchain to `folder/go`, and links its programs as `folder/bin`.
fn unpack_go(folder: &Path) -> Result<()> {
    let archive = downloads::download(&GO[0], folder)?;
    downloads::unzip(&archive, "*", folder)?;
    fs::remove_file(&archive).with_context(|| format!("cannot remove {}", archive.display()))?;
    let root = folder.join("go");
    move_into_place(&folder.join(GO_ROOT), &root)?;
    // The files of a module need not have permissions.
    shell::run(Command::new("chmod").args(["-R", "+x", "bin", "pkg/tool"]).current_dir(root))?;
    shell::run(Command::new("ln").args(["-s", "go/bin", "bin"]).current_dir(folder))
}

/// Returns a command whose PATH begins with the programs in `folder`.
pub(super) fn command_in(folder: &Path, program: &str) -> Result<Command> {
    let own = ["bin", "node_modules/.bin"].map(|programs| folder.join(programs));
    let path = std::env::join_paths(own.into_iter().chain(shell::search_path()));
    let mut command = Command::new(program);
    command.env("PATH", path.context("cannot set PATH: a folder has a colon in its name")?);
    Ok(command)
}
