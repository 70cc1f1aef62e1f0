//! `completion SHELL`, `man DIR`: generated from the definition of the command line.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;

use crate::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Print the script that completes commands and options in a shell
    Completion {
        /// The shell that loads the script
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// Directory for the pages, such as ~/.local/share/man/man1
        dir: PathBuf,
    },
}

pub(crate) fn run(verb: Verb, mut command: Command) -> Result<(), Failure> {
    match verb {
        Verb::Completion { shell } => {
            // The generator panics if a write fails.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "flotilla", &mut script);
            io::stdout().write_all(&script).map_err(Failure::io("stdout"))
        }
        Verb::Man { dir } => {
            command = command.disable_help_subcommand(true);
            command.build();
            let written = std::fs::create_dir_all(&dir).and_then(|()| write_pages(&command, &dir));
            written.map_err(Failure::io(dir.display().to_string()))
        }
    }
}

fn write_pages(command: &Command, dir: &Path) -> io::Result<()> {
    let source = concat!("Flotilla ", env!("CARGO_PKG_VERSION"));
    Man::new(command.clone()).source(source).generate_to(dir)?;
    let mut shown = command.get_subcommands().filter(|verb| !verb.is_hide_set());
    shown.try_for_each(|verb| write_pages(verb, dir))
}
