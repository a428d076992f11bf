//! MinIO's action `AssumeRoleWithLDAPIdentity`, which exchanges the password of an LDAP directory for a session.

use ozone_client::CallContext;
use ozone_client::proto::om::v1 as om;
use ozone_common::ErrorCode;
use ozone_common::telemetry::Protocol;
use ozone_iam::ServiceAction;

use super::{Form, Role, SessionRequest, audit_session, success_response, write_credentials, write_role};
use crate::auth::{Credentials, RequestHead};
use crate::connection::Peer;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::StsService;
use crate::op::Backend;
use crate::response::Response;

pub(super) const ACTION: &str = "AssumeRoleWithLDAPIdentity";
/// The action has neither a role nor a session's name, but ARNs need both.
const NAME: &str = "ldap";

pub(super) fn is_in_query(head: &RequestHead<'_>) -> bool {
    head.query.bytes("Action") == Some(ACTION.as_bytes())
}

pub(super) async fn assume_role<B: Backend>(
    sts: &StsService<B>,
    form: &Form,
    (head, peer): (RequestHead<'_>, Peer),
    id: &str,
) -> S3Result<Response> {
    form.allow_only(&["LDAPUsername", "LDAPPassword", "DurationSeconds", "Policy"])?;
    let user = form.require("LDAPUsername")?;
    let claims = SessionRequest::terms(form, NAME, sts.shared.env.clock.now_ms())?;
    let request = om::PasswordLogin {
        user: user.to_owned(),
        password: form.require("LDAPPassword")?.to_owned(),
        session_name: claims.name.clone(),
        lifetime_ms: claims.expires_ms - claims.issued_ms,
        session_policy: claims.policy.clone(),
    };
    let ctx = CallContext::new(id.to_owned(), None, sts.shared.timeout())
        .with_protocol(Protocol::S3, peer.secure)
        .with_origin(peer.client, sts.shared.request_ids.gateway_id());
    let login = async {
        sts.shared.client.password_login(&ctx, request).await.map_err(|error| match error.code {
            // The OM audits the cause, which would tell whether the account exists.
            ErrorCode::Unauthenticated => {
                S3Error::new(S3Code::AccessDenied, "the user name or the password is wrong, or the user cannot log in")
            }
            ErrorCode::NotSupported => S3Error::new(S3Code::InvalidAction, error.message),
            _ => error.into(),
        })
    };
    let om::LoginSession { user, access_key, secret_key, session_token: token, expires_ms } =
        sts.access.authenticator.throttle_login(head.client, user, login).await?;
    let role = Role { action: ServiceAction::AssumeRoleWithLdapIdentity, path: NAME, peer };
    role.authorize(sts, &*sts.access.authenticator.federated_account(&user, &[]).await?)?;
    let credentials = Credentials { access_key, secret_key, token };
    audit_session((&user, "", ""), ACTION, &credentials, id, peer.client);
    Ok(success_response("AssumeRoleWithLDAPIdentityResponse", "AssumeRoleWithLDAPIdentityResult", id, |out| {
        write_credentials(out, &credentials, expires_ms);
        write_role(out, &user, &SessionRequest { role: NAME.to_owned(), claims });
    }))
}
