//! Object lock: bucket configuration, retention and legal holds. The OM enforces the locks on every delete.
//!
//! See S3 API, "PutObjectLockConfiguration", "PutObjectRetention", "PutObjectLegalHold" and the corresponding GET
//! operations, and S3 User Guide, "Locking objects with Object Lock".

use ozone_client::proto::om::v1 as om;
use ozone_common::limits::{RETENTION_DAYS_MAX, RETENTION_YEARS_MAX};

use super::Request;
use super::authorize::Admission;
use super::backend::Backend;
use super::version::version_of;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::MetadataService;
use crate::object_meta::{GOVERNANCE_BYPASS, lock_mode, lock_mode_name, set_lock_headers};
use crate::response::Response;
use crate::time::{iso_8601, parse_iso_8601};
use crate::xml::{document, parse};

/// LIMIT: maximum size in bytes of an object lock, retention or legal hold document.
pub(super) const DOCUMENT_MAX: usize = 4 << 10;

fn malformed(message: &'static str) -> S3Error {
    S3Error::new(S3Code::MalformedXML, message)
}

/// Returns true if the request asks to bypass retention in GOVERNANCE mode.
pub(super) fn requests_governance_bypass(request: &Request) -> bool {
    request.headers.get(&GOVERNANCE_BYPASS).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

pub(super) fn parse_configuration(bytes: &[u8]) -> S3Result<om::BucketLock> {
    let root = parse(bytes, "ObjectLockConfiguration")?;
    root.allow_only(&["ObjectLockEnabled", "Rule"])?;
    if root.get("ObjectLockEnabled")? != Some("Enabled") {
        return Err(malformed("ObjectLockEnabled must be Enabled: object lock cannot be disabled"));
    }
    let Some(rule) = root.child("Rule")? else { return Ok(om::BucketLock::default()) };
    rule.allow_only(&["DefaultRetention"])?;
    let retention =
        rule.child("DefaultRetention")?.ok_or_else(|| malformed("a Rule must contain a DefaultRetention"))?;
    retention.allow_only(&["Mode", "Days", "Years"])?;
    let mode =
        lock_mode(retention.require("Mode")?).ok_or_else(|| malformed("Mode must be GOVERNANCE or COMPLIANCE"))?;
    let period = |value: i64, max: u32| match u32::try_from(value).ok().filter(|value| (1..=max).contains(value)) {
        Some(value) => Ok(value),
        None => Err(S3Error::new(
            S3Code::InvalidRetentionPeriod,
            format!("default retention period must be a positive integer value of at most {max}"),
        )),
    };
    match (retention.number("Days")?, retention.number("Years")?) {
        (Some(days), None) => Ok(om::BucketLock { mode, days: period(days, RETENTION_DAYS_MAX)?, years: 0 }),
        (None, Some(years)) => Ok(om::BucketLock { mode, days: 0, years: period(years, RETENTION_YEARS_MAX)? }),
        _ => Err(malformed("a DefaultRetention must contain either Days or Years")),
    }
}

impl<B: Backend> MetadataService<B> {
    /// Returns a bucket's object lock configuration, including the default retention of new objects.
    pub(super) async fn get_object_lock_configuration(&self, request: Request) -> S3Result<Response> {
        let info = om::InfoBucket { address: Some(request.bucket_address()?) };
        let bucket = self.shared.client.info_bucket(&self.shared.ctx(&request), info).await?;
        let lock = bucket.lock.ok_or(S3Code::ObjectLockConfigurationNotFoundError)?;
        Ok(Response::xml(document("ObjectLockConfiguration", |out| {
            out.value("ObjectLockEnabled", "Enabled");
            if lock.mode == 0 {
                return;
            }
            out.element("Rule", |out| {
                out.element("DefaultRetention", |out| {
                    out.value("Mode", lock_mode_name(lock.mode));
                    match lock.days {
                        0 => out.value("Years", lock.years),
                        days => out.value("Days", days),
                    }
                });
            });
        })))
    }

    /// Sets a bucket's object lock configuration. This also enables object lock on a versioned bucket.
    pub(super) async fn put_object_lock_configuration(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, DOCUMENT_MAX).await?;
        let lock = Some(parse_configuration(&bytes)?);
        let update = om::UpdateBucket { address: Some(request.bucket_address()?), lock, ..Default::default() };
        self.shared.client.update_bucket(&self.shared.ctx(&request), update).await?;
        Ok(Response::ok())
    }

    /// Returns an object's lock, if it has one. Fails with `InvalidRequest` if the bucket does not have object lock
    /// enabled.
    async fn lock_of(&self, request: &Request) -> S3Result<Option<om::Lock>> {
        let info = self.stat(request).await?;
        let lock = info.meta.and_then(|meta| meta.lock);
        if lock.is_none() {
            // The user is authorized for the object, so it may also learn whether the bucket has object lock.
            let ctx = request.call_context(Admission::ByS3Rules, self.shared.timeout());
            let bucket = om::InfoBucket { address: Some(request.bucket_address()?) };
            if self.shared.client.info_bucket(&ctx, bucket).await?.lock.is_none() {
                return Err(S3Error::new(S3Code::InvalidRequest, "bucket is missing object lock configuration"));
            }
        }
        Ok(lock)
    }

    async fn set_lock(&self, mut request: Request, retention: bool, lock: om::Lock) -> S3Result<Response> {
        set_lock_headers(&mut request.headers, &lock);
        self.access.authorize_after_body(&mut request).await?;
        let object = self.shared.target_object(&request)?;
        let version = version_of(&request.query)?;
        let set = om::SetLock {
            bucket: Some(object.address()),
            key: object.key.clone(),
            version: version.to_owned(),
            lock: Some(lock),
            retention,
            bypass_governance: requests_governance_bypass(&request),
        };
        match self.shared.client.set_lock(&object.ctx, set).await {
            Ok(_) => Ok(Response::ok()),
            Err(error) => Err(self.metadata_update_error(&object, version, error).await),
        }
    }

    /// Returns an object's retention mode and date.
    pub(super) async fn get_object_retention(&self, request: Request) -> S3Result<Response> {
        let lock = self.lock_of(&request).await?.filter(|lock| lock.mode != 0);
        let lock = lock.ok_or(S3Code::NoSuchObjectLockConfiguration)?;
        Ok(Response::xml(document("Retention", |out| {
            out.value("Mode", lock_mode_name(lock.mode));
            out.value("RetainUntilDate", iso_8601(lock.until_ms));
        })))
    }

    /// Sets an object's retention. An empty document removes the retention.
    pub(super) async fn put_object_retention(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, DOCUMENT_MAX).await?;
        let root = parse(&bytes, "Retention")?;
        root.allow_only(&["Mode", "RetainUntilDate"])?;
        let mode = root
            .get("Mode")?
            .map(|name| lock_mode(name).ok_or_else(|| malformed("Mode must be GOVERNANCE or COMPLIANCE")));
        // A time without a zone is in UTC.
        let parse_time = |text: &str| parse_iso_8601(text).or_else(|| parse_iso_8601(&format!("{text}Z")));
        let until = root
            .get("RetainUntilDate")?
            .map(|text| parse_time(text.trim()).ok_or_else(|| malformed("RetainUntilDate is not a valid date")));
        let lock = match (mode.transpose()?, until.transpose()?) {
            (Some(mode), Some(until_ms)) => om::Lock { mode, until_ms, held: None },
            (None, None) => om::Lock::default(),
            _ => return Err(malformed("a Retention must contain both Mode and RetainUntilDate, or neither")),
        };
        self.set_lock(request, true, lock).await
    }

    /// Returns an object's legal hold status.
    pub(super) async fn get_object_legal_hold(&self, request: Request) -> S3Result<Response> {
        let held = self.lock_of(&request).await?.and_then(|lock| lock.held);
        let held = held.ok_or(S3Code::NoSuchObjectLockConfiguration)?;
        Ok(Response::xml(document("LegalHold", |out| out.value("Status", if held { "ON" } else { "OFF" }))))
    }

    /// Sets or clears an object's legal hold.
    pub(super) async fn put_object_legal_hold(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, DOCUMENT_MAX).await?;
        let root = parse(&bytes, "LegalHold")?;
        root.allow_only(&["Status"])?;
        let held = match root.require("Status")? {
            "ON" => true,
            "OFF" => false,
            _ => return Err(malformed("the Status of a LegalHold must be ON or OFF")),
        };
        self.set_lock(request, false, om::Lock { held: Some(held), ..Default::default() }).await
    }
}

#[cfg(test)]
mod tests {
    use crate::op::test_support::{Call, Fixture, call};

    const YEAR_2140: &str = "2140-01-01T00:00:00.000Z";

    fn retention(mode: &str, until: &str) -> String {
        format!("<Retention><Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>")
    }

    async fn fixture_with_object_lock() -> Fixture {
        let fixture = Fixture::new().await;
        fixture.send(call("PUT", "/locked").header("x-amz-bucket-object-lock-enabled", "true")).await.ok();
        fixture.send(call("PUT", "/locked/k").body("x")).await.ok();
        fixture
    }

    #[tokio::test]
    async fn validates_and_stores_bucket_configuration() {
        let fixture = fixture_with_object_lock().await;
        let (get, put) = (call("GET", "/locked?object-lock"), |document: &str| {
            call("PUT", "/locked?object-lock").body(document.to_owned())
        });
        let versioning = fixture.send(call("GET", "/locked?versioning")).await.ok();
        assert_eq!(versioning.text("VersioningConfiguration", "Status"), "Enabled");
        assert!(fixture.send(get).await.ok().texts("ObjectLockConfiguration", "Rule").is_empty());
        let configuration = |rule: &str| {
            format!(
                "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>{rule}</DefaultRetention></Rule>\
                 </ObjectLockConfiguration>"
            )
        };
        for (rule, status, code) in [
            ("<Mode>GOVERNANCE</Mode><Days>1</Days>", 200, ""),
            ("<Mode>COMPLIANCE</Mode><Years>100</Years>", 200, ""),
            ("<Mode>GOVERNANCE</Mode><Days>1</Days><Years>1</Years>", 400, "MalformedXML"),
            ("<Mode>GOVERNANCE</Mode>", 400, "MalformedXML"),
            ("<Mode>governance</Mode><Days>1</Days>", 400, "MalformedXML"),
            ("<Days>1</Days>", 400, "MalformedXML"),
            ("<Mode>GOVERNANCE</Mode><Days>0</Days>", 400, "InvalidRetentionPeriod"),
            ("<Mode>GOVERNANCE</Mode><Years>-1</Years>", 400, "InvalidRetentionPeriod"),
            ("<Mode>GOVERNANCE</Mode><Years>101</Years>", 400, "InvalidRetentionPeriod"),
        ] {
            fixture.send(put(&configuration(rule))).await.assert_status(status, code);
        }
        let response = fixture.send(call("GET", "/locked?object-lock")).await.ok();
        assert!(String::from_utf8_lossy(&response.body).contains("<Mode>COMPLIANCE</Mode><Years>100</Years>"));
        let disabled =
            "<ObjectLockConfiguration><ObjectLockEnabled>Disabled</ObjectLockEnabled></ObjectLockConfiguration>";
        fixture.send(put(disabled)).await.assert_status(400, "MalformedXML");
        fixture
            .send(call("GET", "/bucket?object-lock"))
            .await
            .assert_status(404, "ObjectLockConfigurationNotFoundError");
    }

    #[tokio::test]
    async fn retention_and_legal_hold() {
        let fixture = fixture_with_object_lock().await;
        let request = |method: &str, sub_resource: &str, document: String| {
            call(method, format!("/locked/k?{sub_resource}")).body(document)
        };
        let hold =
            |status: &str| request("PUT", "legal-hold", format!("<LegalHold><Status>{status}</Status></LegalHold>"));
        for sub_resource in ["retention", "legal-hold"] {
            fixture
                .send(request("GET", sub_resource, String::new()))
                .await
                .assert_status(404, "NoSuchObjectLockConfiguration");
        }
        for until in ["2140-01-01T00:00:00", YEAR_2140] {
            fixture.send(request("PUT", "retention", retention("GOVERNANCE", until))).await.ok();
            let response = fixture.send(request("GET", "retention", String::new())).await.ok();
            assert_eq!(response.text("Retention", "RetainUntilDate"), YEAR_2140);
        }
        fixture.send(hold("ON")).await.ok();
        fixture.send(hold("on")).await.assert_status(400, "MalformedXML");
        assert_eq!(
            fixture.send(request("GET", "legal-hold", String::new())).await.ok().text("LegalHold", "Status"),
            "ON"
        );
        let head = fixture.send(call("HEAD", "/locked/k")).await.ok();
        assert_eq!(head.header("x-amz-object-lock-mode"), Some("GOVERNANCE"));
        assert_eq!(head.header("x-amz-object-lock-retain-until-date"), Some(YEAR_2140));
        assert_eq!(head.header("x-amz-object-lock-legal-hold"), Some("ON"));
        for document in [
            retention("governance", YEAR_2140),
            retention("GOVERNANCE", "tomorrow"),
            "<Retention><Mode>GOVERNANCE</Mode></Retention>".into(),
        ] {
            fixture.send(request("PUT", "retention", document)).await.assert_status(400, "MalformedXML");
        }
        // The fixture's default bucket does not have object lock enabled.
        fixture.put("k", "x").await;
        for sub_resource in ["retention", "legal-hold"] {
            fixture.send(call("GET", format!("/bucket/k?{sub_resource}"))).await.assert_status(400, "InvalidRequest");
        }
        let put = call("PUT", "/bucket/k?retention").body(retention("GOVERNANCE", YEAR_2140));
        fixture.send(put).await.assert_status(400, "InvalidRequest");
    }

    #[tokio::test]
    async fn headers_lock_new_objects() {
        let fixture = fixture_with_object_lock().await;
        let (mode, until, hold) =
            ("x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date", "x-amz-object-lock-legal-hold");
        let put = || call("PUT", "/locked/new").body("x");
        let good = put().header(mode, "COMPLIANCE").header(until, YEAR_2140).header(hold, "OFF");
        fixture.send(good).await.ok();
        let response = fixture.send(call("GET", "/locked/new")).await.ok();
        assert_eq!((response.header(mode), response.header(hold)), (Some("COMPLIANCE"), Some("OFF")));
        // A copy gets the lock from its own request, not from its source.
        let copy = || call("PUT", "/locked/copy").header("x-amz-copy-source", "locked/new");
        for (copy, held) in [(copy().header(hold, "ON"), Some("ON")), (copy(), None)] {
            fixture.send(copy).await.ok();
            let response = fixture.send(call("HEAD", "/locked/copy")).await.ok();
            assert_eq!((response.header(mode), response.header(hold)), (None, held));
        }
        let invalid: [Call; 5] = [
            put().header(mode, "COMPLIANCE"),
            put().header(until, YEAR_2140),
            put().header(mode, "compliance").header(until, YEAR_2140),
            put().header(mode, "COMPLIANCE").header(until, "soon"),
            put().header(hold, "yes"),
        ];
        for call in invalid {
            fixture.send(call).await.assert_status(400, "InvalidArgument");
        }
    }
}
