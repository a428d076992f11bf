//! Evaluates Apache Ranger's policies for its `hdfs` and `ozone` services, without I/O or a clock.
//!
//! [`Engine::parse`] (`load`) reads the documents (`json`, `export`) and compiles each `policy` with the service's
//! `definition`. A policy's resources become `selector`s of `pattern`s, which a `table` indexes by prefix. `decide`
//! evaluates one resource, `below` a whole tree, and `audit` writes Ranger's audit lines. Whatever the engine cannot know
//! is a third `truth` value, which satisfies a deny but never an allow. docs/internals/ranger.md describes the rules.

#![forbid(unsafe_code)]

mod audit;
mod below;
mod condition;
mod decide;
mod definition;
mod export;
mod json;
mod load;
mod pattern;
mod policy;
mod principals;
mod report;
mod request;
mod selector;
mod table;
mod tags;
mod truth;

#[cfg(test)]
mod below_test;
#[cfg(test)]
mod engine_test;
#[cfg(test)]
mod load_test;
#[cfg(test)]
mod published_test;
#[cfg(test)]
mod random_test;
// `random_test` is also part of an example, where the library has this name.
#[cfg(test)]
extern crate self as ozone_ranger;

pub use report::{Effect, Error, Finding};
pub use request::{Access, Decision, Event, Kind, Outcome, PolicyInfo, Request, Resource};

/// LIMIT: Maximum size of each document in bytes.
pub const DOCUMENT_MAX: usize = 64 << 20;

/// The JSON documents of one service.
#[derive(Clone, Copy, Debug, Default)]
pub struct Documents<'a> {
    /// The download of the policies, a plugin's cache of it, an export from Ranger Admin, or the list of policies
    /// that its public API returns.
    pub policies: &'a [u8],
    /// The download of the roles. Without it, a deny for a role applies to everybody.
    pub roles: Option<&'a [u8]>,
    /// The download of the tags. Without it, a deny for a tag applies to every resource.
    pub tags: Option<&'a [u8]>,
}

/// The version of each document, or -1 if the document or its version is absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of `Documents`")]
pub struct Versions {
    pub policies: i64,
    pub roles: i64,
    pub tags: i64,
}

/// The compiled policies of one service.
pub struct Engine {
    kind: Kind,
    service: String,
    versions: Versions,
    definition: definition::Definition,
    tag_definition: definition::Definition,
    principals: principals::Principals,
    super_users: principals::Names,
    super_groups: principals::Names,
    policies: Vec<policy::Policy>,
    /// The bits of the access types that any policy can deny.
    deniable_bits: u8,
    /// Indexes into `policies`, by resource.
    by_resource: table::Table<usize>,
    /// Indexes into `policies`, by the name of a tag.
    by_tag: table::Table<usize>,
    by_principal: below::RowsByPrincipal,
    zones: table::Table<policy::Zone>,
    /// The names of the zones, whose numbers start at 1.
    zone_names: Vec<String>,
    tags: Option<tags::Tags>,
    audit: audit::Rules,
    findings: Vec<Finding>,
    omissions: Vec<&'static str>,
}

impl Engine {
    /// Returns the type of the service.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the name of the service in Ranger Admin.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// Returns the versions of the documents.
    pub fn versions(&self) -> Versions {
        self.versions
    }

    /// Returns the number of policies in force, including those of zones and tags. Disabled policies do not count.
    pub fn policy_count(&self) -> usize {
        self.policies.len()
    }

    /// Returns whether a policy or an audit rule names a role.
    pub fn needs_roles(&self) -> bool {
        self.principals.is_role_named()
    }

    /// Returns whether the service has tag policies.
    pub fn needs_tags(&self) -> bool {
        !self.by_tag.is_empty()
    }

    /// Returns the features of the documents that O3 cannot enforce.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Returns the parts of a service that a document of this form cannot show. A download shows all.
    pub fn omissions(&self) -> &[&'static str] {
        &self.omissions
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = formatter.debug_struct("Engine");
        fields.field("service", &self.service).field("versions", &self.versions).finish_non_exhaustive()
    }
}
