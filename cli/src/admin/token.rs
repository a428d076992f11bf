//! `ozone admin token`: creates, lists and revokes join tokens.

use anyhow::Result;
use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use ozone_client::pki::{CertificateRole, TokenScope};
use ozone_client::proto::scm::v1::{CreateJoinToken, JoinTokenInfo, ListJoinTokens, RevokeJoinToken};
use ozone_common::config::TimeSpan;
use ozone_common::telemetry::print_stderr;
use serde::Serialize;

use crate::connect::{ClusterArgs, Manager};
use crate::host::join::{RENAME_ADVICE, join_command};
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin token`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Create a join token and print it
    ///
    /// For `host` and `manager`, prints the `ozone join` command, to which you add the new host's `--disks`. The SCM
    /// stores only a hash of the token, so it cannot be shown again.
    Create {
        /// One role, or `host` for a datanode and both gateways, or `manager` for those and an OM and an SCM
        #[arg(long, value_parser = scope_parser())]
        role: TokenScope,
        /// Time until the token expires, at most 30d
        #[arg(long, value_name = "DURATION", default_value = "1h")]
        ttl: TimeSpan,
        /// Number of nodes or hosts that can join with the token
        #[arg(long, value_name = "N", default_value_t = 1)]
        uses: u32,
        /// Certificate ID that the node gets [default: the node chooses]
        #[arg(long)]
        id: Option<String>,
    },
    /// List the join tokens, without their secrets
    List,
    /// Revoke a join token; nodes that have already joined are not affected
    Revoke {
        /// Name of the token, as shown by `list`, or the whole token
        name: String,
    },
}

/// Parses the role of a certificate, and lists the valid roles in the help.
pub(super) fn role_parser() -> impl TypedValueParser<Value = CertificateRole> {
    PossibleValuesParser::new(CertificateRole::ALL.map(CertificateRole::name))
        .try_map(|name| name.parse::<CertificateRole>())
}

fn scope_parser() -> impl TypedValueParser<Value = TokenScope> {
    PossibleValuesParser::new(TokenScope::all().map(TokenScope::name)).try_map(|name| name.parse::<TokenScope>())
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        cluster.run(Manager::Scm, None, async |connection| {
            let scm = connection.client.scm()?;
            let context = connection.context();
            match self {
                Self::Create { role, ttl, uses, id } => {
                    let name = role.name().to_owned();
                    let id = id.unwrap_or_default();
                    let request = CreateJoinToken { role: name, ttl_ms: ttl.as_millis(), uses, id };
                    let created = scm.create_join_token(&context, request).await?;
                    let mut addresses = created.scm_addresses;
                    if addresses.is_empty() {
                        addresses = cluster.config()?.scm_addresses;
                    }
                    let is_for_host = !matches!(role, TokenScope::Role(_));
                    if is_for_host && addresses.iter().all(|address| address.starts_with("localhost:")) {
                        print_stderr(format_args!("warning: {RENAME_ADVICE}, and then create another token"));
                    }
                    let command = is_for_host.then(|| join_command(&addresses, &created.token));
                    let text = command.clone().unwrap_or_else(|| created.token.clone());
                    let info = created.info.unwrap_or_default();
                    output.show(&TokenJson { token: Some(created.token), command, ..info.into() }, || text)?;
                }
                Self::List => {
                    let tokens = scm.list_join_tokens(&context, ListJoinTokens {}).await?.tokens;
                    let tokens: Vec<TokenJson> = tokens.into_iter().map(TokenJson::from).collect();
                    let columns = ["NAME", "ROLE", "ID", "STATE", "USED", "EXPIRES", "CREATED BY"].map(Column::Text);
                    output.show(&tokens, || render::table(&columns, tokens.iter().map(TokenJson::row)))?;
                }
                Self::Revoke { name } => {
                    scm.revoke_join_token(&context, RevokeJoinToken { name }).await?;
                    output.show(&serde_json::json!({ "revoked": true }), || "Revoked the join token.".to_owned())?;
                }
            }
            Ok(())
        })
    }
}

/// The JSON output for a join token.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TokenJson {
    /// The token itself, which only `create` knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    /// The command that joins a host with the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    name: String,
    role: String,
    id: Option<String>,
    state: String,
    uses: u32,
    used: u32,
    expires: String,
    created_by: String,
}

impl From<JoinTokenInfo> for TokenJson {
    fn from(JoinTokenInfo { name, role, id, expires_ms, uses, used, created_by, state }: JoinTokenInfo) -> Self {
        let id = Some(id).filter(|id| !id.is_empty());
        let expires = render::time(expires_ms);
        Self { token: None, command: None, name, role, id, state, uses, used, expires, created_by }
    }
}

impl TokenJson {
    fn row(&self) -> Vec<String> {
        let id = self.id.as_deref().unwrap_or("-");
        let used = format!("{}/{}", self.used, self.uses);
        let cells: [&str; 7] = [&self.name, &self.role, id, &self.state, &used, &self.expires, &self.created_by];
        cells.map(str::to_owned).to_vec()
    }
}
