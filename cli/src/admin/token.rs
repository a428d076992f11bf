//! `ozone admin token`: creates, lists and revokes join tokens.

use anyhow::Result;
use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use ozone_client::pki::CertificateRole;
use ozone_client::proto::scm::v1::{CreateJoinToken, JoinTokenInfo, ListJoinTokens, RevokeJoinToken};
use ozone_common::config::TimeSpan;
use serde::Serialize;

use crate::connect::{ClusterArgs, Manager};
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin token`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Create a join token and print it
    ///
    /// The SCM stores only a hash of the token, so it cannot be shown again.
    Create {
        /// Role of the nodes that join with the token
        #[arg(long, value_parser = role_parser())]
        role: CertificateRole,
        /// Time until the token expires, at most 30d
        #[arg(long, value_name = "DURATION", default_value = "1h")]
        ttl: TimeSpan,
        /// Number of nodes that can join with the token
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

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        cluster.run(Manager::Scm, None, async |connection| {
            let (scm, context) = (connection.client.scm()?, connection.context());
            match self {
                Self::Create { role, ttl, uses, id } => {
                    let (role, id) = (role.to_string(), id.unwrap_or_default());
                    let request = CreateJoinToken { role, ttl_ms: ttl.as_millis(), uses, id };
                    let created = scm.create_join_token(&context, request).await?;
                    let json =
                        TokenJson { token: Some(created.token.clone()), ..created.info.unwrap_or_default().into() };
                    output.show(&json, || created.token)?;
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
        let (id, expires) = (Some(id).filter(|id| !id.is_empty()), render::time(expires_ms));
        Self { token: None, name, role, id, state, uses, used, expires, created_by }
    }
}

impl TokenJson {
    fn row(&self) -> Vec<String> {
        let (id, used) = (self.id.as_deref().unwrap_or("-"), format!("{}/{}", self.used, self.uses));
        let cells: [&str; 7] = [&self.name, &self.role, id, &self.state, &used, &self.expires, &self.created_by];
        cells.map(str::to_owned).to_vec()
    }
}
