//! Shell completions and man pages, generated from the command line definition and the key table.

use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_complete::Shell;
use mainstem_config as config;

use crate::exit::{Exit, Failure};

/// `mainstem completions`.
#[derive(Clone, Debug, Args)]
pub struct Completions {
    shell: Shell,
}

/// `mainstem man`.
#[derive(Clone, Debug, Args)]
pub struct Man {
    /// Output directory; created if missing
    #[arg(value_name = "directory")]
    folder: PathBuf,
}

impl Completions {
    /// Generates the completion script.
    pub fn script(&self, mut command: Command) -> String {
        let mut script = Vec::new();
        let name = command.get_name().to_owned();
        clap_complete::generate(self.shell, &mut command, name, &mut script);
        String::from_utf8_lossy(&script).into_owned()
    }
}

impl Man {
    /// Writes a page for each command, and one for the configuration file.
    pub fn write(&self, command: Command) -> Result<Exit, Failure> {
        write(&self.folder, command).map(|()| Exit::Ok).map_err(|error| {
            Failure::new(
                Exit::CannotCreate,
                format!("cannot write man pages to {}: {error}", self.folder.display()),
            )
        })
    }
}

fn write(dir: &Path, command: Command) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    std::fs::write(dir.join("mainstem.yaml.5"), config::man_page())?;
    clap_mangen::generate_to(command, dir)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_man_page() {
        let dir = tempfile::tempdir().unwrap();
        let man = Man {
            folder: dir.path().join("man1"),
        };
        man.write(crate::cli::command()).unwrap();
        let page = |name: &str| std::fs::read_to_string(man.folder.join(name)).unwrap();
        for command in crate::cli::command().get_subcommands() {
            let page = page(&format!("mainstem-{}.1", command.get_name()));
            assert!(page.contains(".SH SYNOPSIS"), "{page}");
        }
        assert!(page("mainstem-kv-get.1").contains("revision"));
        assert!(page("mainstem.yaml.5").contains("nats.max_payload"));
    }

    #[test]
    fn error_names_the_directory_that_cannot_be_created() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let man = Man {
            folder: file.path().join("man"),
        };
        let failure = man.write(crate::cli::command()).unwrap_err();
        assert_eq!(failure.exit, Exit::CannotCreate);
        assert!(failure.to_string().contains(&*man.folder.to_string_lossy()));
    }
}
