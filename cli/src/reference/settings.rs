//! Generates `settings.md` from the output of `ozone config default` and the table of aliases.

use ozone_common::config::ALIASES;

use super::Page;
use crate::config::default_file;

/// A section of the settings file.
struct Section<'a> {
    name: &'a str,
    about: String,
    /// One list item per setting.
    settings: Vec<String>,
}

#[test]
fn the_settings_reference_is_up_to_date() {
    let mut page = Page::new("Settings reference");
    page.paragraph(
        "O3 reads its settings from a TOML file. Each role uses its own section and the shared sections, so one file can \
         serve all roles. `ozone config default` prints a file with every setting, and `ozone config check FILE` \
         validates a file.",
    );
    page.paragraph(
        "An environment variable such as `OZONE__OM__RPC_BIND` overrides the file, and a flag such as \
         `--set om.rpc_bind=ADDRESS` overrides both. A size is a number of bytes or a string such as `\"256MiB\"`. A \
         duration is a number of seconds or a string such as `\"1500ms\"`.",
    );
    let file = default_file().unwrap();
    let sections = sections(&file);
    for (index, section) in sections.iter().enumerate() {
        page.block(&format!("## `[{}]`", section.name));
        page.paragraph(&section.about);
        match sections[..index].iter().find(|earlier| earlier.settings == section.settings) {
            Some(earlier) => {
                page.paragraph(&format!("The settings and defaults are the same as in `[{}]`.", earlier.name))
            }
            None => page.list(section.settings.clone()),
        }
    }

    page.block("## Aliases");
    page.paragraph(
        "These old names work in files, environment variables and flags. A variable or flag overrides the file \
         regardless of the name that each uses. A file must not contain both names of a setting.",
    );
    let rows = ALIASES.iter().map(|alias| format!("\n| `{0}.{1}` | `{0}.{2}` |", alias.section, alias.old, alias.new));
    page.block(&format!("| Old name | Current name |\n| --- | --- |{}", rows.collect::<String>()));
    page.check("settings.md");
}

/// Parses the default settings file. The comment lines above a section or a setting describe it.
fn sections(file: &str) -> Vec<Section<'_>> {
    let (mut sections, mut comment) = (Vec::<Section<'_>>::new(), Vec::new());
    for line in file.lines() {
        if line == "#" || line.starts_with("# ") {
            comment.push(line[1..].trim());
            continue;
        }
        let about = std::mem::take(&mut comment).join(" ");
        if line.starts_with('[') {
            sections.push(Section { name: line.trim_matches(['[', ']']), about, settings: Vec::new() });
        } else if let Some(setting) = line.strip_prefix('#') {
            let item = match setting.split_once(" = ") {
                Some((name, default)) => format!("`{name}` (default `{default}`): {about}"),
                None => format!("`{}` (no default): {about}", setting.split(' ').next().unwrap()),
            };
            sections.last_mut().unwrap().settings.push(item);
        }
    }
    sections
}
