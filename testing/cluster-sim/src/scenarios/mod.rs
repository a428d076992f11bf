//! Named runs, each of which forces one situation.
//!
//! A scenario replaces the random faults of a run. The workload, the continuous checks and the final phases stay the
//! same, so every scenario checks safety. Most also measure availability and latency with a [`probe::Probe`].

mod backups;
mod clocks;
mod crashes;
mod disks;
mod files;
mod gateways;
mod growth;
mod hard_disk;
mod idle_cost;
mod lost_state;
mod membership;
mod network;
mod objects;
mod overload;
mod packed;
mod probe;
mod prune;
mod rewrites;
mod security;
mod steps;
mod upkeep;
mod uploads;

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::LocalBoxFuture;

use crate::faults::Context;
use crate::plan::Plan;
use crate::workload;

/// A named run.
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// Changes the basic plan.
    pub plan: fn(&mut Plan),
    /// Changes the seed's workload.
    pub workload: fn(&mut workload::Plan),
    /// Injects the faults, and fails if the cluster does not behave as promised.
    pub run: fn(Context) -> LocalBoxFuture<'static, Result<()>>,
}

/// Lists a scenario, given its name, the function that changes its plan, optionally one that changes its workload, and
/// an `async fn(&Context) -> Result<()>`.
macro_rules! scenario {
    ($name:literal, $plan:expr, $run:path) => {
        scenario!($name, $plan, |_| (), $run)
    };
    ($name:literal, $plan:expr, $workload:expr, $run:path) => {
        Scenario {
            name: $name,
            plan: $plan,
            workload: $workload,
            run: |context| Box::pin(async move { $run(&context).await }),
        }
    };
}

/// All scenarios. The slowest is first, so that the other cores do not wait for it at the end.
pub const ALL: &[Scenario] = &[
    scenario!("key-and-certificate-rotation", security::plan_rotation, security::workload, security::rotate),
    scenario!("full-links", overload::plan_groups, idle_cost::no_workload, overload::full_links),
    scenario!("busy-disks", overload::plan, idle_cost::no_workload, overload::busy_disks),
    scenario!("bad-datanode", overload::plan, idle_cost::no_workload, overload::bad_datanode),
    scenario!("bad-datanode-under-load", overload::plan, idle_cost::no_workload, overload::bad_datanode_under_load),
    scenario!("bad-one-of-three", overload::plan_three, idle_cost::no_workload, overload::bad_one_of_three),
    scenario!("repair-under-load", overload::plan_repair, idle_cost::no_workload, overload::repair_under_load),
    scenario!("hard-disk-seeks", hard_disk::plan, idle_cost::no_workload, hard_disk::seeks),
    scenario!("kill-leaders", basic, crashes::kill_leaders),
    scenario!("kill-random-roles", basic, crashes::kill_random_roles),
    scenario!("kill-all", basic, crashes::kill_all),
    scenario!("rename-races", basic, |workload| workload.files.race_share = 0.4, crashes::rename_races),
    scenario!("acl-races", basic, idle_cost::no_workload, files::acl_races),
    scenario!("rack-loss", three_racks, crashes::rack_loss),
    scenario!("rack-briefly-offline", upkeep::plan_racks, upkeep::rack_briefly_offline),
    scenario!("rack-stays-offline", upkeep::plan_racks, upkeep::rack_stays_offline),
    scenario!("growth-and-host-loss", growth::plan, idle_cost::no_workload, growth::grow_and_lose_a_host),
    scenario!("rot-in-open-container", upkeep::plan_scans, upkeep::rot_in_open_container),
    scenario!("deleted-bytes-leave", upkeep::plan_rewrites, upkeep::deleted_bytes_leave),
    scenario!("cluster-power-loss", basic, crashes::cluster_power_loss),
    scenario!("all-replicas-vanish", basic, idle_cost::no_workload, crashes::all_replicas_vanish),
    scenario!("scm-failover-during-repair", early_repair, crashes::scm_failover_during_repair),
    scenario!("shard-loss", seven_datanodes, crashes::shard_loss),
    scenario!("store-rebuild", basic, crashes::store_rebuild),
    scenario!("failed-sync-on-leader", basic, disks::failed_sync_on_leader),
    scenario!("failed-sync-of-a-call", basic, disks::failed_sync_of_a_call),
    scenario!("failed-sync-on-datanode", basic, disks::failed_sync_on_datanode),
    scenario!("lying-sync-on-datanode", basic, disks::lying_sync_on_datanode),
    scenario!("lying-sync-on-manager", basic, disks::lying_sync_on_manager),
    scenario!("storage-stall", disks::plan_stall, disks::storage_stall),
    scenario!("manager-disk-stall", basic, disks::manager_disk_stall),
    scenario!("data-directory-stall", basic, disks::data_directory_stall),
    scenario!("stall-ends-in-error", disks::plan_stall, disks::stall_ends_in_error),
    scenario!("late-mount", early_repair, disks::late_mount),
    scenario!("minority-partition", basic, network::minority_partition),
    scenario!("leader-partition", basic, network::leader_partition),
    scenario!("one-way-partition", basic, network::one_way_partition),
    scenario!("partial-partition", basic, network::partial_partition),
    scenario!("scm-leader-cut-from-datanodes", basic, network::scm_leader_cut_from_datanodes),
    scenario!("lossy-network", basic, network::lossy_network),
    scenario!("connection-resets", basic, network::connection_resets),
    scenario!("lost-responses", basic, network::lost_responses),
    scenario!("clock-jump-on-leader", basic, workload::Plan::focus_on_expiry, clocks::jump_on_leader),
    scenario!("clock-jump-on-datanode", basic, clocks::jump_on_datanode),
    scenario!("join-during-clock-jump", basic, clocks::join_during_jump),
    scenario!("scm-starts-with-wrong-clock", one_scm, idle_cost::no_workload, clocks::join_while_scm_is_ahead),
    scenario!("om-starts-with-wrong-clock", one_om, idle_cost::no_workload, clocks::om_starts_ahead),
    scenario!("cluster-starts-with-wrong-clocks", basic, idle_cost::no_workload, clocks::all_start_wrong),
    scenario!("leader-churn", basic, membership::leader_churn),
    scenario!("membership-change", basic, membership::replace_leaders),
    scenario!("wiped-manager", basic, lost_state::wiped_manager),
    scenario!("manager-wiped-twice", basic, lost_state::manager_wiped_twice),
    scenario!("wiped-datanode", early_repair, lost_state::wiped_datanode),
    scenario!("cloned-datanode", |_| (), lost_state::cloned_datanode),
    scenario!("older-datanode", basic, lost_state::older_datanode),
    scenario!("stale-shard", basic, lost_state::stale_shard),
    scenario!("older-manager", basic, lost_state::older_manager),
    scenario!("older-om-group", basic, lost_state::older_om_group),
    scenario!("older-scm-group", basic, lost_state::older_scm_group),
    scenario!("scm-lost-during-packing", prune::plan, idle_cost::no_workload, prune::scm_lost_during_packing),
    scenario!("packed-data-on-full-disks", packed::plan, idle_cost::no_workload, packed::full_disks),
    scenario!("packed-container-emptied", packed::plan, idle_cost::no_workload, packed::emptied_after_copy),
    scenario!("packed-container-lost", packed::plan, idle_cost::no_workload, packed::lost_for_good),
    scenario!("unused-container", prune::plan, idle_cost::no_workload, prune::unused_container),
    scenario!("restore-pinned", backups::plan_pinned, backups::workload, backups::back_up_before_repacking),
    scenario!("restore-unpinned", backups::plan_unpinned, backups::workload, backups::back_up_after_packing),
    scenario!("restore-om", backups::plan_om, backups::workload, backups::back_up_before_packing),
    scenario!("restore-scm", backups::plan_scm, backups::workload, backups::back_up_before_rotation),
    scenario!("shared-blocks", backups::plan_sharing, idle_cost::no_workload, backups::back_up_shared_blocks),
    scenario!("copied-blocks", backups::plan_copies, idle_cost::no_workload, backups::back_up_copied_blocks),
    scenario!("slow-readers", objects::no_faults, workload::Plan::focus_on_slow_readers, objects::slow_readers),
    scenario!("expiry-at-midnight", objects::no_faults, workload::Plan::focus_on_expiry, objects::expiry_at_midnight),
    scenario!("packing-under-load", objects::early_packing, workload::Plan::focus_on_packing, objects::packing),
    scenario!("block-in-one-cell", objects::blocks_of_one_cell, idle_cost::no_workload, objects::write_shards),
    scenario!("conversion-crashes", basic, workload::Plan::focus_on_conversions, rewrites::conversion_under_crashes),
    scenario!("fallback-reencoded", rewrites::plan, rewrites::one_worker, rewrites::fallback_reencoded),
    scenario!("lifecycle-transition", rewrites::plan, rewrites::one_worker, rewrites::transition),
    scenario!("writer-dies", basic, uploads::writer_dies),
    scenario!("complete-races-abort", basic, uploads::complete_races_abort),
    scenario!("unauthorized-access", security::plan_unauthorized, security::access_unauthorized),
];

/// The scenarios that measure instead of checking. They run only if they are named.
pub const BENCHMARKS: &[Scenario] = &[
    scenario!("idle-10-datanodes", idle_cost::plan::<10>, idle_cost::no_workload, idle_cost::measure),
    scenario!("idle-30-datanodes", idle_cost::plan::<30>, idle_cost::no_workload, idle_cost::measure),
    scenario!("idle-100-datanodes", idle_cost::plan::<100>, idle_cost::no_workload, idle_cost::measure),
];

/// Returns the scenario with this name.
pub fn find(name: &str) -> Option<&'static Scenario> {
    ALL.iter().chain(BENCHMARKS).find(|scenario| scenario.name == name)
}

/// Validates a name from the command line.
pub fn parse_name(name: &str) -> Result<String> {
    Ok(find(name).context("unknown scenario; `list` prints all names")?.name.to_owned())
}

fn basic(plan: &mut Plan) {
    plan.duration = Duration::from_secs(30);
}

fn three_racks(plan: &mut Plan) {
    basic(plan);
    (plan.datanodes, plan.racks) = (9, 3);
}

fn seven_datanodes(plan: &mut Plan) {
    basic(plan);
    plan.datanodes = 7;
}

/// Adds a spare datanode, and lets repair begin after 20 s.
fn early_repair(plan: &mut Plan) {
    basic(plan);
    plan.datanodes = 6;
    plan.set("scm.dead_after", "20s");
}

fn one_om(plan: &mut Plan) {
    basic(plan);
    plan.oms = 1;
}

fn one_scm(plan: &mut Plan) {
    basic(plan);
    plan.scms = 1;
}
