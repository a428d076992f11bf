//! Generates `cli.md` from the definition of the command line.

use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory};

use super::{Page, code_list};
use crate::Cli;

#[test]
fn the_command_reference_is_up_to_date() {
    let mut program = Cli::command();
    program.build();
    let mut page = Page::new("Command reference");
    page.paragraph(
        "This page lists every command and option of `ozone`. The program `ozone-sh` is the same as `ozone sh`. Every \
         command accepts `--help` and `--version`. For an introduction, see the \
         [command line guide](../guides/command-line.md).",
    );
    page.paragraph(&sentences(program.get_after_help()));
    page.list(
        subcommands(&program).map(|command| {
            format!("[`ozone {0}`](#ozone-{0}): {1}", command.get_name(), sentences(command.get_about()))
        }),
    );

    page.block("## Global options");
    page.paragraph("A command that lists one of these options accepts it in all of its subcommands too.");
    let mut global_options = Vec::new();
    collect_global_options(&program, &mut global_options);
    page.list(global_options);

    for command in subcommands(&program) {
        add_command(&mut page, "ozone", &program, command);
    }
    page.check("cli.md");
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_built_in = |argument: &Arg| {
        use clap::ArgAction::{Help, HelpLong, HelpShort, Version};
        matches!(argument.get_action(), Help | HelpLong | HelpShort | Version)
    };
    command.get_arguments().filter(move |argument| !argument.is_hide_set() && !is_built_in(argument))
}

/// Adds the description of each global option in the tree of `command` to `found`, once.
fn collect_global_options(command: &Command, found: &mut Vec<String>) {
    for description in arguments(command).filter(|argument| argument.is_global_set()).map(describe) {
        if !found.contains(&description) {
            found.push(description);
        }
    }
    for subcommand in subcommands(command) {
        collect_global_options(subcommand, found);
    }
}

/// Adds the sections of `command` and of its subcommands.
fn add_command(page: &mut Page, parent_path: &str, parent: &Command, command: &Command) {
    let path = format!("{parent_path} {}", command.get_name());
    page.block(&format!("{} {path}", "#".repeat(path.split(' ').count())));
    let mut about = sentences(command.get_long_about().or(command.get_about()));
    about.push_str(&labeled("Aliases", command.get_visible_aliases()));
    page.paragraph(about.trim());
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    page.block(&format!("```text\n{}\n```", usage.join("\n")));

    let (global, own): (Vec<&Arg>, Vec<&Arg>) = arguments(command).partition(|argument| argument.is_global_set());
    page.list(own.into_iter().map(describe));
    let is_inherited = |argument: &Arg| {
        parent.get_arguments().any(|other| other.is_global_set() && other.get_id() == argument.get_id())
    };
    let added = global.into_iter().filter(|argument| !is_inherited(argument));
    page.paragraph(labeled("[Global options](#global-options)", added).trim());
    page.paragraph(&sentences(command.get_after_long_help().or(command.get_after_help())));
    for subcommand in subcommands(command) {
        add_command(page, &path, command, subcommand);
    }
}

/// Returns the list item for an argument.
fn describe(argument: &Arg) -> String {
    // `Display` shows the short form only if there is no long form.
    let short = argument.get_long().and(argument.get_short()).map(|short| format!("-{short}, ")).unwrap_or_default();
    let help = sentences(argument.get_long_help().or(argument.get_help()));
    let mut text = format!("`{short}{argument}`: {help}");
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set()).map(|value| match value.get_help() {
            Some(help) => format!("`{}` ({help})", value.get_name()),
            None => format!("`{}`", value.get_name()),
        });
        let values = values.collect::<Vec<_>>().join(", ");
        if !values.is_empty() {
            text.push_str(&format!(" Values: {values}."));
        }
        let defaults = argument.get_default_values().iter().map(|value| value.to_string_lossy());
        text.push_str(&labeled("Default", defaults.filter(|value| !value.is_empty())));
    }
    text.push_str(&labeled("Environment variable", argument.get_env().map(|name| name.to_string_lossy())));
    let aliases = argument.get_visible_aliases().unwrap_or_default();
    text.push_str(&labeled("Aliases", aliases.iter().map(|alias| format!("--{alias}"))));
    text
}

/// Returns a space and the sentence `label: names.`, or an empty string if there are no names.
fn labeled(label: &str, names: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let names = code_list(names);
    if names.is_empty() { names } else { format!(" {label}: {names}.") }
}

/// Returns a help text as one paragraph, with the final periods that clap removes.
fn sentences(help: Option<&StyledStr>) -> String {
    let text = help.map(StyledStr::to_string).unwrap_or_default();
    let paragraphs = text.split("\n\n").map(str::trim).filter(|paragraph| !paragraph.is_empty());
    let with_period =
        |paragraph: &str| format!("{paragraph}{}", if paragraph.ends_with(['.', ':']) { "" } else { "." });
    paragraphs.map(with_period).collect::<Vec<_>>().join(" ")
}
