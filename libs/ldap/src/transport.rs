//! Connects to a server with TLS.
//!
//! `ldap3` can do that too, but passes an IPv6 address with its brackets to the check of the certificate, which then
//! fails. It accepts no TLS stream either, so it gets one end of a socket pair, whose bytes a task copies.

use std::io;

use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, StdStream};
use ozone_http_client::TlsConfig;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::task::AbortOnDropHandle;

use crate::start_tls;

const PLAIN_PORT: u16 = 389;
const TLS_PORT: u16 = 636;

/// Returns a client, and the task without which it cannot work. An `ldap://` server must start TLS on request.
pub(crate) async fn connect(url: &str, tls: &TlsConfig) -> io::Result<(Ldap, AbortOnDropHandle<()>)> {
    let url: http::Uri = url.parse().map_err(io::Error::other)?;
    let is_plain = url.scheme_str() == Some("ldap");
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let port = url.port_u16().unwrap_or(if is_plain { PLAIN_PORT } else { TLS_PORT });
    let mut stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    if is_plain {
        start_tls::request(&mut stream).await?;
    }
    let mut remote = TlsConnector::from(tls.rustls()).connect(name, stream).await?;
    let (mut local, other_end) = UnixStream::pair()?;
    let settings = LdapConnSettings::new().set_std_stream(StdStream::Unix(other_end.into_std()?));
    let (driver, ldap) = LdapConnAsync::with_settings(settings, "ldapi:///").await.map_err(io::Error::other)?;
    let task = tokio::spawn(async move {
        let copy = async move { tokio::io::copy_bidirectional(&mut remote, &mut local).await };
        // A failure of either ends the other, and fails the pending and all later operations.
        let (driven, copied) = tokio::join!(driver.drive(), copy);
        tracing::debug!(%url, ?driven, ?copied, "the connection to an LDAP server has ended");
    });
    Ok((ldap, AbortOnDropHandle::new(task)))
}
