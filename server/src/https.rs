//! The HTTPS ports of the gateways and the console: their addresses, the names in the certificates that the cluster's
//! CA issues for them, and how clients trust that CA (docs/operations/https.md).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ozone_rpc::address::{self, host_of, is_loopback, is_wildcard, parse_ip, port_of, with_port};
use ozone_rpc::pki::{CertificateRole, HTTPS_NAMES_MAX, files, https_name};

use crate::{Error, Origins, Role, Settings};

/// The roles that serve HTTPS.
const ROLES: [Role; 3] = [Role::S3g, Role::Httpfs, Role::Console];

/// The names at which clients reach one role.
pub(crate) struct HttpsNames {
    fixed: Vec<String>,
    /// Whether the role listens on all addresses of the machine, which can change while it runs.
    has_all_addresses: bool,
}

impl HttpsNames {
    /// Returns the names for a certificate. Those of the settings come first, so that the limit spares them.
    pub fn current(&self) -> Vec<String> {
        let addresses = if self.has_all_addresses { interface_addresses() } else { Vec::new() };
        let all = self.fixed.iter().cloned().chain(addresses.iter().map(IpAddr::to_string));
        let mut names = Vec::new();
        for name in all.filter_map(|name| https_name(&name).ok()) {
            if !names.contains(&name) && names.len() < HTTPS_NAMES_MAX {
                names.push(name);
            }
        }
        names
    }
}

/// Returns the addresses of this machine's network interfaces, except for link-local ones.
fn interface_addresses() -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to list the machine's addresses");
        Vec::new()
    });
    interfaces.iter().filter(|interface| !interface.is_link_local()).map(if_addrs::Interface::ip).collect()
}

/// Returns the machine's fully qualified name, as `hostname --fqdn` does. Blocks on DNS.
fn qualified_host_name() -> Option<String> {
    let hints = dns_lookup::AddrInfoHints { flags: libc::AI_CANONNAME, ..Default::default() };
    dns_lookup::getaddrinfo(Some(&address::host_name()), None, Some(hints)).ok()?.next()?.ok()?.canonname
}

fn url_host(url: &str) -> Option<String> {
    Some(url.parse::<http::Uri>().ok()?.host()?.to_owned())
}

impl Settings {
    /// Fills in the listen addresses that depend on who issues the certificates.
    pub(crate) fn derive_https(&mut self, origins: &Origins) -> Result<(), Error> {
        let Self { cluster, s3, fs, console, derived, .. } = self;
        for name in &cluster.https_names {
            https_name(name).map_err(|error| Error::Settings(format!("cluster.https_names: {}", error.message)))?;
        }
        // A port that nobody asked for is reachable from the same hosts as the plain one, and from no others.
        for (name, source, is_issued, bind, tls_bind) in [
            ("s3.tls_bind", "s3.bind", s3.has_cluster_ca && s3.tls_certificate.is_none(), &s3.bind, &mut s3.tls_bind),
            ("fs.tls_bind", "fs.bind", fs.has_cluster_ca && fs.tls_certificate.is_none(), &fs.bind, &mut fs.tls_bind),
        ] {
            if let (Some(plain), Some(port)) = (port_of(bind), port_of(tls_bind))
                && is_issued
                && origins.is_set(source)
                && !origins.is_set(name)
            {
                *tls_bind = with_port(host_of(bind), if plain == 0 { 0 } else { port });
                derived.insert(name.to_owned(), source);
            }
        }
        // Without HTTPS, the console serves no other host.
        if let (Some(ip), Some(port)) = (cluster.bind, port_of(&console.bind))
            && (ip.is_loopback() || console.serves_https())
            && !origins.is_set("console.bind")
        {
            console.bind = with_port(&ip.to_string(), port);
            derived.insert("console.bind".to_owned(), "cluster.bind");
        }
        Ok(())
    }

    /// Returns the HTTPS address of `role`, if the cluster's CA issues its certificate.
    fn issued_bind(&self, role: Role) -> Option<&str> {
        let Self { s3, fs, console, .. } = self;
        let (has_cluster_ca, own, bind) = match role {
            Role::S3g => (s3.has_cluster_ca, &s3.tls_certificate, &s3.tls_bind),
            Role::Httpfs => (fs.has_cluster_ca, &fs.tls_certificate, &fs.tls_bind),
            Role::Console => (console.has_cluster_ca, &console.tls_certificate, &console.bind),
            Role::Om(_) | Role::Scm(_) | Role::Datanode(_) => return None,
        };
        (has_cluster_ca && own.is_none()).then_some(bind)
    }

    /// Returns the names that may lead to `role` on any host, such as a load balancer's.
    fn shared_names(&self, role: Role) -> Vec<String> {
        let mut names = self.cluster.https_names.clone();
        if role == Role::S3g {
            // `https_name` drops the wildcard of a domain without a dot, such as `localhost`.
            names.extend(self.s3.domains.iter().flat_map(|domain| [domain.clone(), format!("*.{domain}")]));
            names.extend(
                [&self.console.s3_endpoint, &self.console.sts_endpoint].map(|url| url_host(url)).into_iter().flatten(),
            );
        } else if role == Role::Console {
            names.extend(url_host(&self.console.url));
        }
        names.iter().filter_map(|name| https_name(name).ok()).collect()
    }

    /// Returns the names that an SCM with these settings certifies for each role, whatever its host.
    pub(crate) fn shared_https_names(&self) -> Vec<(CertificateRole, String)> {
        let of = |role: Role| self.shared_names(role).into_iter().map(move |name| (role.certificate_role(), name));
        ROLES.into_iter().flat_map(of).collect()
    }

    /// Returns the names for the certificate of `role`, if the cluster's CA issues it. May block on DNS.
    pub(crate) fn https_names(&self, role: Role) -> Option<HttpsNames> {
        let bound = host_of(self.issued_bind(role)?);
        let has_all_addresses = is_wildcard(bound);
        let advertised = if role == Role::Httpfs { &self.fs.host } else { &self.cluster.host };
        // Tunnels and the published ports of containers are reached under the names of loopback.
        let mut fixed =
            [advertised, &self.cluster.host, bound, "localhost", "127.0.0.1", "::1"].map(String::from).to_vec();
        fixed.extend(self.shared_names(role));
        if has_all_addresses {
            fixed.extend(std::iter::once(address::host_name()).chain(qualified_host_name()));
        }
        Some(HttpsNames { fixed, has_all_addresses })
    }

    /// Returns the URL at which this host's S3 gateway returns secrets to this host.
    pub(crate) fn local_sts_endpoint(&self) -> String {
        let s3 = &self.s3;
        let plain = host_of(&s3.bind);
        let is_plain = s3.plain && (is_wildcard(plain) || is_loopback(plain)) || !s3.serves_https();
        let (scheme, bind) = if is_plain { ("http", &s3.bind) } else { ("https", &s3.tls_bind) };
        let host = match parse_ip(host_of(bind)) {
            // An admin's certificate is likely to have the host's name, and unlikely to have its address.
            _ if !is_plain && s3.tls_certificate.is_some() && !s3.host.is_empty() => s3.host.clone(),
            Some(IpAddr::V4(Ipv4Addr::UNSPECIFIED)) => Ipv4Addr::LOCALHOST.to_string(),
            Some(IpAddr::V6(Ipv6Addr::UNSPECIFIED)) => Ipv6Addr::LOCALHOST.to_string(),
            _ => host_of(bind).to_owned(),
        };
        format!("{scheme}://{}", with_port(&host, port_of(bind).unwrap_or(0)))
    }

    /// Returns lines with a manager's HTTPS addresses, and with the commands by which clients trust the cluster's CA.
    /// There are none if that CA issues no certificate for HTTPS on this host.
    pub fn describe_https(&self) -> Vec<String> {
        let url = |role: Role| {
            let bind = self.issued_bind(role).filter(|_| self.roles().contains(&role))?;
            let host = if is_wildcard(host_of(bind)) { &self.cluster.host } else { host_of(bind) };
            Some(format!("https://{}", with_port(host, port_of(bind)?)))
        };
        let served = ["S3", "WebHDFS", "Console"].into_iter().zip(ROLES);
        let served: Vec<_> = served.filter_map(|(name, role)| Some((name, url(role)?))).collect();
        let base = self.cluster.certificates.as_ref().filter(|_| self.is_manager());
        let (Some(base), Some((_, first))) = (base, served.first()) else { return Vec::new() };
        let mut lines = vec!["This host serves HTTPS with certificates from the cluster's CA:".to_owned()];
        lines.extend(served.iter().map(|(name, url)| format!("  {name:8} {url}")));
        lines.extend([
            format!("To trust the CA, give each client a copy of `{}`:", base.join(files::ROOTS).display()),
            "  export AWS_CA_BUNDLE=$PWD/ca.pem".to_owned(),
            format!("  curl --cacert ca.pem {first}"),
            "  keytool -importcert -noprompt -alias o3 -file ca.pem -keystore truststore.p12 -storepass changeit"
                .to_owned(),
        ]);
        lines
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::config::Sources;

    use super::*;

    fn load(flags: &str) -> Result<Settings, Error> {
        let flags = flags.split(' ').filter_map(|flag| flag.split_once('=')).map(|(k, v)| (k.to_owned(), v.to_owned()));
        Settings::load(&Sources { flags: flags.collect(), ..Sources::default() })
    }

    #[test]
    fn https_is_reachable_from_the_same_hosts_as_plain_http() {
        for (flags, s3, console, sts) in [
            ("cluster.bind=0.0.0.0", "0.0.0.0:9879", "0.0.0.0:9888", "http://127.0.0.1:9878"),
            ("cluster.bind=192.0.2.1", "192.0.2.1:9879", "192.0.2.1:9888", "https://192.0.2.1:9879"),
            ("cluster.bind=:: s3.plain=false", "[::]:9879", "[::]:9888", "https://[::1]:9879"),
            ("cluster.bind=0.0.0.0 s3.bind=127.0.0.1:80", "127.0.0.1:9879", "0.0.0.0:9888", "http://127.0.0.1:80"),
            ("s3.bind=0.0.0.0:80", "0.0.0.0:9879", "127.0.0.1:9888", "http://127.0.0.1:80"),
            ("cluster.bind=0.0.0.0 cluster.ca_file=/ca", "0.0.0.0:9879", "127.0.0.1:9888", "http://127.0.0.1:9878"),
        ] {
            let settings = load(&format!("cluster.certificates=/missing {flags}")).unwrap();
            let found = (&*settings.s3.tls_bind, &*settings.console.bind, &*settings.local_sts_endpoint());
            assert_eq!(found, (s3, console, sts), "{flags}");
        }
    }

    #[test]
    fn each_role_gets_the_names_that_lead_to_it() {
        let flags = "cluster.certificates=/missing cluster.bind=192.0.2.1 cluster.host=H1 cluster.https_names=lb \
                     s3.domains=s3.test,localhost console.url=https://console.test fs.tls_certificate=/c fs.tls_key=/k";
        let settings = load(flags).unwrap();
        let names = |role| settings.https_names(role).map(|names| names.current().join(" "));
        assert_eq!(names(Role::S3g).unwrap(), "h1 192.0.2.1 localhost 127.0.0.1 ::1 lb s3.test *.s3.test");
        assert_eq!(names(Role::Console).unwrap(), "h1 192.0.2.1 localhost 127.0.0.1 ::1 lb console.test");
        assert_eq!((names(Role::Httpfs), names(Role::Om(1))), (None, None));
        for name in ["lb:443", "om.ozone.internal"] {
            let error = load(&format!("cluster.https_names={name}")).unwrap_err().to_string();
            assert!(error.contains("cluster.https_names"), "{error}");
        }
    }
}
