//! Reads a server's schema (RFC 4512, section 4).

use ldap3::ldap_escape;
use ozone_common::Error;

use crate::connection::{Connection, PASSWORD_POLICY};

/// The classes that can have `uniqueMember` although their definitions do not name it. The second is a dynamic group.
const OPEN_CLASSES: [&str; 2] = ["extensibleObject", "groupOfURLs"];

/// What a schema tells. It is the default if the server hides its schema.
#[derive(Default)]
pub(crate) struct Schema {
    /// A filter that every entry with `uniqueMember` matches, or an empty string.
    ///
    /// OpenLDAP and Active Directory have no index for that attribute by default, so a filter that names it makes them
    /// read every group. Together with its classes, it makes them read only the groups that can have it.
    pub unique_member_classes: String,
    /// Whether `pwdPolicySubentry` also names a policy that applies by default, as it does since OpenLDAP 2.7.
    pub names_default_policy: bool,
    /// Whether the server is 389 Directory Server without FreeIPA.
    pub is_of_389: bool,
    /// Whether the server is OpenLDAP.
    pub is_of_openldap: bool,
    /// Whether the server supports password policies. OpenLDAP says so even if no database has the overlay `ppolicy`.
    pub supports_policies: bool,
}

impl Schema {
    pub async fn read(connection: &Connection) -> Result<Self, Error> {
        let attributes = ["subschemaSubentry", "objectClass", "supportedControl"];
        let Some(root) = connection.read("", "(objectClass=*)", &attributes).await? else { return Ok(Self::default()) };
        let schema = match root.texts("subschemaSubentry").next() {
            Some(dn) => connection.read(dn, "(objectClass=subschema)", &["objectClasses"]).await?,
            None => None,
        };
        let is_of_openldap = root.texts("objectClass").any(|class| class == "OpenLDAProotDSE");
        let supports_policies = root.texts("supportedControl").any(|control| control == PASSWORD_POLICY);
        let classes = Vec::from_iter(schema.iter().flat_map(|schema| schema.texts("objectClasses")));
        Ok(Self { is_of_openldap, supports_policies, ..Self::of(&classes) })
    }

    fn of(classes: &[&str]) -> Self {
        let has = |name: &str| classes.iter().any(|definition| definition.contains(&format!("NAME '{name}'")));
        Self {
            unique_member_classes: filter_of(classes.iter().copied()),
            // The overlay `ppolicy` got this class in the same release.
            names_default_policy: has("pwdHashingPolicy"),
            is_of_389: has("nsslapdPlugin") && !has("ipaObject"),
            ..Self::default()
        }
    }
}

fn filter_of<'a>(definitions: impl Iterator<Item = &'a str>) -> String {
    let mut names = Vec::new();
    for definition in definitions {
        let mut words = definition.split([' ', '(', ')', '$', '\'']).filter(|word| !word.is_empty());
        if words.clone().any(|word| word.eq_ignore_ascii_case("uniqueMember") || word == "2.5.4.50") {
            // A definition starts with the OID, which the name follows if the class has one.
            names.extend(match [words.next(), words.next(), words.next()] {
                [_, Some("NAME"), name] => name,
                [oid, ..] => oid,
            });
        }
    }
    if names.is_empty() {
        return String::new();
    }
    let classes = names.into_iter().chain(OPEN_CLASSES).map(|name| format!("(objectClass={})", ldap_escape(name)));
    format!("(|{})", String::from_iter(classes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_the_server_by_its_classes() {
        let hashing = "( 1.3.6.1.4.1.4754.2.99.2 NAME 'pwdHashingPolicy' SUP pwdPolicy AUXILIARY )";
        let plugin = "( 2.16.840.1.113730.3.2.41 NAME 'nsslapdPlugin' DESC 'Netscape defined objectclass' SUP top )";
        let ipa = "( 2.16.840.1.113730.3.8.4.14 NAME 'ipaObject' DESC 'IPA objectclass' AUXILIARY MUST ipaUniqueId )";
        let found = [vec![], vec![hashing], vec![plugin], vec![plugin, ipa]].map(|classes| Schema::of(&classes));
        let expected = [(false, false), (true, false), (false, true), (false, false)];
        assert_eq!(found.map(|schema| (schema.names_default_policy, schema.is_of_389)), expected);
    }

    #[test]
    fn names_each_class_with_the_attribute_or_restricts_nothing() {
        let definitions = [
            "( 2.5.6.9 NAME 'groupOfNames' SUP top STRUCTURAL MUST ( member $ cn ) )",
            "( 2.5.6.17 NAME 'groupOfUniqueNames' SUP top STRUCTURAL MUST (uniqueMember$cn))",
            "( 1.2.3 NAME ( 'team' 'crew' ) AUXILIARY MAY uniquemember )",
            "( 1.2.4 AUXILIARY MAY 2.5.4.50 )",
        ];
        let classes = ["groupOfUniqueNames", "team", "1.2.4", "extensibleObject", "groupOfURLs"];
        let expected = format!("(|{})", classes.map(|class| format!("(objectClass={class})")).concat());
        assert_eq!(filter_of(definitions.into_iter()), expected);
        assert_eq!(filter_of(definitions.into_iter().take(1)), "");
    }
}
