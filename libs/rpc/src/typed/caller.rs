//! Authenticates the caller of a typed method. Every call is authenticated, so a revocation applies at once.

use std::sync::Arc;

use ozone_common::id::ClientId;
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::peer::PeerRole;
use ozone_common::{Error, ErrorCode};
use ozone_pki::CertificateRole;

use super::metadata::Options;
use crate::session::server::bind_client_id;
use crate::session::{
    ConnectionInfo, Peer, PeerCredential, ReceivedProof, SessionConfig, UserCredential, VerifiedUser,
};

/// The ID of a caller that sends none. Once it is bound to the principal, it is the same for all calls of that
/// principal, so that a later call can use the grant of an earlier one.
const DEFAULT_CLIENT: ClientId = ClientId::from_bytes([0; 16]);

fn refusal(text: &str) -> Error {
    Error::new(ErrorCode::Unauthenticated, text)
}

/// Returns the peer that makes a call.
pub(super) async fn authenticate(
    config: &SessionConfig,
    connection: &ConnectionInfo,
    options: &Options,
) -> Result<Peer, Error> {
    let claimed = options.client.unwrap_or(DEFAULT_CLIENT);
    let (user, credential, client) = match (&options.credential, &connection.certificate) {
        _ if config.credentials.tls().is_none() => {
            check_insecure(config, connection, options)?;
            let client = bind_client_id(claimed, &[b"name", options.user.as_bytes()]);
            (options.user.clone(), PeerCredential::None, client)
        }
        (Some(sent), _) => {
            let user = verify(config, connection, sent).await?;
            let client = bind_client_id(claimed, &[b"user", user.name.as_bytes(), &sent.id]);
            (user.name.clone(), PeerCredential::User(Arc::new(user)), client)
        }
        (None, Some(subject)) if subject.role == CertificateRole::Admin => {
            let client = bind_client_id(claimed, &[b"certificate", subject.id.as_bytes()]);
            (subject.id.clone(), PeerCredential::Certificate(subject.clone()), client)
        }
        (None, Some(subject)) => {
            let text = format!("the typed service needs an admin's certificate, but this one is of {subject}");
            return Err(refusal(&text));
        }
        (None, None) if config.users.is_some() => {
            return Err(refusal("send an access key in `authorization: Basic`, or use an admin's certificate"));
        }
        (None, None) => return Err(refusal("this service requires an admin's certificate")),
    };
    let authenticated = matches!(credential, PeerCredential::Certificate(_));
    Ok(Peer { role: PeerRole::Client, client, authenticated, user, address: connection.address, credential })
}

async fn verify(
    config: &SessionConfig,
    connection: &ConnectionInfo,
    sent: &UserCredential,
) -> Result<VerifiedUser, Error> {
    let users = config.users.as_ref();
    let users = users.ok_or_else(|| refusal("this service accepts no access keys; use an admin's certificate"))?;
    if connection.binding.is_none() {
        return Err(refusal("a user's credential requires TLS"));
    }
    config.log_in(&**users, &ReceivedProof::from_secret(sent, connection)).await
}

/// Checks a call to a cluster without certificates.
fn check_insecure(config: &SessionConfig, connection: &ConnectionInfo, options: &Options) -> Result<(), Error> {
    if !connection.address.is_some_and(|address| address.is_loopback()) {
        return Err(refusal("a cluster in insecure mode accepts calls only over loopback"));
    }
    config.local_trust.check_user(connection.owner)?;
    if options.credential.is_some() {
        return Err(refusal("an access key requires TLS; in insecure mode, send the metadata `ozone-user` instead"));
    }
    if options.user.len() > USER_LENGTH_MAX {
        return Err(Error::invalid(format!("the user name exceeds the maximum of {USER_LENGTH_MAX} bytes")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use ozone_common::env::{Env, ManualClock};
    use ozone_common::id::ClusterId;
    use ozone_common::peer::ClusterSecret;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::session::{UserMethod, UserVerifier};
    use crate::socket_owner::SocketOwner;
    use crate::tls::ChannelBinding;

    struct Refuser;

    impl UserVerifier for Refuser {
        fn verify(&self, _: ReceivedProof) -> BoxFuture<'_, Result<VerifiedUser, Error>> {
            Box::pin(std::future::ready(Err(refusal("wrong"))))
        }
    }

    #[tokio::test]
    async fn a_throttled_caller_is_told_when_to_retry() {
        let secret = ClusterSecret::new(ClusterId::from_bytes([1; 16]), [1; 32]);
        let env = Env { clock: Arc::new(ManualClock::at(0)), ..Env::system() };
        let mut config = SessionConfig::new("om", PeerRole::Om, secret.into(), env, CancellationToken::new());
        config.users = Some(Arc::new(Refuser));
        let connection = ConnectionInfo { binding: Some(ChannelBinding([1; 32])), ..ConnectionInfo::default() };
        let sent = UserCredential { method: UserMethod::AccessKey, id: "ann".into(), secret: "guess".into() };
        for _ in 0..20 {
            assert_eq!(verify(&config, &connection, &sent).await.unwrap_err().code, ErrorCode::Unauthenticated);
        }
        let status = crate::typed::to_status(verify(&config, &connection, &sent).await.unwrap_err());
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert_eq!(status.metadata().get("grpc-retry-pushback-ms").unwrap(), "6000");
    }

    #[tokio::test]
    async fn without_certificates_accepts_only_names_from_trusted_users_on_loopback() {
        let secret = ClusterSecret::new(ClusterId::from_bytes([1; 16]), [1; 32]);
        let config = SessionConfig::new("om", PeerRole::Om, secret.into(), Env::system(), CancellationToken::new());
        let (loopback, remote) = ([127_u8, 0, 0, 1], [192_u8, 0, 2, 1]);
        for (address, uid, (name, value), is_accepted) in [
            (loopback, 0, ("ozone-user", "ann"), true),
            (loopback, u32::MAX, ("ozone-user", "ann"), false),
            (remote, 0, ("ozone-user", "ann"), false),
            (loopback, 0, ("authorization", "Basic YTpi"), false),
        ] {
            let mut headers = http::HeaderMap::new();
            headers.insert(name, http::HeaderValue::from_static(value));
            let connection = ConnectionInfo {
                address: Some(address.into()),
                owner: SocketOwner::User(uid),
                ..ConnectionInfo::default()
            };
            let options = Options::parse(&headers).unwrap();
            let peer = authenticate(&config, &connection, &options).await;
            let expected = if is_accepted { Ok(("ann".to_owned(), false)) } else { Err(ErrorCode::Unauthenticated) };
            assert_eq!(peer.map(|peer| (peer.user, peer.authenticated)).map_err(|error| error.code), expected);
        }
    }
}
