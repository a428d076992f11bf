//! Describes certificates, roots and keys for admins. No description contains a secret.

use std::collections::BTreeSet;

use ozone_common::Result;
use ozone_kvstore::Read;
use ozone_proto::scm::v1::{CertificateInfo, CertificateList, KeyInfo, ListCertificates, RootInfo, SecurityReport};

use super::{authority, read, trust};
use crate::core::security::Failure;
use crate::core::security::rotation::dependents;
use crate::scm::Scm;
use crate::tables::security::{self, Holder, KeyVersion, NamedRow, Revocation, Secrets, Stage};

/// LIMIT: the maximum number of certificates in one response.
pub(super) const PAGE_MAX: usize = 500;

pub(crate) fn certificates(scm: &Scm, request: &ListCertificates) -> Result<CertificateList> {
    read(scm, |view| {
        let mut ids = BTreeSet::new();
        if request.id.is_empty() {
            ids.extend(Holder::page(view, &request.after, PAGE_MAX + 1)?.into_iter().map(|(id, _)| id));
            ids.extend(Revocation::page(view, &request.after, PAGE_MAX + 1)?.into_iter().map(|(id, _)| id));
        } else {
            ids.insert(request.id.clone());
        }
        let secrets = Secrets::read(view)?;
        let mut list = CertificateList { certificates: Vec::new(), truncated: ids.len() > PAGE_MAX };
        for id in ids.into_iter().take(PAGE_MAX) {
            list.certificates.extend(certificate(scm, view, &secrets, id)?);
        }
        Ok(list)
    })
}

fn certificate(scm: &Scm, view: &dyn Read, secrets: &Secrets, id: String) -> Result<Option<CertificateInfo>, Failure> {
    let holder = Holder::get(view, &id)?;
    let revocation = Revocation::get(view, &id)?;
    let now_ms = scm.now_ms();
    let state = match (&holder, &revocation) {
        (None, None) => return Ok(None),
        (_, Some(_)) => "REVOKED",
        (Some(holder), None) if holder.latest.not_after_ms <= now_ms => "EXPIRED",
        (Some(holder), None) if holder.latest.not_before_ms > now_ms => "NOT_YET_VALID",
        (Some(holder), None) if !secrets.trusts(&holder.latest) => "UNTRUSTED",
        (Some(_), None) => "VALID",
    };
    let holder = holder.unwrap_or_default();
    let revocation = revocation.unwrap_or_default();
    let idle = scm.security.polls.lock().get(&id).map(|poll| scm.env.clock.boot().saturating_sub(poll.at));
    Ok(Some(CertificateInfo {
        id,
        role: if holder.role.is_empty() { revocation.role } else { holder.role },
        certificate: holder.latest.pem,
        state: state.to_owned(),
        root: holder.latest.root,
        revoked_ms: revocation.revoked_ms,
        last_seen_ms: idle.map_or(0, |idle| now_ms.saturating_sub(idle.as_millis() as u64)),
    }))
}

pub(crate) fn status(scm: &Scm) -> Result<SecurityReport> {
    read(scm, |view| {
        let version = security::version(view)?;
        let secrets = Secrets::read(view)?;
        let nodes = trust::live_nodes(scm, view, &secrets)?;
        let mut roots = Vec::new();
        for root in &secrets.roots {
            let is_active = root.stage() == Stage::Active;
            let https_root = if is_active { authority(root)?.https_root(scm.cluster)? } else { None };
            roots.push(RootInfo {
                https_root: https_root.map(|root| root.certificate.to_pem()).unwrap_or_default(),
                certificate: root.certificate.clone(),
                fingerprint: root.fingerprint.clone(),
                state: state_name(root.stage(), "RETIRING"),
                certificates: dependents(view, root, scm.now_ms())?.len() as u32,
            });
        }
        Ok(SecurityReport {
            version,
            roots,
            keys: secrets.keys.iter().map(|key| key_info(scm, key)).collect(),
            unacknowledged: nodes.iter().filter(|node| node.version != version).map(|node| node.id.clone()).collect(),
            renewing: nodes.into_iter().filter(|node| node.is_renewing).map(|node| node.id).collect(),
        })
    })
}

fn key_info(scm: &Scm, key: &KeyVersion) -> KeyInfo {
    let expires = key.stage() == Stage::Replaced && !key.permanent;
    KeyInfo {
        purpose: key.purpose.clone(),
        id: key.id,
        state: state_name(key.stage(), "RETIRED"),
        since_ms: key.since_ms,
        drop_ms: if expires { key.since_ms.saturating_add(scm.config.key_retention.as_millis()) } else { 0 },
    }
}

fn state_name(stage: Stage, replaced: &str) -> String {
    let name = match stage {
        Stage::Pending => "PENDING",
        Stage::Active => "ACTIVE",
        Stage::Replaced => replaced,
    };
    name.to_owned()
}
