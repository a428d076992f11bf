//! Faults of wall clocks.

use std::time::Duration;

use anyhow::Result;

use super::Context;
use super::claims::Aspect;

/// The greatest error of a clock that still counts as right. Two clocks may differ by 30 s.
const SKEW_MAX_MS: u64 = 14_000;
const DAY_MS: u64 = 24 * 3_600_000;

/// Steps a clock by a few seconds, as NTP does.
pub(super) async fn skew(context: &Context) -> Result<()> {
    let Some((node, _claim)) = context.claim_any(Aspect::Clock).await else { return Ok(()) };
    let error_ms = signed(context, context.random.log_range(100..=SKEW_MAX_MS), 0.5);
    context.record("clock skew", format_args!("{node} by {error_ms} ms"));
    node.host().set_clock_error_ms(error_ms);
    context.hold().await;
    node.host().set_clock_error_ms(0);
    Ok(())
}

/// Sets one clock wrong by minutes to years.
pub(super) async fn jump(context: &Context) -> Result<()> {
    let Ok(_only_one) = context.wrong_clock.try_lock() else { return Ok(()) };
    let Some((node, _claim)) = context.claim_any(Aspect::Clock).await else { return Ok(()) };
    let sizes_ms = context.random.weighted(&[(1, 60_000..=DAY_MS), (2, 2 * DAY_MS..=400 * DAY_MS)]);
    let error_ms = signed(context, context.random.log_range(sizes_ms), 0.7);
    context.record("clock jump", format_args!("{node} by {} s", error_ms / 1000));
    node.host().set_clock_error_ms(error_ms);
    // Background work that goes by the clock runs about once a minute.
    let extra = if context.random.chance(0.5) { Duration::from_secs(70) } else { Duration::ZERO };
    context.sleep(context.duration() + extra).await;
    tracing::info!("correcting the clock of {node}");
    node.host().set_clock_error_ms(0);
    Ok(())
}

fn signed(context: &Context, size_ms: u64, ahead_probability: f64) -> i64 {
    if context.random.chance(ahead_probability) { size_ms as i64 } else { -(size_ms as i64) }
}
