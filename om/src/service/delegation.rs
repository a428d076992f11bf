//! Handlers for delegation token requests.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::authentication::denial_as;
use super::secret::check_user_name;
use super::{Context, UserService};
use crate::core::command::{Command, TokenChange};
use crate::core::identity::delegation;
use crate::log::Log;
use crate::prepare::identity::PeerKind;
use crate::tables::secret::OriginRow;

impl<L: Log> UserService<L> {
    pub(super) async fn issue_token(&self, context: &Context<'_>, request: om::IssueToken) -> Result<Bytes, Error> {
        check_user_name(context.identity.user.clone(), "owner")?;
        let renewer =
            if request.renewer.is_empty() { String::new() } else { check_user_name(request.renewer, "renewer")? };
        let identity = context.identity;
        let is_login = request.login;
        if is_login && (identity.peer != PeerKind::FsGateway || !identity.real_user.is_empty() || !renewer.is_empty()) {
            let text = "a login token requires a cluster with certificates and the user's own Kerberos ticket, and \
                        cannot have a renewer";
            return Err(Error::new(ErrorCode::PermissionDenied, text));
        }
        // Each use of the token needs this account, although an admin's certificate does not.
        if !identity.real_user.is_empty() {
            self.shared.require_account(&identity.real_user).await?;
        }
        let mut password = vec![0; 32];
        self.shared.env.rng.fill(&mut password);
        let password = self.access.secrets.protect(Bytes::from(password))?;
        let real_user = context.identity.real_user.clone();
        self.propose_with_secret(context, Command::Token(TokenChange::Issue { renewer, real_user, password, is_login }))
            .await
    }

    pub(super) async fn renew_token(&self, context: &Context<'_>, request: om::RenewToken) -> Result<Bytes, Error> {
        self.propose_with_secret(context, Command::Token(TokenChange::Renew(request))).await
    }

    pub(super) async fn cancel_token(&self, context: &Context<'_>, request: om::CancelToken) -> Result<Bytes, Error> {
        self.shared.propose_change(context, Command::Token(TokenChange::Cancel(request))).await
    }

    pub(super) async fn cancel_user_tokens(
        &self,
        context: &Context<'_>,
        request: om::CancelUserTokens,
    ) -> Result<Bytes, Error> {
        self.shared
            .propose_change(context, Command::Token(TokenChange::CancelAll(check_user_name(request.user, "user")?)))
            .await
    }

    /// Looks up a token. The read is linearizable, so no gateway finds a token after its cancellation was acknowledged.
    pub(super) async fn lookup_token(&self, request: om::LookupToken) -> Result<Bytes, Error> {
        self.shared.log.read_barrier().await?;
        let view = self.shared.log.view();
        let identifier = request.identifier;
        let (token, row) = delegation::find(&view, &identifier, self.shared.now_ms())?;
        let admitted = self.access.require_active(&token.owner).and(self.shared.require_account(&token.owner).await);
        let origin = OriginRow::or_unknown(row.origin.as_ref());
        let admitted = admitted.and(self.shared.require_origin(&token.owner, &origin, "the delegation token").await);
        admitted.map_err(|error| denial_as(ErrorCode::InvalidToken, error))?;
        let admin = self.shared.config.is_admin(&token.owner);
        let described = delegation::describe(identifier, row);
        self.reveal(Op::DelegationToken(om::DelegationToken { admin, access_key: origin.access_key, ..described }))
    }
}
