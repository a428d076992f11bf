//! Reads a snapshot diff of any size, page by page.

use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{DiffEntry, DiffSnapshots, SnapshotDiff};

use crate::client::Client;
use crate::context::CallContext;

/// The pages of a snapshot diff. Created by [`Client::diff_pages`].
///
/// Each page costs the OM only its own changes, and the diff continues after a change of leader. The pages are in no
/// particular order; see [`sort`]. A diff with the current state can repeat an entry that changes between two pages.
pub struct DiffPages {
    client: Client,
    /// The request for the next page, or `None` after the last.
    request: Option<DiffSnapshots>,
}

impl Client {
    /// Starts the diff that `request` describes. Its `skip` and `cursor` are ignored.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// # use ozone_common::Error;
    /// # async fn example(client: &Client, ctx: &CallContext, address: om::BucketAddress) -> Result<(), Error> {
    /// let request = om::DiffSnapshots { bucket: Some(address), from: "monday".into(), ..Default::default() };
    /// let mut pages = client.diff_pages(request);
    /// while let Some(entries) = pages.next(&ctx.renewed(std::time::Duration::from_secs(30))).await? {
    ///     entries.iter().for_each(|entry| println!("{:?} {:?}", entry.kind(), entry.path));
    /// }
    /// # Ok(()) }
    /// ```
    pub fn diff_pages(&self, request: DiffSnapshots) -> DiffPages {
        DiffPages {
            client: self.clone(),
            request: Some(DiffSnapshots { skip: 0, cursor: Some(String::new()), ..request }),
        }
    }
}

impl DiffPages {
    /// Returns the entries of the next page, which may be none, or `None` after the last page. After an error, the next
    /// call requests the same page again.
    ///
    /// # Errors
    /// The errors of [`Client::diff_snapshots`], or `Unavailable` if an OM of 0.1 became the leader during the diff.
    pub async fn next(&mut self, ctx: &CallContext) -> Result<Option<Vec<DiffEntry>>, Error> {
        let Some(request) = &self.request else { return Ok(None) };
        let page = self.client.diff_snapshots(ctx, request.clone()).await?;
        self.request = request_after(request, &page)?;
        Ok(Some(page.entries))
    }
}

/// Returns the request for the page after `page`. An OM of 0.1 ignores cursors, so it is asked to skip entries.
fn request_after(request: &DiffSnapshots, page: &SnapshotDiff) -> Result<Option<DiffSnapshots>, Error> {
    let skip = match (&page.next, request.cursor.as_deref()) {
        (Some(_), _) => 0,
        (None, None | Some("")) => request.skip + page.entries.len() as u64,
        (None, Some(_)) => {
            let text = "cannot continue the diff, because the OM's leader now runs an earlier release; start it again";
            return Err(Error::new(ErrorCode::Unavailable, text));
        }
    };
    Ok(page.truncated.then(|| DiffSnapshots { skip, cursor: page.next.clone(), ..request.clone() }))
}

/// Orders the entries of all pages by kind (deleted, renamed, created, modified) and path, and removes repeated ones.
pub fn sort(entries: &mut Vec<DiffEntry>) {
    entries.sort_unstable_by(|a, b| (a.kind, &a.path, &a.target).cmp(&(b.kind, &b.path, &b.target)));
    entries.dedup();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continues_in_the_way_that_the_om_supports() {
        for (sent, skip, next, truncated, expected) in [
            (Some(""), 0, Some("a"), true, Ok(Some((Some("a"), 0)))),
            (Some("a"), 0, Some(""), false, Ok(None)),
            (Some(""), 0, None, true, Ok(Some((None, 2)))),
            (None, 2, None, true, Ok(Some((None, 4)))),
            (None, 2, None, false, Ok(None)),
            (Some("a"), 0, None, false, Err(ErrorCode::Unavailable)),
        ] {
            let request = DiffSnapshots { cursor: sent.map(Into::into), skip, ..Default::default() };
            let page = SnapshotDiff { entries: vec![DiffEntry::default(); 2], truncated, next: next.map(Into::into) };
            let after = request_after(&request, &page);
            let after = after.as_ref().map(|after| after.as_ref().map(|after| (after.cursor.as_deref(), after.skip)));
            assert_eq!(after.map_err(|error| error.code), expected, "{sent:?} and {next:?}");
        }
    }
}
