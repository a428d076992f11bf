//! The request rates of the last hour.

use std::collections::VecDeque;

use ozone_client::proto::scm::v1::{Activity, ServiceRates};
use ozone_common::telemetry::traffic::quantile;
use serde::Serialize;
use utoipa::ToSchema;

/// The time between two points, which is also the interval of the roles' reports.
pub(crate) const STEP_SECONDS: u64 = 2;
/// LIMIT: the time that the points cover.
pub(crate) const KEPT_SECONDS: u64 = 3600;

/// Request rates and latencies of the whole cluster. All arrays have the same length.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RequestSeries {
    /// The time of each point in seconds since the Unix epoch, oldest first.
    pub time: Vec<u64>,
    /// Requests to the S3 gateways.
    pub s3: ServiceSeries,
    /// HDFS and WebHDFS requests to the filesystem gateways.
    pub fs: ServiceSeries,
    /// Calls to the OMs.
    pub om: ServiceSeries,
    /// Block requests to the datanodes.
    pub datanode: ServiceSeries,
}

/// The values of one service. A value is null if it is unknown.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ServiceSeries {
    /// All requests.
    pub requests_per_second: Vec<Option<f32>>,
    /// The requests that failed through no fault of the client.
    pub errors_per_second: Vec<Option<f32>>,
    /// The median latency. Null without requests.
    pub p50_seconds: Vec<Option<f32>>,
    /// The latency that 99 % of the requests do not exceed. Null without requests.
    pub p99_seconds: Vec<Option<f32>>,
    /// The payload received. Null for the OM.
    pub bytes_in_per_second: Vec<Option<f32>>,
    /// The payload sent. Null for the OM.
    pub bytes_out_per_second: Vec<Option<f32>>,
}

const SERVICES: [&str; 4] = ["s3", "fs", "om", "datanode"];

/// The values of one service at one time, in the order of [`ServiceSeries`].
type Values = [Option<f32>; 6];

fn values(rates: &ServiceRates) -> Values {
    let bytes = |rate: f64| (rates.service != "om").then_some(rate);
    // The sum of no floats is -0.
    let requests = rates.latencies.iter().fold(0.0, |sum, rate| sum + rate);
    let p50 = quantile(&rates.latencies, 0.5);
    let p99 = quantile(&rates.latencies, 0.99);
    let values = [Some(requests), Some(rates.errors), p50, p99, bytes(rates.bytes_in), bytes(rates.bytes_out)];
    values.map(|value| value.map(|value| value as f32))
}

/// The points of the last hour, oldest first, each with its time in seconds.
#[derive(Default)]
pub(super) struct Ring(VecDeque<(u64, [Values; 4])>);

impl Ring {
    /// Appends a point. A service that `activity` lacks has a gap.
    pub fn push(&mut self, second: u64, activity: &Activity) {
        // The clock may have been set back.
        while self.0.back().is_some_and(|(last, _)| *last >= second) {
            self.0.pop_back();
        }
        if self.0.len() as u64 >= KEPT_SECONDS / STEP_SECONDS {
            self.0.pop_front();
        }
        let rates = |service: &str| activity.services.iter().find(|rates| rates.service == service);
        self.0.push_back((second, SERVICES.map(|service| rates(service).map(values).unwrap_or_default())));
    }

    /// Returns the points after `second`.
    pub fn after(&self, second: u64) -> RequestSeries {
        let points = || self.0.iter().filter(|(time, _)| *time > second);
        let [s3, fs, om, datanode] = [0, 1, 2, 3].map(|service: usize| {
            let column =
                |index: usize| -> Vec<Option<f32>> { points().map(|(_, point)| point[service][index]).collect() };
            ServiceSeries {
                requests_per_second: column(0),
                errors_per_second: column(1),
                p50_seconds: column(2),
                p99_seconds: column(3),
                bytes_in_per_second: column(4),
                bytes_out_per_second: column(5),
            }
        });
        RequestSeries { time: points().map(|(time, _)| *time).collect(), s3, fs, om, datanode }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_an_hour_of_ordered_points_with_gaps() {
        let rates =
            ServiceRates { service: "s3".into(), latencies: vec![1.0, 2.0], bytes_in: 9.0, ..Default::default() };
        let (activity, mut ring) = (Activity { services: vec![rates], roles: Vec::new() }, Ring::default());
        (1..=2000).for_each(|step| ring.push(step * STEP_SECONDS, &activity));
        assert_eq!(ring.after(0).time.len(), 1800);
        ring.push(3997, &Activity::default());
        let series = ring.after(3994);
        assert_eq!(series.time, [3996, 3997]);
        assert_eq!(series.s3.requests_per_second, [Some(3.0), None]);
        assert_eq!(series.s3.bytes_in_per_second, [Some(9.0), None]);
        assert!(series.s3.p50_seconds[0] < series.s3.p99_seconds[0]);
        assert_eq!(series.om.requests_per_second, [None, None]);
    }
}
