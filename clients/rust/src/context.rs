//! The [`CallContext`] that every operation takes as its first argument.
//!
//! A gateway describes its client with the `with_` methods. They append fields to `request_id`, because the struct
//! cannot gain a field without breaking its users. The fields never leave the process in that form: calls carry the
//! plain ID, and the OM receives the fields as a `CallOrigin`.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::telemetry::{Protocol, Span};
use ozone_proto::om::v1::CallOrigin;
use ozone_rpc::session::CallOptions;
use tokio::time::Instant;

/// Starts each appended field. The full form is the separator, a one-letter tag, the value's length, `:` and the value.
const SEPARATOR: char = '\0';

const ADDRESS: char = 'a';
const GATEWAY: char = 'w';
const PROTOCOL: char = 'p';
const ENCRYPTED: char = 'e';
const REAL_USER: char = 'r';
const ACCESS_KEY: char = 'i';
const ORIGIN_KEY: char = 'n';
const CREDENTIAL_ORIGIN: char = 'm';
const GROUP: char = 'g';
const SESSION: char = 's';
const DELEGATION_TOKEN: char = 't';
const OTHER_SITE: char = 'o';
const SITE_WORKER: char = 'k';
const TABLE_CLEANUP: char = 'c';
const COPY_SOURCE: char = 'y';

/// The request id, user and deadline of an operation.
///
/// # Examples
/// ```no_run
/// use std::time::Duration;
///
/// use ozone_client::CallContext;
///
/// let ctx = CallContext::new("nightly-backup", None, Duration::from_secs(30));
/// // The deadline counts from the creation of the context, so renew it before a later operation.
/// let commit_ctx = ctx.renewed(Duration::from_secs(30));
/// ```
#[derive(Clone, Debug)]
pub struct CallContext {
    /// An id that appears in the logs of every server that handles the operation. Read it with [`Self::id`].
    pub request_id: Arc<str>,
    /// The user on whose behalf the operation runs. `None` means the user of the client's own identity.
    pub user: Option<Arc<str>>,
    /// Whether a gateway has already authorized the operation under S3's access rules.
    pub is_judged: bool,
    /// The time at which the operation fails with `DeadlineExceeded`.
    ///
    /// For a stream, the deadline applies until the first byte. After that each step has its own timeout, so the stream
    /// as a whole has no time limit.
    pub deadline: Instant,
}

impl CallContext {
    /// Creates a context whose deadline is `timeout` from now.
    pub fn new(request_id: impl Into<Arc<str>>, user: Option<Arc<str>>, timeout: Duration) -> Self {
        let mut request_id = request_id.into();
        if request_id.contains(SEPARATOR) {
            request_id = request_id.replace(SEPARATOR, " ").into();
        }
        Self { request_id, user, is_judged: false, deadline: Instant::now() + timeout }
    }

    /// Marks the operation as authorized by a gateway under S3's access rules. The OM then skips the native ACLs below
    /// the volume level.
    pub fn authorized(self) -> Self {
        Self { is_judged: true, ..self }
    }

    /// Returns the request ID, without the fields that the `with_` methods append.
    ///
    /// # Examples
    /// ```no_run
    /// # let ctx = ozone_client::CallContext::new("4F1C", None, std::time::Duration::from_secs(30));
    /// assert_eq!(ctx.with_real_user("hive").id(), "4F1C");
    /// ```
    pub fn id(&self) -> &str {
        plain_id(&self.request_id)
    }

    /// Names the client for which a gateway runs the operation, and the gateway itself. The OM ignores this and the
    /// other `with_` methods unless the caller is an authenticated gateway.
    ///
    /// # Examples
    /// ```no_run
    /// # let ctx = ozone_client::CallContext::new("4F1C", None, std::time::Duration::from_secs(30));
    /// let ctx = ctx.with_origin([192, 0, 2, 1].into(), "gateway");
    /// ```
    pub fn with_origin(self, client: IpAddr, gateway: &str) -> Self {
        self.with_fields([(ADDRESS, client.to_string().as_str()), (GATEWAY, gateway)])
    }

    /// Names the protocol of the gateway's client, and whether its connection is encrypted.
    ///
    /// # Examples
    /// ```no_run
    /// # let ctx = ozone_client::CallContext::new("4F1C", None, std::time::Duration::from_secs(30));
    /// let ctx = ctx.with_protocol(ozone_common::telemetry::Protocol::WebHdfs, true);
    /// ```
    pub fn with_protocol(self, protocol: Protocol, is_encrypted: bool) -> Self {
        self.with_fields([(PROTOCOL, protocol.name())].into_iter().chain(is_encrypted.then_some((ENCRYPTED, ""))))
    }

    /// Names the authenticated user who acts as [`Self::user`], such as a Hadoop proxy user.
    ///
    /// # Examples
    /// ```no_run
    /// # let ctx = ozone_client::CallContext::new("4F1C", None, std::time::Duration::from_secs(30));
    /// let ctx = ctx.with_real_user("hive");
    /// ```
    pub fn with_real_user(self, real_user: &str) -> Self {
        self.with_fields([(REAL_USER, real_user)])
    }

    /// Names the access key with which the gateway's client authenticated, for the audit log.
    ///
    /// # Examples
    /// ```no_run
    /// # let ctx = ozone_client::CallContext::new("4F1C", None, std::time::Duration::from_secs(30));
    /// let ctx = ctx.with_access_key("alice");
    /// ```
    pub fn with_access_key(self, id: &str) -> Self {
        self.with_fields([(ACCESS_KEY, id)])
    }

    /// Names the permanent access key behind a session or a console's login, for the audit log.
    pub fn with_origin_key(self, access_key: &str) -> Self {
        self.with_fields([(ORIGIN_KEY, access_key)])
    }

    /// Repeats the origin that the OM has reported for a console's login. A restore that the operation starts ends with
    /// that login's credential.
    pub fn with_credential_origin(self, origin: &str) -> Self {
        self.with_fields([(CREDENTIAL_ORIGIN, origin)])
    }

    /// Marks the operation as made in an STS session, with the groups that an identity provider asserted and the policy
    /// that restricts the session, if any.
    ///
    /// # Examples
    /// ```no_run
    /// # let ctx = ozone_client::CallContext::new("4F1C", None, std::time::Duration::from_secs(30));
    /// let ctx = ctx.with_session(&["oidc:analysts".to_owned()], None);
    /// ```
    pub fn with_session(self, groups: &[String], policy: Option<&str>) -> Self {
        let groups = groups.iter().map(|group| (GROUP, group.as_str()));
        self.with_fields(groups.chain([(SESSION, policy.unwrap_or_default())]))
    }

    /// Marks the operation as made with a delegation token, which cannot obtain other credentials.
    ///
    /// # Examples
    /// ```no_run
    /// # let ctx = ozone_client::CallContext::new("4F1C", None, std::time::Duration::from_secs(30));
    /// let ctx = ctx.with_delegation_token();
    /// ```
    pub fn with_delegation_token(self) -> Self {
        self.with_fields([(DELEGATION_TOKEN, "")])
    }

    /// Records that an S3 gateway's client copies another site's changes, so that a replica takes its writes.
    pub fn with_other_site(self) -> Self {
        self.with_fields([(OTHER_SITE, "")])
    }

    /// Records that an S3 gateway itself reads a bucket for site replication, which no permission restricts.
    pub fn with_site_worker(self) -> Self {
        self.authorized().with_fields([(SITE_WORKER, "")])
    }

    /// Records that an S3 gateway expires or purges an Iceberg table, which must be possible in a full warehouse.
    pub fn with_table_cleanup(self) -> Self {
        self.with_fields([(TABLE_CLEANUP, "")])
    }

    /// Names the object that the gateway's client copies, as `/VOLUME/BUCKET/KEY`, for the audit log.
    pub fn with_copy_source(self, path: &str) -> Self {
        self.with_fields([(COPY_SOURCE, path)])
    }

    /// Makes the operation a part of `span`, by replacing its request ID. Does nothing unless the span is sampled.
    ///
    /// # Examples
    /// ```no_run
    /// # let ctx = ozone_client::CallContext::new("4F1C", None, std::time::Duration::from_secs(30));
    /// assert_eq!(ctx.with_span(&ozone_common::telemetry::Span::default()).id(), "4F1C");
    /// ```
    pub fn with_span(self, span: &Span) -> Self {
        let Some(id) = span.request_id() else { return self };
        Self { request_id: [&*id, &self.request_id[self.id().len()..]].concat().into(), ..self }
    }

    fn with_fields<'a>(self, fields: impl IntoIterator<Item = (char, &'a str)>) -> Self {
        let mut text = String::with_capacity(self.request_id.len() + 96);
        text.push_str(&self.request_id);
        for (tag, value) in fields {
            write!(text, "{SEPARATOR}{tag}{}:{value}", value.len()).expect("writing to a String does not fail");
        }
        Self { request_id: text.into(), ..self }
    }

    /// Returns the fields that the `with_` methods appended, or `None` if there are none.
    ///
    /// # Examples
    /// ```no_run
    /// # let ctx = ozone_client::CallContext::new("4F1C", None, std::time::Duration::from_secs(30));
    /// assert_eq!(ctx.with_real_user("hive").origin().unwrap().real_user, "hive");
    /// ```
    pub fn origin(&self) -> Option<CallOrigin> {
        let mut rest = &self.request_id[self.id().len()..];
        let mut origin = None;
        while let Some((tag, value, next)) = split_field(rest) {
            let origin: &mut CallOrigin = origin.get_or_insert_default();
            match tag {
                ADDRESS => origin.address = value.to_owned(),
                GATEWAY => origin.gateway = value.to_owned(),
                PROTOCOL => origin.protocol = value.to_owned(),
                ENCRYPTED => origin.encrypted = true,
                REAL_USER => origin.real_user = value.to_owned(),
                ACCESS_KEY => origin.access_key = value.to_owned(),
                ORIGIN_KEY => origin.origin_key = value.to_owned(),
                CREDENTIAL_ORIGIN => origin.credential_origin = value.to_owned(),
                GROUP => origin.groups.push(value.to_owned()),
                SESSION => (origin.session, origin.session_policy) = (true, value.to_owned()),
                DELEGATION_TOKEN => origin.delegation_token = true,
                OTHER_SITE => origin.other_site = true,
                SITE_WORKER => origin.site_worker = true,
                TABLE_CLEANUP => origin.table_cleanup = true,
                COPY_SOURCE => origin.copy_source = value.to_owned(),
                _ => break,
            }
            rest = next;
        }
        origin
    }

    /// Returns a copy whose deadline is `timeout` from now, for example for the commit at the end of a long upload.
    pub fn renewed(&self, timeout: Duration) -> Self {
        Self { deadline: Instant::now() + timeout, ..self.clone() }
    }

    pub(crate) fn options(&self) -> CallOptions {
        CallOptions { deadline: self.deadline, request_id: shared_plain_id(&self.request_id), user: self.user.clone() }
    }
}

fn plain_id(request_id: &str) -> &str {
    request_id.split_once(SEPARATOR).map_or(request_id, |(id, _)| id)
}

/// Returns a context's request ID without its appended fields.
pub(crate) fn shared_plain_id(request_id: &Arc<str>) -> Arc<str> {
    request_id.split_once(SEPARATOR).map_or_else(|| request_id.clone(), |(id, _)| id.into())
}

/// Splits off the first field of `text`, and returns its tag, its value and the remaining text.
fn split_field(text: &str) -> Option<(char, &str, &str)> {
    let mut characters = text.strip_prefix(SEPARATOR)?.chars();
    let tag = characters.next()?;
    let (length, rest) = characters.as_str().split_once(':')?;
    let (value, rest) = rest.split_at_checked(length.parse().ok()?)?;
    Some((tag, value, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ids_are_never_parsed_as_fields() {
        let crafted = "x\0t0:\0r4:root";
        let ctx = CallContext::new(crafted, None, Duration::ZERO);
        assert_eq!((ctx.id(), ctx.origin()), ("x t0: r4:root", None));
        let ctx = ctx
            .with_origin([192, 0, 2, 1].into(), "g")
            .with_protocol(Protocol::Hdfs, true)
            .with_real_user(crafted)
            .with_access_key("AK1")
            .with_session(&["é".to_owned(), crafted.to_owned()], Some("{}"));
        let expected = CallOrigin {
            address: "192.0.2.1".into(),
            gateway: "g".into(),
            protocol: "hdfs".into(),
            encrypted: true,
            real_user: crafted.into(),
            access_key: "AK1".into(),
            groups: vec!["é".into(), crafted.into()],
            session_policy: "{}".into(),
            session: true,
            delegation_token: false,
            ..CallOrigin::default()
        };
        assert_eq!(ctx.origin(), Some(expected));
        assert_eq!(&*ctx.options().request_id, "x t0: r4:root");
        assert!(ctx.with_delegation_token().origin().unwrap().delegation_token);
    }
}
