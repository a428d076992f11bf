//! Maps principals to user names by rules in the syntax of `hadoop.security.auth_to_local`.
//!
//! ```text
//!   DEFAULT
//!   RULE:[COUNT:FORMAT](FILTER)s/PATTERN/REPLACEMENT/g/L
//! ```
//! `DEFAULT` maps a principal of the server's realm to its first component. A `RULE` applies to principals with `COUNT`
//! components. It builds a string from `FORMAT`, in which `$0` is the realm and `$1` and `$2` are the components. If
//! `FILTER` matches the whole string, the rule replaces the first match of `PATTERN` (with `g`, every match), and with
//! `L` converts the result to lower case. Everything after the square brackets is optional.

use std::sync::LazyLock;

use regex::{Captures, Regex};

use crate::error::Error;
use crate::principal::{Principal, is_simple_name};

static RULE_SYNTAX: LazyLock<Regex> = LazyLock::new(|| {
    let syntax = r"(?x) ^
        (?: DEFAULT
          | RULE: \[ (?<count>[0-9]+) : (?<format>[^\]]*) \]
            (?: \( (?<filter>[^)]*) \) )?
            (?: s/ (?<pattern>[^/]*) / (?<replacement>[^/]*) / (?<global>g)? )?
        ) /? (?<lower>L)?";
    Regex::new(syntax).expect("the expression is valid")
});

/// An ordered list of rules.
#[derive(Debug)]
pub(crate) struct NameRules {
    default_realm: String,
    rules: Vec<Rule>,
}

#[derive(Debug)]
enum Rule {
    Default,
    Rewrite(Rewrite),
}

#[derive(Debug)]
struct Rewrite {
    components: usize,
    format: Template,
    filter: Option<Regex>,
    substitution: Option<Substitution>,
    lower_case: bool,
}

#[derive(Debug)]
struct Substitution {
    pattern: Regex,
    replacement: Template,
    global: bool,
}

/// Text with references of the form `$N`. A backslash escapes the next character.
#[derive(Debug)]
struct Template(Vec<Part>);

#[derive(Debug)]
enum Part {
    Literal(char),
    Reference(usize),
}

impl NameRules {
    /// Parses rules that are separated by white space.
    pub fn parse(text: &str, default_realm: &str) -> Result<Self, Error> {
        let mut rest = text.trim();
        let mut rules = Vec::new();
        while !rest.is_empty() {
            let Some(parts) = RULE_SYNTAX.captures(rest) else {
                return Err(Error::new(format!("invalid rule at `{}`", rest.lines().next().unwrap_or_default())));
            };
            rules.push(Rule::new(&parts).map_err(|error| error.context(format_args!("invalid rule `{}`", &parts[0])))?);
            rest = rest[parts[0].len()..].trim_start();
        }
        if rules.is_empty() {
            return Err(Error::new("must contain at least one rule"));
        }
        Ok(Self { default_realm: default_realm.into(), rules })
    }

    /// Returns the user name that the first matching rule gives to `principal`.
    pub fn user_name(&self, principal: &Principal) -> Result<String, Error> {
        let apply = |rule: &Rule| match rule {
            Rule::Default => (principal.realm() == self.default_realm).then(|| principal.name().to_owned()),
            Rule::Rewrite(rewrite) => rewrite.apply(principal),
        };
        match self.rules.iter().find_map(apply) {
            Some(user) if is_simple_name(&user) => Ok(user),
            Some(user) => {
                Err(Error::new(format!("auth_to_local maps `{principal}` to {user:?}, which is not a valid user name")))
            }
            None if principal.realm() == self.default_realm => {
                Err(Error::new(format!("no auth_to_local rule matches `{principal}`")))
            }
            None => Err(Error::new(format!(
                "no auth_to_local rule matches `{principal}`, whose realm is not the server's realm {}",
                self.default_realm
            ))),
        }
    }
}

impl Rule {
    fn new(parts: &Captures<'_>) -> Result<Self, Error> {
        let part = |name: &str| parts.name(name).map(|found| found.as_str());
        let components = match part("count") {
            None => return Ok(Self::Default),
            Some("1") => 1,
            Some("2") => 2,
            Some(_) => return Err(Error::new("the number of components must be 1 or 2")),
        };
        let compile = |expression: &str| Regex::new(expression).map_err(|error| Error::new(error.to_string()));
        let substitution = match part("pattern") {
            Some(pattern) => {
                let pattern = compile(pattern)?;
                let replacement = Template::parse(&parts["replacement"], pattern.captures_len())?;
                Some(Substitution { pattern, replacement, global: part("global").is_some() })
            }
            None => None,
        };
        Ok(Self::Rewrite(Rewrite {
            components,
            format: Template::parse(&parts["format"], components + 1)?,
            filter: part("filter").map(|filter| compile(&format!("^(?:{filter})$"))).transpose()?,
            substitution,
            lower_case: part("lower").is_some(),
        }))
    }
}

impl Rewrite {
    fn apply(&self, principal: &Principal) -> Option<String> {
        if self.components != 1 + usize::from(principal.instance().is_some()) {
            return None;
        }
        let values = [principal.realm(), principal.name(), principal.instance().unwrap_or_default()];
        let mut name = self.format.expand(|index| values[index]);
        if self.filter.as_ref().is_some_and(|filter| !filter.is_match(&name)) {
            return None;
        }
        if let Some(Substitution { pattern, replacement, global }) = &self.substitution {
            let expand = |groups: &Captures<'_>| {
                replacement.expand(|index| groups.get(index).map_or("", |group| group.as_str()))
            };
            let limit = if *global { 0 } else { 1 };
            name = pattern.replacen(&name, limit, expand).into_owned();
        }
        Some(if self.lower_case { name.to_lowercase() } else { name })
    }
}

impl Template {
    /// Parses a template whose references must be less than `values`.
    fn parse(text: &str, values: usize) -> Result<Self, Error> {
        let invalid = || Error::new(format!("`{text}` may refer only to $0 to ${}", values - 1));
        let mut characters = text.chars();
        let mut parts = Vec::new();
        while let Some(character) = characters.next() {
            parts.push(match character {
                '$' => {
                    let index = characters.next().and_then(|digit| digit.to_digit(10)).map(|digit| digit as usize);
                    Part::Reference(index.filter(|index| *index < values).ok_or_else(invalid)?)
                }
                '\\' => Part::Literal(characters.next().ok_or_else(|| Error::new("a backslash escapes nothing"))?),
                other => Part::Literal(other),
            });
        }
        Ok(Self(parts))
    }

    fn expand<'a>(&self, value: impl Fn(usize) -> &'a str) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Literal(character) => text.push(*character),
                Part::Reference(index) => text.push_str(value(*index)),
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SITE_RULES: &str = include_str!("corpus/site");

    fn map(rules: &str, principal: &str) -> Result<String, String> {
        let rules = NameRules::parse(rules, "A.COM").unwrap();
        rules.user_name(&principal.parse().unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn maps_a_principal_by_the_first_matching_rule() {
        for (rules, principal, user) in [
            ("DEFAULT", "alice@A.COM", "alice"),
            ("DEFAULT", "hive/host.a.com@A.COM", "hive"),
            (SITE_RULES, "nn/host.a.com@A.COM", "hdfs"),
            (SITE_RULES, "dn/host.a.com@A.COM", "hdfs"),
            (SITE_RULES, "xnn/host.a.com@A.COM", "xnn"),
            (SITE_RULES, "nn@A.COM", "nn"),
            (SITE_RULES, "Bob@AD.A.COM", "bob"),
            (SITE_RULES, "carol@PARTNER.ORG", "carol_partner"),
            ("RULE:[1:$1]", "Bob@B.COM", "Bob"),
            ("RULE:[1:$1]/L", "Bob@B.COM", "bob"),
            ("RULE:[2:$2-$1]", "a/b@B.COM", "b-a"),
            ("RULE:[1:$1]s/a/o/", "banana@A.COM", "bonana"),
            ("RULE:[1:$1]s/a/o/g", "banana@A.COM", "bonono"),
            ("RULE:[1:$1]s/a/O/g/L", "Banana@A.COM", "bonono"),
            (r"RULE:[1:$1]s/$/\$/", "host@A.COM", "host$"),
            ("RULE:[1:$1](a|b)s/.+/x/ DEFAULT", "ab@A.COM", "ab"),
        ] {
            assert_eq!(map(rules, principal).as_deref(), Ok(user), "{principal} with {rules}");
        }
    }

    #[test]
    fn refuses_a_principal_without_a_rule_or_a_valid_result() {
        for (rules, principal, cause) in [
            ("DEFAULT", "root@B.COM", "realm is not the server's realm A.COM"),
            ("DEFAULT", "root@a.com", "realm is not"),
            (SITE_RULES, "nn/host@B.COM", "realm is not"),
            (SITE_RULES, "bob@AD.A.COM.EVIL.ORG", "realm is not"),
            ("RULE:[2:$1]", "alice@A.COM", "no auth_to_local rule matches `alice@A.COM`"),
            ("RULE:[1:$1@$0] DEFAULT", "alice@A.COM", "not a valid user name"),
            ("RULE:[1:$1]s/.*// DEFAULT", "alice@A.COM", "not a valid user name"),
        ] {
            let error = map(rules, principal).unwrap_err();
            assert!(error.contains(cause), "{principal} with {rules}: {error}");
        }
    }

    #[test]
    fn refuses_invalid_rules() {
        for rules in [
            "",
            "default",
            "DEFAULT x",
            "RULE:[:$1]",
            "RULE:[3:$1]",
            "RULE:[1:$2]",
            "RULE:[1:$]",
            "RULE:[1:$1](*",
            "RULE:[1:$1]([)",
            "RULE:[1:$1]s/a/$1/",
            "RULE:[1:$1]s/a/b",
        ] {
            assert!(NameRules::parse(rules, "A.COM").is_err(), "{rules}");
        }
    }

    #[test]
    fn arbitrary_rules_yield_only_valid_user_names() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/src/corpus");
        let dictionary: [&[u8]; 6] = [b"RULE:[", b"DEFAULT", b"$1", b"s/", b"/L", b"\\"];
        let principals: [Principal; 2] = ["nn/host@A.COM", "Bob@AD.A.COM"].map(|text| text.parse().unwrap());
        ozone_fuzz::fuzz(corpus, &dictionary, |bytes| {
            let rules = NameRules::parse(std::str::from_utf8(bytes).ok()?, "A.COM").ok()?;
            let users: Vec<_> = principals.iter().filter_map(|principal| rules.user_name(principal).ok()).collect();
            assert!(users.iter().all(|user| is_simple_name(user)));
            Some(users.len())
        });
    }
}
