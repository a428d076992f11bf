//! An HTTP or HTTPS server on loopback, which stands in for a KMS or an identity provider in tests.

use std::convert::Infallible;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ozone_rpc::https::crypto_provider;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

/// A server that runs until the test's runtime ends. It closes each connection after one response.
pub(crate) struct TestServer {
    /// The scheme, host and port.
    pub url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

/// Generates a self-signed certificate for `127.0.0.1` and its key, both in PEM format.
pub(crate) fn generate_pair() -> [String; 2] {
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    [generated.cert.pem(), generated.signing_key.serialize_pem()]
}

/// Returns an acceptor with the given certificate and key. If `client` is set, it requires that client certificate.
pub(crate) fn acceptor([certificate, key]: &[String; 2], client: Option<&str>) -> TlsAcceptor {
    let parse = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let verifier = client.map_or_else(WebPkiClientVerifier::no_client_auth, |pem| {
        let mut roots = RootCertStore::empty();
        roots.add(parse(pem)).unwrap();
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), crypto_provider()).build().unwrap()
    });
    let builder = ServerConfig::builder_with_provider(crypto_provider()).with_safe_default_protocol_versions().unwrap();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    Arc::new(builder.with_client_cert_verifier(verifier).with_single_cert(vec![parse(certificate)], key).unwrap())
        .into()
}

/// Writes a private file as a Windows editor would, with a byte-order mark and CRLF.
pub(crate) fn write_file(directory: &Path, name: &str, text: &str) -> PathBuf {
    let path = directory.join(name);
    write!(std::fs::File::create(&path).unwrap(), "\u{feff}{}", text.replace('\n', "\r\n")).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    path
}

impl TestServer {
    /// Starts a server. `respond` returns a status and a body, which for a redirect is also the `Location`.
    pub async fn start(
        tls: Option<TlsAcceptor>,
        respond: impl Fn(&Request<Bytes>) -> (u16, String) + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        let respond = Arc::new(respond);
        let service = service_fn(move |request: Request<Incoming>| {
            let log = log.clone();
            let respond = respond.clone();
            async move {
                log.lock().push(format!("{} {}", request.method(), request.uri()));
                let (parts, body) = request.into_parts();
                let (status, body) = respond(&Request::from_parts(parts, body.collect().await.unwrap().to_bytes()));
                let mut response = Response::builder().status(status).header("connection", "close");
                if (300..400).contains(&status) {
                    response = response.header("location", &body);
                }
                Ok::<_, Infallible>(response.body(Full::new(Bytes::from(body))).unwrap())
            }
        });
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                // The client reports a failed handshake or connection to the test.
                let http = http1::Builder::new();
                match &tls {
                    None => http.serve_connection(TokioIo::new(stream), service.clone()).await.ok(),
                    Some(tls) => match tls.accept(stream).await {
                        Ok(stream) => http.serve_connection(TokioIo::new(stream), service.clone()).await.ok(),
                        Err(_) => None,
                    },
                };
            }
        });
        Self { url, requests }
    }

    /// Returns the method and target of each request since the previous call.
    pub fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut *self.requests.lock())
    }
}
