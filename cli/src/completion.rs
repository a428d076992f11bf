//! `ozone completion`: prints a shell completion script.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, ValueEnum};

/// The arguments of `ozone completion`.
#[derive(Args, Debug)]
pub struct Completion {
    /// Shell to generate the script for
    #[arg(value_enum)]
    shell: Shell,
    /// Program whose commands and options the script completes
    #[arg(long, value_enum, default_value = "ozone")]
    program: Program,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// The names under which the binary can be invoked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Program {
    /// The `ozone` command
    Ozone,
    /// The `ozone-sh` command, which is the same as `ozone sh`
    OzoneSh,
}

impl Completion {
    /// Prints the completion script. `command` returns the clap definition of a program.
    pub fn run(&self, command: impl FnOnce(Program) -> clap::Command) -> Result<ExitCode> {
        let mut command = command(self.program);
        let name = command.get_name().to_owned();
        let shell = match self.shell {
            Shell::Bash => clap_complete::Shell::Bash,
            Shell::Zsh => clap_complete::Shell::Zsh,
            Shell::Fish => clap_complete::Shell::Fish,
        };
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut command, name, &mut script);
        io::stdout().write_all(&script)?;
        Ok(ExitCode::SUCCESS)
    }
}
