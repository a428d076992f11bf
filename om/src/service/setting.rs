//! Handlers for bucket settings, such as policies, lifecycle rules and notifications.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{GRANTS_MAX, Policy, acl_from_om};
use ozone_proto::lifecycle::TRANSITION_CLASSES;
use ozone_proto::om::v1::{self as om, om_response::Op};
use prost::Message;

use super::{BucketService, Context, reply};
use crate::background::notify;
use crate::config::Config;
use crate::core::buckets::job::Job;
use crate::core::buckets::{controls, link, setting};
use crate::core::command::{Address, Command, SettingKind};
use crate::core::identity::tenant;
use crate::core::queries::read;
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::prepare::convert;
use crate::tables::bucket::BucketRow;

/// LIMIT: rules in a lifecycle configuration, as in S3.
const LIFECYCLE_RULES_MAX: usize = 1000;

fn parse_kind(number: i32) -> Result<SettingKind, Error> {
    match SettingKind::try_from(number) {
        Ok(SettingKind::Unspecified) | Err(_) => {
            Err(Error::new(ErrorCode::NotSupported, format!("unknown bucket setting {number}")))
        }
        Ok(kind) => Ok(kind),
    }
}

/// Validates a document of a bucket. A stored document that cannot be decoded makes requests for the bucket fail.
fn check_document(config: &Config, address: &Address, kind: SettingKind, document: &Bytes) -> Result<(), Error> {
    let length = document.len();
    let length_max = setting::length_max(kind);
    if length > length_max {
        let text =
            format!("bucket setting {} of {length} bytes exceeds the maximum of {length_max}", kind.as_str_name());
        return Err(Error::new(ErrorCode::TooLarge, text));
    }
    match kind {
        SettingKind::Notification => notify::validate(config, address.volume.as_str(), document.clone()),
        SettingKind::SiteRules => Err(Error::invalid("replication rules can be set only on an existing bucket")),
        SettingKind::Lifecycle => check_lifecycle(document.clone()),
        SettingKind::Policy => check_policy(address.bucket.as_str(), document),
        SettingKind::Cors => decode::<om::Cors>(kind, document).map(drop),
        SettingKind::PublicAccessBlock => decode::<om::PublicAccessBlock>(kind, document).map(drop),
        SettingKind::OwnershipControls => check_ownership(&decode(kind, document)?),
        SettingKind::Acl => check_acl(&decode(kind, document)?),
        SettingKind::Encryption => check_encryption(&decode(kind, document)?),
        SettingKind::Website => decode::<om::Website>(kind, document).map(drop),
        SettingKind::Logging => decode::<om::Logging>(kind, document).map(drop),
        SettingKind::MfaDeleteDisabled | SettingKind::Unspecified => decode::<om::Empty>(kind, document).map(drop),
    }
}

fn decode<M: Message + Default>(kind: SettingKind, document: &Bytes) -> Result<M, Error> {
    M::decode(document.clone())
        .map_err(|error| Error::invalid(format!("malformed bucket setting {}: {error}", kind.as_str_name())))
}

/// Accepts ambiguous times, which a stored policy may have. The gateways refuse them in a new policy.
fn check_policy(bucket: &str, document: &[u8]) -> Result<(), Error> {
    let malformed = |text: String| Error::new(ErrorCode::MalformedPolicy, text);
    let text = std::str::from_utf8(document).map_err(|error| malformed(format!("invalid policy: {error}")))?;
    Policy::parse_bucket_policy(text, bucket).map(drop).map_err(|error| malformed(error.to_string()))
}

fn check_ownership(controls: &om::OwnershipControls) -> Result<(), Error> {
    let unknown = |_| Error::invalid(format!("unknown object ownership {}", controls.ownership));
    om::ObjectOwnership::try_from(controls.ownership).map(drop).map_err(unknown)
}

fn check_acl(acl: &om::S3Acl) -> Result<(), Error> {
    match acl.grants.len() {
        count if count > GRANTS_MAX => {
            Err(Error::invalid(format!("{count} grants exceed the maximum of {GRANTS_MAX}")))
        }
        count if count != acl_from_om(acl).grants.len() => {
            Err(Error::invalid("each grant of an ACL needs a known grantee and a known permission"))
        }
        _ => Ok(()),
    }
}

fn check_encryption(default: &om::DefaultEncryption) -> Result<(), Error> {
    if let Some(name) = default.blocked_types.iter().find(|name| !matches!(name.as_str(), "SSE-C" | "NONE")) {
        return Err(Error::invalid(format!("cannot block encryption type `{name}`: expected SSE-C or NONE")));
    }
    match (default.algorithm.as_str(), default.key.as_str()) {
        ("" | "AES256", "") | ("aws:kms", _) => Ok(()),
        _ => Err(Error::invalid("the default encryption must be AES256 without a key, or aws:kms")),
    }
}

fn check_lifecycle(document: Bytes) -> Result<(), Error> {
    let lifecycle = om::Lifecycle::decode(document)
        .map_err(|error| Error::invalid(format!("malformed lifecycle configuration: {error}")))?;
    for rule in &lifecycle.rules {
        for transitions in [&rule.transitions, &rule.noncurrent_transitions] {
            check_transitions(transitions)
                .map_err(|error| error.context(format_args!("lifecycle rule `{}`", rule.id)))?;
        }
    }
    match lifecycle.rules.len() {
        ..=LIFECYCLE_RULES_MAX => Ok(()),
        count => Err(Error::invalid(format!("{count} lifecycle rules exceed the maximum of {LIFECYCLE_RULES_MAX}"))),
    }
}

fn check_transitions(transitions: &[om::lifecycle::Transition]) -> Result<(), Error> {
    for (index, om::lifecycle::Transition { storage_class: class, replication, .. }) in transitions.iter().enumerate() {
        if !TRANSITION_CLASSES.contains(&class.as_str()) {
            let classes = TRANSITION_CLASSES.join(", ");
            return Err(Error::invalid(format!(
                "cannot move objects to `{class}`: the class must be one of {classes}"
            )));
        }
        if transitions[..index].iter().any(|earlier| earlier.storage_class == *class) {
            return Err(Error::invalid(format!("there are several transitions to `{class}`")));
        }
        if replication.is_empty() {
            return Err(Error::invalid(format!("the transition to `{class}` has no replication")));
        }
        ozone_common::replication::Replication::parse_requested(replication)?;
    }
    Ok(())
}

/// Validates a setting that is part of a request to create a bucket.
pub(super) fn initial_setting(
    config: &Config,
    address: &Address,
    requested: om::Setting,
) -> Result<(SettingKind, Bytes), Error> {
    let kind = parse_kind(requested.kind)?;
    let document = requested.document.unwrap_or_default();
    check_document(config, address, kind, &document)?;
    Ok((kind, document))
}

impl<L: Log> BucketService<L> {
    pub(super) async fn put_setting(&self, context: &Context<'_>, request: om::PutSetting) -> Result<Bytes, Error> {
        let address = convert::address(request.address)?;
        let kind = parse_kind(request.kind)?;
        if kind == SettingKind::SiteRules {
            return Box::pin(self.sites.set_site_rules(context, address, request.document)).await;
        }
        if let Some(document) = &request.document {
            // A policy names the source of a link. It must pass here, so that the error says to update that bucket.
            // Events come from the source's volume.
            let source = match link::follow(&self.shared.log.view(), &address) {
                Ok((source, _)) => source.filter(|_| matches!(kind, SettingKind::Policy | SettingKind::Notification)),
                Err(CoreError::Rejected(_)) => None,
                Err(error) => return Err(error.into()),
            };
            check_document(&self.shared.config, source.as_ref().unwrap_or(&address), kind, document)?;
            Box::pin(self.access.check_new_job(context, &address, kind, document)).await?;
        }
        let put = Command::PutSetting { address, caller: context.caller(), kind, document: request.document };
        self.shared.propose_change(context, put).await
    }

    pub(super) async fn get_setting(&self, request: om::GetSetting) -> Result<Bytes, Error> {
        let address = convert::address(request.address)?;
        let kind = parse_kind(request.kind)?;
        self.shared.log.read_barrier().await?;
        Ok(reply(Op::Setting(setting::get(&self.shared.log.view(), &address, kind)?)))
    }

    pub(super) async fn lookup_bucket(&self, request: om::LookupBucket) -> Result<Bytes, Error> {
        let address = convert::address(request.address)?;
        self.shared.log.read_barrier().await?;
        let rows = self.shared.log.view();
        let view = NamespaceView::uncached(&rows);
        // Read from a snapshot, so that the settings match the revision in the bucket's row.
        let mut info =
            read::info_bucket(&view, &address, self.shared.inline_max_setting(), self.shared.member_count())?;
        self.inline_limit.apply(&mut info);
        // Policies name the bucket at the end of a chain of links.
        let (source, row) = match link::follow(&view, &address) {
            Ok((source, row)) => (source, Some(row)),
            Err(CoreError::Rejected(_)) => (None, None),
            Err(error) => return Err(error.into()),
        };
        let is_shared = row.as_ref().is_some_and(BucketRow::is_shared);
        let has_public_native_acl = row.as_ref().map_or(Ok(false), |row| controls::has_public_acl(&view, row))?;
        let volume = source.as_ref().unwrap_or(&address).volume.as_str();
        let tenant = if tenant::joins_names(&view, volume)? { volume.to_owned() } else { String::new() };
        if let Some(Address { volume, bucket }) = source {
            info.source = Some(om::BucketAddress { volume: volume.to_string(), bucket: bucket.to_string() });
        }
        let settings = match info.settings {
            0 => Vec::new(),
            revision if revision == request.known_settings => Vec::new(),
            _ => setting::all(&view, BucketId(info.id))?,
        };
        let logging = if info.settings == 0 { None } else { Job::get(&view, BucketId(info.id), SettingKind::Logging)? };
        let log_author = match logging {
            Some(job) => Some(om::Author { is_admin: self.access.is_unlimited(&job), ..job.author }),
            None => None,
        };
        let owner = setting::owner(&view, &address)?;
        let is_bound = row.as_ref().is_some_and(|row| row.ranger.is_some());
        let has_lists = self.shared.config.enforces_acls() || is_shared || is_bound;
        let site_writer = match info.site {
            Some(_) => {
                crate::tables::site::get(&view, BucketId(info.id)).map_err(crate::core::CoreError::from)?.mirror.writer
            }
            None => String::new(),
        };
        Ok(reply(Op::BucketFound(om::BucketFound {
            info: Some(info),
            settings,
            owner,
            has_lists,
            has_public_native_acl,
            tenant,
            log_author,
            site_writer,
            // Gateways of the latest release read these two fields.
            has_level_two: true,
            takes_replicas: true,
            checks_originals: true,
            trash_links: row.map(|row| row.trash_links).unwrap_or_default(),
        })))
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::ErrorCode;
    use ozone_proto::om::v1::om_request::Op as RequestOp;
    use ozone_proto::om::v1::{OmRequest, lifecycle::Rule};

    use super::*;
    use crate::background::Step;
    use crate::background::lifecycle::{Progress, step};
    use crate::service::service_test::{ServiceFixture, address, client, gateway, setup};
    use crate::tables::key;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    fn policy(bucket: &str) -> String {
        let resource = format!("arn:aws:s3:::{bucket}/*");
        let statement =
            serde_json::json!({"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": resource});
        serde_json::json!({"Statement": statement}).to_string()
    }

    async fn call_as_bob(setup: &ServiceFixture, op: RequestOp) -> Result<Op, Error> {
        let request = OmRequest { shard_map_version: 0, judged: false, origin: None, op: Some(op) };
        setup.call_as(client(2, "bob"), setup.sequence(), "bob", request).await
    }

    async fn lookup_bucket(setup: &ServiceFixture, known_settings: u64) -> om::BucketFound {
        let op = RequestOp::LookupBucket(om::LookupBucket { address: address(), known_settings });
        let request = OmRequest { shard_map_version: 0, judged: false, origin: None, op: Some(op) };
        match setup.call_as(gateway(), setup.sequence(), "", request).await.unwrap() {
            Op::BucketFound(found) => found,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn only_owner_changes_settings_and_lookup_returns_new_revisions() {
        let setup = setup(1000, |_| ());
        setup.create_bucket().await;
        assert_eq!(lookup_bucket(&setup, 0).await.settings, Vec::new());
        let put = |kind: SettingKind, length: usize| {
            RequestOp::PutSetting(om::PutSetting {
                address: address(),
                kind: kind as i32,
                document: Some(format!("{:length$}", policy(&address().unwrap().bucket)).into()),
            })
        };
        setup.call(put(SettingKind::Policy, 20 << 10)).await.unwrap();
        for (kind, length, code) in [
            (SettingKind::Policy, 20 << 10 | 1, ErrorCode::TooLarge),
            (SettingKind::Unspecified, 1, ErrorCode::NotSupported),
        ] {
            assert_eq!(setup.call(put(kind, length)).await.unwrap_err().code, code);
        }
        assert_eq!(
            call_as_bob(&setup, put(SettingKind::Policy, 1)).await.unwrap_err().code,
            ErrorCode::PermissionDenied
        );
        let found = lookup_bucket(&setup, 0).await;
        let revision = found.info.unwrap().settings;
        assert_eq!((found.settings.len(), found.settings[0].document().len()), (1, 20 << 10));
        assert_eq!(lookup_bucket(&setup, revision).await.settings, Vec::new(), "the caller already has this revision");
    }

    #[tokio::test]
    async fn refuses_every_document_that_cannot_be_parsed() {
        let setup = setup(1000, |_| ());
        setup.create_bucket().await;
        let kinds = (1..).map_while(|number: i32| SettingKind::try_from(number).ok());
        let policies = ["not JSON".to_owned(), "{}".to_owned(), policy("foreign")];
        let policies = policies.map(|text| (SettingKind::Policy, Bytes::from(text)));
        let acl = |grantee, permission, count| {
            let grants = vec![om::S3Grant { grantee, user: String::new(), permission }; count];
            (SettingKind::Acl, om::S3Acl { grants }.encode_to_vec().into())
        };
        let encryption = |algorithm: &str, key: &str, blocked: &str| {
            let (algorithm, key, blocked_types) = (algorithm.into(), key.into(), vec![blocked.into()]);
            let default = om::DefaultEncryption { algorithm, key, bucket_key: None, blocked_types };
            (SettingKind::Encryption, default.encode_to_vec().into())
        };
        let meaningless: [(SettingKind, Bytes); 8] = [
            (SettingKind::OwnershipControls, om::OwnershipControls { ownership: 9 }.encode_to_vec().into()),
            acl(9, 1, 1),
            acl(1, 1, 1),
            acl(2, 9, 1),
            acl(2, 1, GRANTS_MAX + 1),
            encryption("DES", "", "NONE"),
            encryption("AES256", "key", "NONE"),
            encryption("AES256", "", "sse-c"),
        ];
        let undecodable = kinds.map(|kind| (kind, Bytes::from_static(&[0xff])));
        for (kind, document) in undecodable.chain(policies).chain(meaningless) {
            let code =
                if kind == SettingKind::Policy { ErrorCode::MalformedPolicy } else { ErrorCode::InvalidArgument };
            let (kind, document) = (kind as i32, Some(document));
            let create = om::CreateBucket {
                address: address().map(|address| om::BucketAddress { bucket: "other".into(), ..address }),
                settings: vec![om::Setting { kind, document: document.clone() }],
                ..Default::default()
            };
            let put = om::PutSetting { address: address(), kind, document };
            for op in [RequestOp::CreateBucket(create), RequestOp::PutSetting(put)] {
                assert_eq!(setup.call(op).await.unwrap_err().code, code, "kind {kind}");
            }
        }
        assert_eq!(lookup_bucket(&setup, 0).await.settings, Vec::new());
    }

    #[tokio::test]
    async fn stores_a_policy_with_an_ambiguous_time_from_an_older_gateway() {
        let setup = setup(1000, |_| ());
        setup.create_bucket().await;
        let bucket = address().unwrap().bucket;
        let condition = r#""Condition": {"DateGreaterThan": {"aws:CurrentTime": "20300101"}}, "Effect""#;
        let text = policy(&bucket).replace(r#""Effect""#, condition);
        assert!(Policy::parse_bucket_policy(&text, &bucket).unwrap().validate_new().is_err());
        let (kind, document) = (SettingKind::Policy as i32, Some(Bytes::from(text)));
        let put = om::PutSetting { address: address(), kind, document: document.clone() };
        setup.call(RequestOp::PutSetting(put)).await.unwrap();
        assert_eq!(lookup_bucket(&setup, 0).await.settings, [om::Setting { kind, document }]);
    }

    #[tokio::test]
    async fn refuses_a_malformed_or_oversized_lifecycle() {
        let setup = setup(1000, |_| ());
        setup.create_bucket().await;
        let rules = |count| om::Lifecycle { rules: vec![Rule::default(); count] }.encode_to_vec();
        let (kind, invalid) = (SettingKind::Lifecycle as i32, Some(ErrorCode::InvalidArgument));
        let cases =
            [(vec![0xff], invalid), (rules(LIFECYCLE_RULES_MAX + 1), invalid), (rules(LIFECYCLE_RULES_MAX), None)];
        for (document, expected) in cases {
            let document = Some(Bytes::from(document));
            let create = om::CreateBucket {
                address: address().map(|address| om::BucketAddress { bucket: "other".into(), ..address }),
                settings: vec![om::Setting { kind, document: document.clone() }],
                ..Default::default()
            };
            let put = om::PutSetting { address: address(), kind, document };
            for op in [RequestOp::CreateBucket(create), RequestOp::PutSetting(put)] {
                assert_eq!(setup.call(op).await.err().map(|error| error.code), expected);
            }
        }
    }

    #[tokio::test]
    async fn lifecycle_loop_deletes_expired_keys() {
        let setup = setup(1000, |_| ());
        setup.create_bucket().await;
        let grant = setup.acquire_grant(2).await;
        setup.put("old", &grant, 0).await.unwrap();
        let rules = vec![Rule { expire_days: 2, ..Rule::default() }];
        let document = Some(om::Lifecycle { rules }.encode_to_vec().into());
        let kind = SettingKind::Lifecycle as i32;
        setup.call(RequestOp::PutSetting(om::PutSetting { address: address(), kind, document })).await.unwrap();
        for day in 1..=4 {
            setup.clock.advance(DAY_MS);
            if day == 2 {
                let grant = setup.acquire_grant(2).await;
                setup.put("new", &grant, 1).await.unwrap();
            }
            let mut progress = Progress::default();
            for _ in 0..10 {
                step(&setup.om.access, &mut progress).await.unwrap();
            }
            // Each key expires at the third midnight after its creation.
            assert_eq!(setup.get("old", false).await.is_ok(), day < 3, "day {day}");
            assert_eq!(setup.get("new", false).await.is_ok(), day >= 2, "day {day}");
        }
        setup.check_invariants();
    }

    #[tokio::test]
    async fn new_leader_resumes_lifecycle_scan_and_expiry() {
        const KEYS: usize = 600;
        let setup = setup(1000, |_| ());
        setup.create_bucket().await;
        for number in 0..KEYS {
            let commit = om::CommitKey { bucket: address(), key: number.to_string().into(), ..Default::default() };
            setup.call(RequestOp::CommitKey(commit)).await.unwrap();
        }
        let rules = vec![Rule { expire_days: 1, ..Rule::default() }];
        let document = Some(om::Lifecycle { rules }.encode_to_vec().into());
        let kind = SettingKind::Lifecycle as i32;
        setup.call(RequestOp::PutSetting(om::PutSetting { address: address(), kind, document })).await.unwrap();
        setup.clock.advance(3 * DAY_MS);
        let mut remaining = Vec::new();
        // Each step starts with empty progress, like a new leader that has only the rows.
        while step(&setup.om.access, &mut Progress::default()).await.unwrap() != Step::Idle {
            let store = setup.om.shared.log.store();
            remaining.push(store.scan_prefix(key::TABLE, &[], std::ops::Bound::Unbounded).unwrap().count());
            setup.check_invariants();
        }
        assert_eq!(
            remaining,
            [KEYS, KEYS - 256, KEYS - 512, 0],
            "each step expires the keys that the last one indexed"
        );
    }

    #[tokio::test]
    async fn only_owner_can_bypass_governance_retention() {
        let setup = setup(1000, |_| ());
        let lock = Some(om::BucketLock { mode: 1, days: 1, years: 0 });
        let create = om::CreateBucket { address: address(), create_volume: true, lock, ..Default::default() };
        setup.call(RequestOp::CreateBucket(create)).await.unwrap();
        let grant = setup.acquire_grant(1).await;
        let Op::KeyCommitted(committed) = setup.put("k", &grant, 0).await.unwrap() else { panic!() };
        let delete = |bypass_governance| {
            let (key, version) = ("k".into(), committed.version.clone());
            RequestOp::DeleteKey(om::DeleteKey {
                bucket: address(),
                key,
                version,
                bypass_governance,
                ..Default::default()
            })
        };
        assert_eq!(setup.call(delete(false)).await.unwrap_err().code, ErrorCode::ObjectLocked);
        assert_eq!(call_as_bob(&setup, delete(true)).await.unwrap_err().code, ErrorCode::ObjectLocked);
        setup.call(delete(true)).await.unwrap();
        setup.check_invariants();
    }
}
