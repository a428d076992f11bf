//! RenameObject (S3 API, "RenameObject").
//!
//! Amazon S3 supports renames only in directory buckets. O3 supports them in every unversioned bucket.

use ozone_client::proto::om::v1 as om;
use ozone_iam::Action;

use super::Request;
use super::backend::Backend;
use super::copy::CopySource;
use super::error_details::name_missing;
use super::object::{put_conditions, strict_text};
use crate::condition::write_conditions;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::response::Response;

const SOURCE: &str = "x-amz-rename-source";

impl<B: Backend> ObjectService<B> {
    /// Atomically renames an object within its bucket. Replaces any existing object at the destination key.
    pub(super) async fn rename_object(&self, mut request: Request) -> S3Result<Response> {
        let object = self.shared.target_object(&request)?;
        let headers = &request.headers;
        let source = CopySource::from_header(headers, SOURCE)?;
        if source.bucket != object.bucket || !source.version.is_empty() {
            return Err(S3Error::new(
                S3Code::InvalidRequest,
                "the rename source must be in the same bucket and must not specify a version",
            ));
        }
        if object.key.ends_with(b"/") || source.key.ends_with(b"/") {
            return Err(S3Error::new(S3Code::InvalidRequest, "cannot rename from or to a key that ends in `/`"));
        }
        let condition = |name: &str| strict_text(headers, &format!("{SOURCE}-{name}"));
        let if_from = write_conditions(condition("if-match")?, condition("if-none-match")?)
            .map_err(|_| S3Error::not_implemented(format_args!("the header {SOURCE}-if-none-match")))?;
        // A rename effectively reads and deletes the source, so it needs both permissions in addition to the write.
        let mut from = self.shared.other_object(&request, &object.bucket, source.key.clone());
        let found =
            self.access.lookup_authorized(&request, Action::GetObject, &mut from, om::LookupKey::default()).await;
        found.map_err(|error| name_missing(error, &source.bucket, &source.key, b""))?;
        let bucket = self.shared.bucket(&request, &object.bucket).await?;
        request.admission = request.admission.and(from.admission);
        self.access.authorize_also(&mut request, &bucket, Action::DeleteObject, &source.key)?;
        let rename = om::RenameKey {
            bucket: Some(object.address()),
            from: source.key,
            to: object.key.clone(),
            replace: true,
            key_only: true,
            if_from,
            if_to: put_conditions(&request.headers)?,
            call: 0,
        };
        let renamed = self.shared.client.rename_key(&self.shared.ctx(&request), rename).await;
        renamed.map_err(S3Error::from_conditional_write)?;
        Ok(Response::ok())
    }
}
