//! `kvorum completions` and `kvorum man`: files generated from the command-line definition.

use std::io;
use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command, value_parser};
use clap_complete::Shell;

#[derive(Debug)]
pub enum Reference {
    Completions(Shell),
    /// A man page for each subcommand, in this directory.
    ManPages(PathBuf),
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write man pages to {}: {cause}", directory.display())]
pub struct ManError {
    directory: PathBuf,
    cause: io::Error,
}

pub(super) fn commands() -> [Command; 2] {
    let shell = Arg::new("shell").value_name("SHELL").required(true).ignore_case(true);
    let directory = Arg::new("directory").value_name("DIR").required(true).value_parser(value_parser!(PathBuf));
    [
        Command::new("completions")
            .about("Prints a shell's completion script")
            .after_help("Example:\n  source <(kvorum completions bash)")
            .arg(shell.value_parser(value_parser!(Shell)).help("The shell")),
        Command::new("man")
            .about("Writes the man pages to a directory")
            .after_help("Example:\n  kvorum man ~/.local/share/man/man1")
            .arg(directory.help("The directory; it is created if necessary")),
    ]
}

impl Reference {
    pub(super) fn completions(matches: &ArgMatches) -> Self {
        Self::Completions(*matches.get_one("shell").expect("required"))
    }

    pub(super) fn man_pages(matches: &ArgMatches) -> Self {
        Self::ManPages(matches.get_one::<PathBuf>("directory").expect("required").clone())
    }

    /// Generates the reference for `command`, and returns the text to print.
    pub fn generate(&self, mut command: Command) -> Result<String, ManError> {
        match self {
            Self::Completions(shell) => {
                let mut script = Vec::new();
                clap_complete::generate(*shell, &mut command, "kvorum", &mut script);
                Ok(String::from_utf8_lossy(&script).into_owned())
            }
            Self::ManPages(directory) => std::fs::create_dir_all(directory)
                .and_then(|()| clap_mangen::generate_to(command, directory))
                .map(|()| String::new())
                .map_err(|cause| ManError { directory: directory.clone(), cause }),
        }
    }
}
