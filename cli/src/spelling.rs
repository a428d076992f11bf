//! Accepts the single-dash spellings of Apache Ozone and Hadoop, such as `-id`, `-skipTrash` and `ozone fs -ls`.
//!
//! A command line is respelled only if it does not parse as it is. A line such as `key list /v/b -prefix=a`, which is a
//! valid cluster of short options, therefore keeps its meaning.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command};

/// Apache Ozone's single-dash options whose long form has another name.
const RENAMED: [(&str, &str); 6] = [
    ("id", "service-id"),
    ("host", "service-host"),
    ("hostname", "node-host-address"),
    ("al", "acls"),
    ("ffc", "filter-by-factor"),
    ("fst", "filter-by-state"),
];

/// The commands whose subcommands may start with a dash.
const DASHED_SUBCOMMANDS: [&str; 2] = ["fs", "getconf"];

/// Parses a command line, whose first word is the program.
///
/// # Errors
/// Returns clap's error for the respelled line, which may be a request for help.
pub fn parse(mut program: Command, words: &[OsString]) -> Result<ArgMatches, clap::Error> {
    program.try_get_matches_from_mut(words).or_else(|_| {
        // This copies the global options into the subcommands.
        program.build();
        let (respelled, _) = respell(&program, words);
        program.try_get_matches_from(respelled)
    })
}

/// Returns the name and the arguments of each subcommand, outermost first.
pub fn subcommands(matches: &ArgMatches) -> impl Iterator<Item = (&str, &ArgMatches)> {
    std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand())
}

/// Rewrites words to clap's spelling, and also returns the subcommands that they name. Values of options and words
/// after `--` stay as they are.
pub fn respell<'a>(program: &'a Command, words: &[OsString]) -> (Vec<OsString>, Vec<&'a Command>) {
    let mut rest = words.iter().cloned();
    let mut commands = Vec::new();
    let mut respelled = Vec::from_iter(rest.next());
    while let Some(word) = rest.next() {
        let command = commands.last().copied().unwrap_or(program);
        let Some(text) = word.to_str() else {
            respelled.push(word);
            continue;
        };
        let text = respell_word(command, text).unwrap_or_else(|| text.to_owned());
        let Some(text) = without_boolean(command, text) else { continue };
        respelled.push((&text).into());
        if text == "--" {
            respelled.extend(&mut rest);
        } else if let Some(subcommand) = command.find_subcommand(&text) {
            commands.push(subcommand);
        } else if is_followed_by_value(command, &text) {
            respelled.extend(rest.next());
        }
    }
    (respelled, commands)
}

/// Rewrites `--flag=true` to `--flag`, and `--flag=false` to `--no-flag` or, if there is no such option, to nothing.
fn without_boolean(command: &Command, word: String) -> Option<String> {
    let is_flag = |name| find_long(command, name).is_some_and(|arg| !arg.get_action().takes_values());
    match word.strip_prefix("--").and_then(|option| option.split_once('=')) {
        Some((name, "true")) if is_flag(name) => Some(format!("--{name}")),
        Some((name, "false")) if is_flag(name) => {
            find_long(command, &format!("no-{name}")).map(|_| format!("--no-{name}"))
        }
        _ => Some(word),
    }
}

/// Returns clap's spelling of a single-dash word, or `None` if the word needs no change.
fn respell_word(command: &Command, word: &str) -> Option<String> {
    let option = word.strip_prefix('-').filter(|option| !option.starts_with('-'))?;
    // In Hadoop `-h` means human-readable sizes, but clap reserves it for help.
    if option == "h" && find_long(command, "human").is_some() {
        return Some("--human".to_owned());
    }
    let has_dashed_subcommands = DASHED_SUBCOMMANDS.contains(&command.get_name());
    // A subcommand takes precedence over an option of the same name, as in `fs -help ls`.
    if has_dashed_subcommands && command.find_subcommand(option).is_some() {
        return Some(option.to_owned());
    }
    let (name, value) = option.split_at(option.find('=').unwrap_or(option.len()));
    let renamed = RENAMED.iter().find(|(old, _)| *old == name).map(|(_, long)| *long);
    let long = [renamed, Some(name)].into_iter().flatten().find(|long| find_long(command, long).is_some());
    match long {
        Some(long) => Some(format!("--{long}{value}")),
        None if has_dashed_subcommands => (option.len() > 1 && !option.starts_with('D')).then(|| option.to_owned()),
        None => respell_letters(command, option),
    }
}

/// Separates an optional value from its letter, as in `-ptop`. Gives an unknown word two dashes, so that the error
/// names all of it.
fn respell_letters(command: &Command, option: &str) -> Option<String> {
    let is_word = option.len() > 1 && option.bytes().all(|byte| byte.is_ascii_alphabetic());
    let (letter, rest) = option.split_at_checked(1).filter(|_| is_word)?;
    let has_letter = |arg: &&Arg| {
        arg.get_all_short_aliases().into_iter().flatten().chain(arg.get_short()).any(|short| letter.starts_with(short))
    };
    match command.get_arguments().find(has_letter) {
        Some(arg) => arg.is_require_equals_set().then(|| format!("-{letter}={rest}")),
        None => (!command.get_positionals().any(Arg::is_allow_hyphen_values_set)).then(|| format!("--{option}")),
    }
}

fn find_long<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let is_match =
        |arg: &&Arg| arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|all| all.contains(&name));
    command.get_arguments().find(is_match)
}

/// Returns whether `word` is an option whose value is the next word.
fn is_followed_by_value(command: &Command, word: &str) -> bool {
    let takes_value = |arg: &Arg| arg.get_action().takes_values() && !arg.is_require_equals_set();
    if let Some(long) = word.strip_prefix("--") {
        return find_long(command, long).is_some_and(takes_value);
    }
    let Some(letters) = word.strip_prefix('-') else { return false };
    let has_value = |letter| command.get_arguments().any(|arg| arg.get_short() == Some(letter) && takes_value(arg));
    // In a cluster of short options, the first one with a value takes the rest of the word.
    letters.chars().position(has_value) == Some(letters.chars().count().saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Cli;

    fn words(line: &str) -> Vec<OsString> {
        format!("ozone {line}").split(' ').map(OsString::from).collect()
    }

    #[test]
    fn respells_options_but_not_values() {
        let mut program = Cli::command();
        program.build();
        for (line, expected) in [
            ("admin om roles -id c1", "admin om roles --service-id c1"),
            ("admin -id=c1 om roles -host h", "admin --service-id=c1 om roles --service-host h"),
            ("admin om decommission -nodeid=1 -hostname=h", "admin om decommission --nodeid=1 --node-host-address=h"),
            ("admin datanode list -hostname h", "admin datanode list --hostname h"),
            ("admin pipeline list -ffc THREE", "admin pipeline list --filter-by-factor THREE"),
            ("sh vol setacl tmp -al world::a", "sh vol setacl tmp --acls world::a"),
            ("sh key list /v/b -all", "sh key list /v/b --all"),
            ("fs -ls -h /v/b", "fs ls --human /v/b"),
            ("fs --as -ls -rm -r -skipTrash /v", "fs --as -ls rm -r --skipTrash /v"),
            ("fs -expunge -immediate -fs /v", "fs expunge --immediate --fs /v"),
            ("fs -find /v -name -print -print0", "fs find /v --name -print --print0"),
            ("fs -setfattr -n user.a -v -id /v/b/f", "fs setfattr -n user.a -v -id /v/b/f"),
            ("fs -getfattr -Rn -id -id c1 /v/b", "fs getfattr -Rn -id --service-id c1 /v/b"),
            ("fs -put -- -id -skipTrash -h /v/b", "fs put -- -id -skipTrash -h /v/b"),
            ("fs -put - /v/b/f", "fs put - /v/b/f"),
            ("getconf -confKey k", "getconf confKey k"),
            ("fs -id c1 -unknown", "fs --service-id c1 unknown"),
            ("fs -Da=b -D -ls -conf f -ls /", "fs -Da=b -D -ls --conf f ls /"),
            ("sh key list --all=true --json=false -p --all=true", "sh key list --all -p --all=true"),
            ("sh -volume", "sh --volume"),
            ("sh volume info -al x", "sh volume info --al x"),
            ("fs --help", "fs --help"),
            ("sh -h", "sh -h"),
            ("fs", "fs"),
        ] {
            assert_eq!(respell(&program, &words(line)).0, words(expected));
        }
    }

    #[test]
    fn fs_help_describes_the_command_that_it_names() {
        let help = parse(Cli::command(), &words("fs -help rm")).unwrap_err().to_string();
        assert!(help.contains("--skipTrash"), "{help}");
    }

    #[test]
    fn a_valid_line_keeps_its_meaning() {
        for (line, expected) in [("-prefix", "refix"), ("-prefix=a", "refix=a"), ("-prefix a", "a"), ("-p=-id", "-id")]
        {
            let matches = parse(Cli::command(), &words(&format!("sh bucket list /vol {line}"))).unwrap();
            assert_eq!(
                subcommands(&matches).last().unwrap().1.get_one::<String>("prefix").unwrap(),
                expected,
                "{line}"
            );
        }
    }
}
