//! Scenarios in which leaders and members change.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::probe::{Load, Probe};
use super::steps::{FAILOVER, GROUPS, members, term, victim};
use crate::faults::membership::replace_member;
use crate::faults::{Context, admin};

/// Both groups move their leadership every 100 ms to 2 s.
pub async fn leader_churn(context: &Context) -> Result<()> {
    const TRANSFERS: u64 = 25;
    let cluster = &context.cluster;
    let probe = Probe::start(cluster, Load::REPLICATED).await?;
    let churn = async |group| {
        let first_term = term(cluster, &members(context, group).await?.0).await?;
        for _ in 0..TRANSFERS {
            let (_, followers) = members(context, group).await?;
            admin::transfer(cluster, group, &followers[context.random.index(followers.len())]).await?;
            sleep(context.random.log_duration(Duration::from_millis(100)..=Duration::from_secs(2))).await;
        }
        let elections = term(cluster, &members(context, group).await?.0).await? - first_term;
        ensure!(elections >= TRANSFERS, "{TRANSFERS} transfers caused only {elections} elections");
        Ok(())
    };
    futures::future::try_join_all(GROUPS.map(churn)).await?;
    probe.expect("while the leaders change", FAILOVER).await?;
    probe.finish().await
}

/// Each leader is replaced by a new member, while another member loses power in the middle of the change.
pub async fn replace_leaders(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    for group in GROUPS {
        let (leader, followers) = members(context, group).await?;
        let old = victim(context, &leader).await?;
        let disturb = async {
            sleep(context.random.log_duration(Duration::from_millis(10)..=Duration::from_secs(1))).await;
            followers[0].power_off();
            sleep(Duration::from_secs(1)).await;
            followers[0].start();
        };
        let (replaced, ()) = tokio::join!(replace_member(context, old), disturb);
        replaced?;
        context.await_recovery().await?;
        probe.expect(&format!("while {leader} is replaced"), FAILOVER).await?;
    }
    probe.finish().await
}
