//! `ozone man-pages`: writes a manual page for each command.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Args, Command};
use clap_mangen::Man;

/// The arguments of `ozone man-pages`.
#[derive(Args, Debug)]
pub struct ManPages {
    /// Directory for the pages, such as ~/.local/share/man/man1; created if it is missing
    directory: PathBuf,
}

impl ManPages {
    /// Writes the pages of `program` and of all its subcommands.
    #[expect(clippy::disallowed_methods, reason = "the directory is the user's, not the cluster's")]
    pub fn run(&self, program: Command) -> Result<ExitCode> {
        let mut program = program.disable_help_subcommand(true);
        program.build();
        std::fs::create_dir_all(&self.directory)
            .and_then(|()| write_pages(&program, &self.directory))
            .with_context(|| format!("failed to write the manual pages to `{}`", self.directory.display()))?;
        Ok(ExitCode::SUCCESS)
    }
}

fn write_pages(command: &Command, directory: &Path) -> std::io::Result<()> {
    let title = command.get_display_name().unwrap_or(command.get_name()).to_uppercase();
    let version = env!("CARGO_PKG_VERSION");
    // An empty date would shift the later fields of the title line. `\&` is a character of zero width.
    let page = Man::new(command.clone()).title(title).date(r"\&").source(format!("O3 {version}")).manual("O3 manual");
    page.generate_to(directory)?;
    command.get_subcommands().filter(|child| !child.is_hide_set()).try_for_each(|child| write_pages(child, directory))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn each_listed_subcommand_has_a_page() {
        let directory = tempfile::tempdir().unwrap();
        let code = ManPages { directory: directory.path().join("man1") }.run(crate::Cli::command()).unwrap();
        assert_eq!(code, std::process::ExitCode::SUCCESS);
        let read = |name: &str| {
            let page = std::fs::read_to_string(directory.path().join(format!("man1/{name}.1")));
            page.unwrap_or_else(|error| panic!("{name}: {error}")).replace(r"\-", "-")
        };

        let mut pending = vec!["ozone".to_owned()];
        let mut visited = Vec::new();
        while let Some(name) = pending.pop() {
            let page = read(&name);
            let listed = page.lines().filter(|line| line.starts_with(&format!("{name}-")));
            pending.extend(listed.filter_map(|line| line.strip_suffix("(1)")).map(str::to_owned));
            visited.push(name);
        }
        assert_eq!(visited.len(), std::fs::read_dir(directory.path().join("man1")).unwrap().count());
        assert!(read("ozone-sh-key-put").contains("ozone sh key put"));
    }
}
