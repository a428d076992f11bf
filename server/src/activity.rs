//! Reports a role's request rates, version, host, alerts, tasks and full disks to the SCM, for the status and the console.
//!
//! The calls also keep a session with the SCMs open, on which a role without certificates learns their addresses.
//! Searches of the audit log reach the role on that session too.

use std::time::Duration;

use ozone_client::CallContext;
use ozone_client::proto::scm::v1::{ReportActivity, RoleAlert};
use ozone_client::scm::Scm;
use ozone_common::Error;
use ozone_common::env::Env;
use ozone_common::telemetry::render_metrics;
use ozone_common::telemetry::traffic::{self, Counts};
use ozone_rpc::Credentials;
use ozone_rpc::address::port_of;
use ozone_rpc::background::TaskList;
use tokio::sync::watch;

use crate::full_disks::WrittenPaths;
use crate::stored::Link;
use crate::{Role, Settings, audit};

/// Interval and timeout of the reports.
const INTERVAL: Duration = Duration::from_secs(2);
/// The metrics behind the alerts are read for every so many reports.
const REPORTS_PER_ALERT_CHECK: u64 = 15;
/// How long the queue of notifications may go without shrinking, and how long dropped ones are reported.
const NOTIFICATION_WINDOW: Duration = Duration::from_secs(5 * 60);

/// Returns a future that reports until it is dropped.
///
/// # Errors
/// `InvalidArgument` if an address is malformed.
pub(crate) fn report_activity(
    role: Role,
    settings: &Settings,
    link: Link,
    tasks: TaskList,
    credentials: &Credentials,
    env: &Env,
) -> Result<impl Future<Output = ()> + Send + use<>, Error> {
    let port = |binds: &[&String]| binds.iter().find_map(|bind| port_of(bind)).map_or(0, u32::from);
    let (service, meter, port) = match role {
        Role::S3g => ("s3", Some(&traffic::S3), port(&[&settings.s3.bind, &settings.s3.tls_bind])),
        Role::Httpfs => ("fs", Some(&traffic::FS), port(&[&settings.fs.rpc_bind, &settings.fs.bind])),
        Role::Om(_) => ("om", Some(&traffic::OM), port(&[&settings.om.rpc_bind])),
        Role::Datanode(_) => ("datanode", Some(&traffic::DATANODE), 0),
        Role::Scm(_) => ("scm", None, 0),
        Role::Console => ("console", None, 0),
    };
    let plaintext: Vec<RoleAlert> = settings.plaintext(role).into_iter().map(|(alert, _)| alert).collect();
    let addresses = settings.scm_addresses(role);
    let has_scm = !addresses.is_empty();
    let scm = has_scm.then(|| Scm::connect(addresses, credentials, env.clone())).transpose()?;
    let (host, following) = crate::host_report::reporter(role, port, settings, credentials, env);
    let searching = scm.clone().map(|scm| audit::serve(scm, audit::Places::new(role, settings), env.clone()));
    let audit_log = audit::reporter(env.clock.now_ms());
    let clock = env.clock.clone();
    let (found, full_disks) = watch::channel(Vec::new());
    let watching = WrittenPaths::of(role, settings).watch(env.clone(), found);
    let reporting = async move {
        let mut interval = tokio::time::interval(INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut since = clock.boot();
        let mut watcher = AlertWatcher::default();
        let mut alerts = Vec::new();
        for number in 0_u64..=u64::MAX {
            interval.tick().await;
            let full_disks = full_disks.borrow().clone();
            let Some(scm) = &scm else { continue };
            // Another role in this process may have begun to count earlier, so the first period is never short.
            let now = clock.boot();
            let period = now.saturating_sub(std::mem::replace(&mut since, now)).max(INTERVAL);
            let Counts { latencies, errors, bytes_in, bytes_out } = meter.map(|meter| meter.take()).unwrap_or_default();
            if number % REPORTS_PER_ALERT_CHECK == 1 && matches!(service, "s3" | "fs" | "console" | "om") {
                match tokio::task::spawn_blocking(render_metrics).await {
                    Ok(metrics) => alerts = watcher.check(service, &metrics, now),
                    Err(error) => tracing::warn!(%error, "failed to read the metrics"),
                }
            }
            let report = ReportActivity {
                service: service.to_owned(),
                port,
                version: ozone_rpc::version().to_owned(),
                interval_ms: u32::try_from(period.as_millis()).unwrap_or(u32::MAX),
                latencies,
                errors,
                bytes_in,
                bytes_out,
                https_not_after_ms: watcher.https_not_after_ms,
                alerts: alerts.iter().chain(&plaintext).map(|alert| i32::from(*alert)).collect(),
                full_disks,
                tasks: tasks.report(),
                host: Some(host()),
                serves_audit: true,
                audit_log: audit_log(),
                settings: Some(link.report()),
            };
            // Only the leader serves this call, so the session does not stay with a member that was removed.
            match scm.report_with_settings(&CallContext::new("activity", None, INTERVAL), report).await {
                Ok(stored) => stored.into_iter().for_each(|stored| link.receive(stored)),
                Err(error) => tracing::debug!(%error, "failed to report the activity to the SCM"),
            }
        }
    };
    Ok(async move {
        if let Some(searching) = searching {
            futures::future::join4(watching, following, reporting, searching).await;
        }
    })
}

/// Derives alerts from a role's metrics. Times are on the boot clock.
#[derive(Default)]
struct AlertWatcher {
    /// The length of the notification queues, and when they last were empty or shrank.
    queued: Option<(f64, Duration)>,
    /// The number of dropped notifications, and when it last rose.
    dropped: (f64, Option<Duration>),
    /// When the role's HTTPS certificate expires, as Unix time, or 0 if it has none.
    https_not_after_ms: u64,
}

impl AlertWatcher {
    fn check(&mut self, service: &str, metrics: &str, now: Duration) -> Vec<RoleAlert> {
        let broken = |name| Vec::from_iter((total(metrics, name) > 0.0).then_some(RoleAlert::CertificateBroken));
        let expiry = format!("ozone_https_certificate_expiry_timestamp_seconds{{section=\"{service}\"}}");
        self.https_not_after_ms = (total(metrics, &expiry) * 1000.0) as u64;
        match service {
            "console" => broken("ozone_console_certificate_broken"),
            "s3" => broken("ozone_s3g_certificate_broken"),
            "fs" => broken("ozone_fs_certificate_broken"),
            _ => self.check_notifications(metrics, now),
        }
    }

    fn check_notifications(&mut self, metrics: &str, now: Duration) -> Vec<RoleAlert> {
        let queued = total(metrics, "ozone_om_events_queued");
        let dropped = total(metrics, "ozone_om_events_dropped_total");
        let stuck = self.queued.filter(|(before, _)| *before > 0.0 && queued >= *before);
        let stuck_since = stuck.map_or(now, |(_, since)| since);
        self.queued = Some((queued, stuck_since));
        if dropped > self.dropped.0 {
            self.dropped = (dropped, Some(now));
        }
        let is_recent = |at: Duration| now.saturating_sub(at) < NOTIFICATION_WINDOW;
        let alerts = [
            (!is_recent(stuck_since)).then_some(RoleAlert::NotificationsStuck),
            self.dropped.1.is_some_and(is_recent).then_some(RoleAlert::NotificationsDropped),
        ];
        alerts.into_iter().flatten().collect()
    }
}

/// Returns the sum of a metric's series in the Prometheus text format.
fn total(metrics: &str, name: &str) -> f64 {
    let series = metrics.lines().filter_map(|line| line.strip_prefix(name)).filter(|rest| rest.starts_with([' ', '{']));
    series.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use RoleAlert::{CertificateBroken, NotificationsDropped, NotificationsStuck};

    use super::*;

    #[test]
    fn alerts_follow_the_metrics() {
        let mut watcher = AlertWatcher::default();
        for (minute, queued, dropped, expected) in [
            (0, 0, 0, &[][..]),
            (10, 5, 0, &[]),
            (14, 9, 0, &[]),
            (15, 9, 2, &[NotificationsStuck, NotificationsDropped]),
            (16, 8, 2, &[NotificationsDropped]),
            (20, 0, 2, &[]),
            (30, 0, 2, &[]),
        ] {
            let metrics = format!(
                "ozone_om_events_queued{{target=\"a b\"}} {queued}\nozone_om_events_queued_other 7\n\
                 ozone_om_events_dropped_total {dropped}\n"
            );
            assert_eq!(watcher.check("om", &metrics, Duration::from_secs(minute * 60)), expected, "minute {minute}");
        }
        let metrics = "ozone_s3g_certificate_broken 1\nozone_fs_certificate_broken 0\n";
        assert_eq!(watcher.check("s3", metrics, Duration::ZERO), [CertificateBroken]);
        assert!(watcher.check("fs", metrics, Duration::ZERO).is_empty());
        for (service, expected) in [("console", 7000), ("s3", 0)] {
            let metrics = "ozone_https_certificate_expiry_timestamp_seconds{section=\"console\"} 7\n";
            watcher.check(service, metrics, Duration::ZERO);
            assert_eq!(watcher.https_not_after_ms, expected);
        }
    }
}
