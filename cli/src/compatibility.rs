//! Checks that this build keeps the interfaces of release d36e603, which `testdata/d36e603` lists.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::{Arg, Command, CommandFactory};
use ozone_common::config::{ALIASES, Alias, Sources, load, parse};
use ozone_common::{Error, ErrorCode};
use ozone_server::Settings;

use crate::{Cli, ShellCli, exit, repository};

/// Checks that `exists` returns true for every line of a list.
fn check(list: &str, mut exists: impl FnMut(&str) -> bool) {
    let text = repository::read(format!("cli/testdata/d36e603/{list}"));
    assert!(!text.is_empty(), "{list} is empty");
    let missing: Vec<&str> = text.lines().filter(|line| !exists(line)).collect();
    assert!(missing.is_empty(), "this build breaks these entries of {list}:\n{}", missing.join("\n"));
}

#[test]
fn commands_and_flags_still_exist() {
    let mut programs = [Cli::command(), ShellCli::command()];
    programs.iter_mut().for_each(Command::build);
    check("commands.txt", |line| {
        let (path, arguments) = line.split_once(':').unwrap();
        let mut words = path.split(' ');
        let program = words.next().unwrap();
        let program = programs.iter().find(|command| command.get_name() == program).unwrap();
        let command = words.try_fold(program, |parent, names| {
            parent.get_subcommands().find(|command| {
                let spellings: Vec<&str> = command.get_all_aliases().chain([command.get_name()]).collect();
                names.split('|').all(|name| spellings.contains(&name))
            })
        });
        command.is_some_and(|command| {
            arguments.split_whitespace().all(|entry| command.get_arguments().any(|argument| accepts(argument, entry)))
        })
    });
}

/// Returns whether `argument` accepts every spelling, value and variable of an entry of `commands.txt`.
fn accepts(argument: &Arg, entry: &str) -> bool {
    let (entry, variable) = entry.split_once('@').map_or((entry, None), |(entry, name)| (entry, Some(name)));
    let (names, values) = entry.split_once('=').map_or((entry, None), |(names, values)| (names, Some(values)));
    let longs = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let shorts = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
    let spellings: BTreeSet<String> = (longs.map(|long| format!("--{long}")))
        .chain(shorts.map(|short| format!("-{short}")))
        .chain(argument.get_index().map(|index| format!("#{index}")))
        .collect();
    let possible = argument.get_possible_values();
    names.split('|').all(|name| spellings.contains(name))
        && argument.get_action().takes_values() == values.is_some()
        && values.unwrap_or("").split_terminator(',').all(|value| possible.iter().any(|one| one.matches(value, false)))
        && variable.is_none_or(|name| argument.get_env().is_some_and(|actual| actual == name))
}

#[test]
fn settings_are_still_accepted_in_files_variables_and_flags() {
    check("settings.txt", |line| {
        let (name, value) = line.split_once(" = ").unwrap();
        let value = value.trim_matches('"').to_owned();
        let variables = Sources { env: vec![(variable_name(name), value.clone())], ..Sources::default() };
        let flags = Sources { flags: vec![(name.to_owned(), value)], ..Sources::default() };
        let from_file: Settings = parse(Path::new(name), line).unwrap();
        [variables, flags].iter().all(|sources| load::<Settings>(sources).unwrap() == from_file)
    });
}

/// Loads settings from a file, then environment variables, then flags. Each layer sets at most one setting.
fn load_layers([file, variable, flag]: [Option<(&str, &str)>; 3]) -> Settings {
    let mut text = tempfile::NamedTempFile::new().unwrap();
    if let Some((name, value)) = file {
        writeln!(text, "{name} = {value}").unwrap();
    }
    let sources = Sources {
        file: Some(text.path().to_owned()),
        env: variable.iter().map(|(name, value)| (variable_name(name), value.to_string())).collect(),
        flags: flag.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
    };
    load(&sources).unwrap()
}

fn variable_name(setting: &str) -> String {
    format!("OZONE__{}", setting.replace('.', "__").to_uppercase())
}

#[test]
fn the_later_layer_wins_under_the_old_or_the_new_name_of_a_setting() {
    for Alias { section, old, new } in ALIASES {
        let (first, last) = if *new == "peer_gateways" { ("['a:1']", "['b:2']") } else { ("1111", "2222") };
        let (old, new) = (format!("{section}.{old}"), format!("{section}.{new}"));
        let (old, new) = (old.as_str(), new.as_str());
        let expected = load_layers([Some((new, last)), None, None]);
        assert_ne!(expected, Settings::default(), "{new}");
        for later in 0..3 {
            for (earlier_name, later_name) in [(old, new), (new, old), (old, old)] {
                let mut layers = [None; 3];
                layers[..later].fill(Some((earlier_name, first)));
                layers[later] = Some((later_name, last));
                assert_eq!(load_layers(layers), expected, "{layers:?}");
            }
        }
    }
}

#[test]
fn errors_about_old_setting_names_give_the_line_and_the_new_name() {
    for (text, expected) in [
        ("[om]\ngrant_ttl = 60\ngrant_life = 60", ["line 3", "`grant_life` is the old name of `grant_ttl`"]),
        ("[om]\n\ngrant_life = 'soon'", ["line 3", "`soon`"]),
        ("[s3.client]\nlate_replica_timeout = 1", ["line 2", "`slow_replica_timeout`"]),
    ] {
        let error = parse::<Settings>(Path::new("ozone.toml"), text).unwrap_err().to_string();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}");
    }
}

#[test]
fn metrics_keep_their_names_types_and_labels() {
    let metrics = repository::metrics();
    let current: Vec<BTreeSet<&str>> = metrics.iter().map(|metric| metric.split(' ').collect()).collect();
    check("metrics.txt", |line| current.iter().any(|metric| line.split(' ').all(|word| metric.contains(word))));
}

/// The types may be renamed or moved, so this test looks for any type that has all fields of the old one.
#[test]
fn json_objects_keep_their_fields() {
    let sources = ["cli/src", "tools/bench/src"].map(repository::production_sources).concat();
    let objects: Vec<BTreeSet<String>> = sources.iter().flat_map(|source| serialized_fields(source)).collect();
    check("json-fields.txt", |line| {
        let (origin, fields) = line.split_once(": ").unwrap();
        if origin.ends_with(" literal") {
            // These objects are built from string literals, without a type.
            sources.iter().any(|source| fields.split(' ').all(|field| source.contains(&format!("\"{field}\""))))
        } else {
            objects.iter().any(|object| fields.split(' ').all(|field| object.contains(field)))
        }
    });
}

/// Returns the JSON field names of each top-level type in `source` that derives `Serialize`. It relies on rustfmt's
/// layout.
fn serialized_fields(source: &str) -> Vec<BTreeSet<String>> {
    let mut objects = Vec::new();
    let mut lines = source.lines();
    while lines.any(|line| line.starts_with("#[derive(") && line.contains("Serialize")) {
        let (mut fields, mut is_camel_case, mut attributes) = (BTreeSet::new(), false, String::new());
        for line in lines.by_ref().take_while(|line| *line != "}") {
            let Some(line) = line.strip_prefix("    ") else {
                is_camel_case |= line.contains("rename_all = \"camelCase\"");
                continue;
            };
            if line.starts_with("#[") {
                attributes.push_str(line);
            } else if let Some((declaration, _)) = line.split_once(": ").filter(|_| !line.starts_with("//")) {
                let name = declaration.rsplit([' ', '#']).next().unwrap();
                let attributes = std::mem::take(&mut attributes);
                if let Some((_, renamed)) = attributes.split_once("rename = \"") {
                    fields.insert(renamed.split('"').next().unwrap().to_owned());
                } else if !attributes.contains("flatten") && !attributes.contains("(skip)") {
                    fields.insert(if is_camel_case { camel_case(name) } else { name.to_owned() });
                }
            }
        }
        objects.push(fields);
    }
    objects
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap().to_owned();
    words.fold(first, |text, word| format!("{text}{}{}", word[..1].to_uppercase(), &word[1..]))
}

#[test]
fn failures_keep_their_exit_codes() {
    check("exit-codes.txt", |line| {
        let (failure, expected) = line.split_once(' ').unwrap();
        let error: anyhow::Error = match failure {
            "other" => anyhow::anyhow!("example"),
            "usage" => exit::Usage("example".into()).into(),
            "interrupted" => exit::Interrupted.into(),
            "broken-pipe" => io::Error::from(io::ErrorKind::BrokenPipe).into(),
            name => match ErrorCode::ALL.iter().find(|code| code.name() == name) {
                Some(code) => Error::new(*code, "example").into(),
                None => return false,
            },
        };
        exit::report("ozone", &error) == ExitCode::from(expected.parse::<u8>().unwrap())
    });
    assert_eq!(Cli::command().try_get_matches_from(["ozone", "--no-such-flag"]).unwrap_err().exit_code(), 2);
}

#[test]
fn packages_and_programs_keep_their_names() {
    let mut current = BTreeSet::new();
    for manifest in repository::files("", "Cargo.toml") {
        let mut section = "";
        for line in repository::read(manifest).lines() {
            if line.starts_with('[') {
                section = line.trim_matches(['[', ']']);
            } else if let Some(name) = line.strip_prefix("name = ") {
                current.insert(format!("{section} {}", name.trim_matches('"')));
            }
        }
    }
    check("packages.txt", |line| current.contains(line));
}

#[test]
fn grpc_methods_and_messages_keep_their_names_and_numbers() {
    let files = repository::files("proto", ".proto");
    let mut compiler = protox::Compiler::new([repository::root().join("proto")]).unwrap();
    compiler.open_files(files.iter().map(|file| file.strip_prefix("proto").unwrap())).unwrap();
    let descriptors = compiler.descriptor_pool();
    let mut current = BTreeSet::new();
    let stream = |is_stream| if is_stream { "stream " } else { "" };
    for service in descriptors.services() {
        for method in service.methods() {
            let input = format!("{}{}", stream(method.is_client_streaming()), method.input().full_name());
            let output = format!("{}{}", stream(method.is_server_streaming()), method.output().full_name());
            current.insert(format!("rpc {}/{}({input}) returns ({output})", service.full_name(), method.name()));
        }
    }
    for message in descriptors.all_messages() {
        let name = message.full_name();
        current.insert(format!("message {name}"));
        for field in message.fields() {
            let label = match field.containing_oneof() {
                _ if field.is_list() || field.is_map() => "repeated ".to_owned(),
                _ if field.field_descriptor_proto().proto3_optional() => "optional ".to_owned(),
                Some(oneof) => format!("oneof {} ", oneof.name()),
                None => String::new(),
            };
            current.insert(format!("field {name} {label}{:?} {} = {}", field.kind(), field.name(), field.number()));
        }
    }
    for enumeration in descriptors.all_enums() {
        for value in enumeration.values() {
            current.insert(format!("enum {} {} = {}", enumeration.full_name(), value.name(), value.number()));
        }
    }
    check("protocol.txt", |line| current.contains(line));
}
