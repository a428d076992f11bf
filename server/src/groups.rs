//! Calls the groups of the OMs and the SCMs as the admin of this host.

use std::sync::Arc;
use std::time::Duration;

use ozone_client::proto::consensus::v1::group_command::Command;
use ozone_client::proto::consensus::v1::{Empty, Group, GroupCommand, Member};
use ozone_client::{Authentication, CallContext, Client, Config, Identity};
use ozone_common::env::Env;
use ozone_common::peer::load_secret;
use ozone_common::{Error, ErrorCode, Result};
use ozone_consensus::group::Health;
use ozone_rpc::tls::Tls;

use crate::known_managers::add_learned_members;
use crate::{ADMIN_DIRECTORY, Role, Settings};

/// The timeout of each call to a manager.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The first member of each group.
pub(crate) const GROUPS: [Role; 2] = [Role::Om(1), Role::Scm(1)];

/// A group's members, as its leader describes them.
#[derive(Debug, Default)]
pub(crate) struct Members {
    /// The members at this host's addresses, each with the number of its pair.
    pub own: Vec<(u32, Member)>,
    pub others: Vec<Member>,
}

pub(crate) fn is_healthy_voter(member: &Member) -> bool {
    member.voter && member.health == Health::Healthy.name()
}

impl Members {
    pub fn healthy_voter(&self, pair: u32) -> Option<&Member> {
        self.own.iter().find(|(number, member)| *number == pair && is_healthy_voter(member)).map(|(_, member)| member)
    }
}

/// The groups, as this host reaches them.
pub(crate) struct Groups<'a> {
    pub settings: &'a Settings,
    pub env: &'a Env,
}

impl Groups<'_> {
    pub fn address(&self, role: Role) -> String {
        let own = self.settings.for_role(role);
        if matches!(role, Role::Om(_)) { own.om.advertised_address() } else { own.scm.advertised_address() }
    }

    /// Returns the addresses of this host's members of a group, starting with that of `first`.
    pub fn addresses(&self, first: Role) -> Vec<String> {
        let others = self.settings.instances(first.with_number(1)).into_iter().filter(|role| *role != first);
        std::iter::once(first).chain(others).map(|role| self.address(role)).collect()
    }

    /// Returns the members on other hosts that this host's gateways have learned of.
    fn other_hosts(&self, role: Role) -> Vec<String> {
        let mut settings = self.settings.clone();
        add_learned_members(Role::Httpfs, &mut settings, self.env);
        let mut members = if matches!(role, Role::Om(_)) { settings.om.members } else { settings.scm.members };
        let own = self.addresses(role);
        members.retain(|member| !own.contains(member));
        members
    }

    /// Returns the leader's view of the group of `role`. A follower's may be outdated, and a removed member's is.
    pub async fn describe(&self, role: Role) -> Result<Members> {
        let describe = async |address: String| self.send(role, vec![address], Command::Describe(Empty {})).await;
        let leader = |group: &Group| group.members.iter().find(|member| member.leader).cloned();
        let mut cause = "it has no leader".to_owned();
        for address in self.addresses(role).into_iter().chain(self.other_hosts(role)) {
            let group = match describe(address).await.map(|group| leader(&group)) {
                Ok(Some(leader)) => describe(leader.address).await?,
                Ok(None) => continue,
                Err(error) => {
                    cause = error.message;
                    continue;
                }
            };
            if leader(&group).is_some_and(|leader| leader.id == group.responder) {
                let mut members = Members::default();
                let own = [1, 2, 3].map(|it| self.address(role.with_number(it)));
                for member in group.members {
                    match (1..).zip(&own).find(|(_, address)| **address == member.address) {
                        Some((pair, _)) => members.own.push((pair, member)),
                        None => members.others.push(member),
                    }
                }
                return Ok(members);
            }
        }
        Err(Error::new(ErrorCode::Unavailable, format!("failed to describe the {role} group: {cause}")))
    }

    pub async fn send(&self, role: Role, addresses: Vec<String>, command: Command) -> Result<Group> {
        let (client, context) = self.connect(role, addresses)?;
        let command = GroupCommand { command: Some(command) };
        let group = match role {
            Role::Om(_) => client.om_group(&context, command).await,
            _ => client.scm()?.group(&context, command).await,
        };
        client.shutdown().await;
        group
    }

    /// Connects to the members of the group of `role` at `addresses`, as this host's admin.
    pub fn connect(&self, role: Role, addresses: Vec<String>) -> Result<(Client, CallContext)> {
        let Settings { cluster, om, scm, .. } = self.settings;
        let (authentication, user) = match &cluster.certificates {
            Some(base) => (Authentication::Admin(Tls::from_directory(&base.join(ADMIN_DIRECTORY))?), None),
            None => {
                let secret = load_secret(&cluster.secret_file).map_err(|error| Error::invalid(error.to_string()))?;
                let admins = if matches!(role, Role::Om(_)) { &om.admins } else { &scm.admins };
                (Authentication::Role(secret.into()), admins.first().map(|admin| Arc::from(admin.as_str())))
            }
        };
        let (oms, scm_addresses) = match role {
            Role::Om(_) => (addresses, Vec::new()),
            _ => (om.members.clone(), addresses),
        };
        let config = Config { scm_addresses, ..Config::new(oms, Identity::User(String::new())) };
        let client = Client::connect_with(config, authentication, self.env.clone())?;
        Ok((client, CallContext::new("host", user, CALL_TIMEOUT)))
    }
}
