//! `--execute` and `--interactive`, which run several commands of one tool in one process.

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::exit::{self, Usage};

/// LIMIT: bytes in one line of the interactive shell.
const LINE_MAX: u64 = 1 << 20;

// The options that take the place of a subcommand.
#[derive(Args, Debug)]
pub struct BatchArgs {
    /// Run this quoted command; if the option is repeated, stop at the first command that fails
    #[arg(long, value_name = "COMMAND")]
    execute: Vec<OsString>,
    /// Read commands from stdin, one per line, until `exit`
    #[arg(long, conflicts_with = "execute")]
    interactive: bool,
}

impl BatchArgs {
    /// Rejects these options on a command line that has a subcommand.
    pub fn require_absent(&self) -> Result<(), Usage> {
        match self.execute.is_empty() && !self.interactive {
            true => Ok(()),
            false => Err(Usage("--execute and --interactive cannot be combined with a subcommand".into())),
        }
    }
}

/// A command line with `--execute` or `--interactive`.
#[derive(Default)]
pub struct Batch {
    /// The other words, which precede each command.
    prefix: Vec<OsString>,
    lines: Vec<Vec<u8>>,
    is_interactive: bool,
}

impl Batch {
    /// Finds the options in a command line that is valid except that it has no subcommand.
    pub fn find(words: &[OsString]) -> Option<Self> {
        let mut batch = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match (word.as_bytes(), word.as_bytes().strip_prefix(b"--execute=")) {
                (_, Some(line)) => batch.lines.push(line.to_vec()),
                (b"--execute", _) => batch.lines.push(words.next()?.as_bytes().to_vec()),
                (b"--interactive", _) => batch.is_interactive = true,
                _ => batch.prefix.push(word.clone()),
            }
        }
        (batch.is_interactive || !batch.lines.is_empty()).then_some(batch)
    }

    /// Passes the full command line of each command to `run`. `tool` is the prompt.
    pub fn run(&self, tool: &str, run: impl Fn(&[OsString]) -> ExitCode) -> Result<ExitCode> {
        if self.is_interactive {
            ensure!(self.lines.is_empty(), Usage("--interactive cannot be combined with --execute".into()));
            return self.interact(tool, run);
        }
        let commands = self.lines.iter().map(|line| self.words(line)).collect::<Result<Vec<_>>>()?;
        Ok(commands.iter().map(|words| run(words)).find(|code| *code != ExitCode::SUCCESS).unwrap_or_default())
    }

    /// Continues after a failure. A script on stdin then ends with the exit code of its last failed command.
    fn interact(&self, tool: &str, run: impl Fn(&[OsString]) -> ExitCode) -> Result<ExitCode> {
        let is_terminal = io::stdin().is_terminal();
        let mut outcome = ExitCode::SUCCESS;
        loop {
            if is_terminal {
                write!(io::stderr(), "{tool}> ")?;
            }
            let mut line = Vec::new();
            io::stdin().lock().take(LINE_MAX + 1).read_until(b'\n', &mut line).context("failed to read a command")?;
            ensure!(line.len() as u64 <= LINE_MAX, Usage(format!("a command is longer than {LINE_MAX} bytes")));
            if line.is_empty() || matches!(line.trim_ascii(), b"exit" | b"quit") {
                return Ok(outcome);
            }
            let code = match self.words(line.trim_ascii()) {
                Ok(words) if words.len() == self.prefix.len() => continue,
                Ok(words) => run(&words),
                Err(error) => exit::report(tool, &error),
            };
            if !is_terminal && exit::is_signal(code) {
                return Ok(code);
            }
            if !is_terminal && code != ExitCode::SUCCESS {
                outcome = code;
            }
        }
    }

    /// Splits a line as a POSIX shell does, but expands nothing.
    fn words(&self, line: &[u8]) -> Result<Vec<OsString>> {
        let invalid = || Usage(format!("`{}` has an unfinished quote or escape", String::from_utf8_lossy(line)));
        let words = shlex::bytes::split(line).ok_or_else(invalid)?;
        Ok(self.prefix.iter().cloned().chain(words.into_iter().map(OsString::from_vec)).collect())
    }
}
