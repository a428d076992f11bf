//! Finds the problems that would keep a host's roles from starting, without starting them or changing anything.
//!
//! [`Settings::load`] has already validated each section. The checks here involve several roles or the machine, and
//! call the same functions as the roles do at startup.

#[cfg(test)]
mod check_test;
mod files;
mod listeners;
#[cfg(test)]
mod range_test;
mod variables;

use ozone_common::env::Env;

pub(crate) use self::variables::ignored_variables;
use crate::{Role, Settings};

/// Selects what [`Settings::check`] examines.
#[derive(Clone, Debug, Default)]
pub struct CheckOptions {
    /// The roles that run on the host. If empty, they are the roles of `ozone server`.
    pub roles: Vec<Role>,
    /// Whether the settings are for another host, so that the files and addresses of this one say nothing about them.
    pub is_other_host: bool,
}

/// The result of [`Settings::check`].
#[derive(Debug, Default)]
pub struct Findings {
    /// The problems that keep a role from starting or from doing what the settings say.
    pub errors: Vec<String>,
    /// The settings that work, but are risky or probably not intended.
    pub warnings: Vec<String>,
}

impl Findings {
    fn add(&mut self, is_error: bool, message: String) {
        let messages = if is_error { &mut self.errors } else { &mut self.warnings };
        if !messages.contains(&message) {
            messages.push(message);
        }
    }

    fn require<T>(&mut self, outcome: Result<T, ozone_common::Error>) {
        if let Err(error) = outcome {
            self.add(true, error.message.to_string());
        }
    }
}

/// One run of the checks.
struct Check<'a> {
    settings: &'a Settings,
    roles: Vec<Role>,
    /// Whether `roles` certainly run on one host. A file for the per-role commands does not say which roles do.
    are_roles_known: bool,
    is_other_host: bool,
    findings: Findings,
}

impl Settings {
    /// Checks the settings against each other and against this machine. Blocks on disk I/O and on name resolution.
    pub async fn check(&self, options: &CheckOptions, env: &Env) -> Findings {
        let cluster = &self.cluster;
        let describes_host = cluster.data.is_some() || !cluster.roles.is_empty() || !cluster.managers.is_empty();
        let mut check = Check {
            settings: self,
            roles: if options.roles.is_empty() {
                self.roles()
            } else {
                options.roles.iter().flat_map(|role| self.instances(*role)).collect()
            },
            are_roles_known: describes_host || !options.roles.is_empty(),
            is_other_host: options.is_other_host,
            findings: Findings { errors: Vec::new(), warnings: self.advice() },
        };
        check.findings.warnings.extend(self.plaintext_warnings(&check.roles));
        check.findings.errors.extend(self.check_security_mode().err().map(|error| error.to_string()));
        check.listeners();
        check.distinct_directories();
        if !options.is_other_host {
            check.findings.errors.extend(self.local_trust().err().map(|error| error.to_string()));
            let timed = self.with_disk_timeout(crate::DISK_WAIT_MAX, env);
            check.findings.errors.extend(self.disk_errors(&timed));
            check.findings.warnings.extend(self.disk_warnings(&timed));
            check.directories(&timed);
            check.reserves(&timed);
            check.files(env).await;
        }
        if !options.is_other_host || cluster.memory.is_some() {
            check.findings.warnings.extend(self.memory_warning(&check.roles));
        }
        check.findings
    }

    /// Returns the warnings that depend neither on the machine nor on the host's roles.
    fn advice(&self) -> Vec<String> {
        let Self { om, scm, s3, fs, .. } = self;
        let mut warnings = [self.warnings.clone(), s3.warnings(), fs.warnings()].concat();
        for (name, value) in
            [("key_retention", scm.key_retention), ("allocated_close_after", scm.allocated_close_after)]
        {
            if value <= om.grant_ttl {
                warnings.push(format!("scm.{name} ({value}) should be longer than om.grant_ttl ({})", om.grant_ttl));
            }
        }
        warnings
    }
}
