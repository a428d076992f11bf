//! Prompts the user for confirmation before a destructive command.

use std::io::{self, IsTerminal, Write};

use anyhow::{Result, bail};

use crate::exit::Usage;

/// Shows `prompt` and returns whether the user typed `yes`; `None` if standard input is not a terminal.
pub fn prompt_yes(prompt: &str) -> io::Result<Option<bool>> {
    if !io::stdin().is_terminal() {
        return Ok(None);
    }
    read_yes(prompt)
}

/// Like [`prompt_yes`], but also takes the answer from a pipe.
pub fn read_yes(prompt: &str) -> io::Result<Option<bool>> {
    write!(io::stderr(), "{prompt} Type `yes` to confirm: ")?;
    io::stderr().flush()?;
    let mut input = String::new();
    io::stdin().read_line(&mut input)?;
    Ok(Some(input.trim() == "yes"))
}

/// Describes the `effect` of a command and returns once the user has confirmed it.
///
/// # Errors
/// Returns [`Usage`] if standard input is not a terminal, and another error if the user does not type `yes`.
pub fn confirm(effect: &str) -> Result<()> {
    match prompt_yes(&format!("{effect}. Continue?"))? {
        Some(true) => Ok(()),
        Some(false) => bail!("canceled; nothing was changed"),
        None => Err(Usage(format!("{effect}. Pass --yes to confirm")).into()),
    }
}

/// Like [`confirm`], for a command that is connected. It waits on another thread, so that Ctrl-C ends the command.
///
/// # Errors
/// See [`confirm`].
pub async fn confirm_async(effect: String) -> Result<()> {
    tokio::task::spawn_blocking(move || confirm(&effect)).await?
}
