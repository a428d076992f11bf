//! Redirects transfers, and spreads them over the gateways as the locations of `hdfs://` blocks do.

use ozone_common::checksum::crc32c;
use serde_json::json;

use super::parameters::without_noredirect;
use super::signed::{SIGNATURE_PARAMETER, Signer, Target};
use super::{Reply, WebRequest};
use crate::auth::AuthMethod;
use crate::config::Redirect;
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::DatanodeInfo;
use crate::namenode::locate::bytes_by_host;
use crate::state::topology::WantedBlock;

/// Marks the request that transfers the data, which is never redirected again.
pub(super) const DATA_SUFFIX: &str = "&data=true";
/// Has the checksum of the redirecting gateway's `fs.root`.
const ROOT_PARAMETER: &str = "rootcrc";
/// A shorter read costs less than a redirect.
const REDIRECTED_READ_MIN: u64 = 4 << 20;
/// The gateway of a read is chosen by this many of its first bytes, because clients rarely say how much they will read.
const LOCATED_BYTES: u64 = 128 << 20;

impl WebRequest {
    fn may_leave(&self) -> bool {
        let gateway = &self.call.gateway;
        let setting = gateway.config.webhdfs_redirect;
        // Hadoop's client always sends `buffersize`, and expects to be sent to a DataNode. Others, such as curl, may
        // reach only this gateway, or expect the data in the first response.
        let is_hadoop = self.is_direct && self.parameters.text("buffersize").is_some();
        gateway.topology.has_others() && (setting == Redirect::Always || setting == Redirect::Auto && is_hadoop)
    }

    fn root_checksum(&self) -> String {
        format!("{:08x}", crc32c(self.call.gateway.config.root.trim_matches('/').as_bytes()))
    }

    /// Refuses a request from a gateway at which its path means another file.
    pub(super) fn check_root(&self) -> HdfsResult<()> {
        if self.parameters.text(ROOT_PARAMETER).is_some_and(|root| root != self.root_checksum()) {
            let text = "the request was redirected by a gateway with another `fs.root`; give all gateways the same root, \
                        or set `fs.webhdfs_redirect = \"never\"`";
            return Err(HdfsError::new(Exception::Io, text));
        }
        Ok(())
    }

    /// Returns the address of the first of `gateways`, unless that is this one or the client has failed to reach any.
    fn first_address(&self, gateways: &[DatanodeInfo]) -> Option<String> {
        if self.parameters.text("excludedatanodes").is_some_and(|list| !list.is_empty()) {
            return None;
        }
        self.call.gateway.topology.web_address(gateways.first()?, self.call.caller.origin.is_encrypted)
    }

    /// Returns the address of the gateway that should receive an upload, or `None` for this one.
    pub(super) fn choose_writer(&self) -> Option<String> {
        let is_writable = self.call.gateway.check_writable(&self.operation, &self.path).is_ok();
        let topology = (is_writable && self.may_leave()).then_some(&self.call.gateway.topology)?;
        let mut gateways = topology.all(self.call.addresses);
        // The file's replication is not known before it is opened.
        topology.take_turns(&mut gateways, self.call.addresses, false);
        self.first_address(&gateways)
    }

    /// Returns the redirect of an `OPEN`, or `None` if this gateway should send the data now.
    pub(super) async fn redirect_read(&self) -> HdfsResult<Option<Reply>> {
        let parameters = &self.parameters;
        let call = &self.call;
        let wants_url = parameters.flag("noredirect")?;
        let length = parameters.value("length")?.unwrap_or(LOCATED_BYTES).min(LOCATED_BYTES);
        let mut other = None;
        if self.may_leave() && !parameters.flag("data")? && length >= REDIRECTED_READ_MIN {
            let location = call.resolve(&self.path).await?;
            let offset = parameters.value("offset")?.unwrap_or(0);
            let found = Box::pin(call.fs.locate_range(&call.ctx, &location, offset, length)).await;
            let found = found.map_err(|error| HdfsError::with_path(error, &self.path))?;
            let info = found.info.unwrap_or_default();
            if info.length.saturating_sub(offset) >= REDIRECTED_READ_MIN {
                let wanted = WantedBlock {
                    bytes_by_host: bytes_by_host(&found.blocks, offset..offset + length),
                    spread_by: Some(info.content.wrapping_add(offset / LOCATED_BYTES)),
                    read_length: Some(length.min(info.length - offset)),
                };
                other = self.first_address(&call.gateway.topology.for_block(call.addresses, &wanted));
            }
        }
        match other {
            Some(_) => self.redirect(other, DATA_SUFFIX).map(Some),
            None => wants_url.then(|| self.redirect(None, "")).transpose(),
        }
    }

    /// Redirects the client to the request's URL with `suffix` appended, at the gateway `other` if there is one. With
    /// `noredirect=true`, returns that URL as JSON.
    pub(super) fn redirect(&self, other: Option<String>, suffix: &str) -> HdfsResult<Reply> {
        let url = without_noredirect(&self.url);
        let mut target = match other {
            Some(other) => {
                format!("{}&{ROOT_PARAMETER}={}{suffix}", with_authority(&url, &other), self.root_checksum())
            }
            None => format!("{url}{suffix}"),
        };
        // A signed URL is not signed again, because its holder could then extend it forever.
        if self.call.caller.method == AuthMethod::Kerberos && self.parameters.text(SIGNATURE_PARAMETER).is_none() {
            let doas = self.parameters.text("doas").unwrap_or_default();
            let allowed = Target { operation: &self.operation, path: &self.path, doas };
            let signature = Signer::new(&self.call.gateway).url_signature(&self.call.caller, allowed)?;
            target = format!("{target}&{SIGNATURE_PARAMETER}={signature}");
        }
        match self.parameters.flag("noredirect")? {
            true => Ok(Reply::Json(json!({ "Location": target }))),
            false => Ok(Reply::Redirect(target)),
        }
    }
}

/// Replaces the host and port of a request's URL.
fn with_authority(url: &str, authority: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    format!("{scheme}://{authority}/{}", rest.split_once('/').unwrap_or_default().1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_only_the_authority() {
        let url = with_authority("https://[::1]:1/webhdfs/v1/http://a/b?op=OPEN", "other:2");
        assert_eq!(url, "https://other:2/webhdfs/v1/http://a/b?op=OPEN");
    }
}
