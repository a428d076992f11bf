//! Tests the repair of timestamps that a wrong clock left in the rows, and housekeeping over many rows.

use bytes::Bytes;
use ozone_common::env::Clock;
use ozone_proto::om::v1::{self as om, om_request::Op};
use parking_lot::Mutex;

use super::service_test::{ServiceFixture, address, setup};
use crate::background::{Step, grant_expiry, housekeeping, key_purge};
use crate::core::command::{Command, PinChange};
use crate::core::maintenance::time_repair::{Lifetimes, TABLES, plan};
use crate::log::Log;
use crate::tables::{hold, secret, upload};

const DAY_MS: u64 = 86_400_000;

async fn initiate(setup: &ServiceFixture, key: String) {
    let initiate = om::InitiateUpload { bucket: address(), key: key.into(), ..Default::default() };
    setup.call(Op::InitiateUpload(initiate)).await.unwrap();
}

/// Repairs all tables, and returns the number of repaired rows in each table.
async fn repair(setup: &ServiceFixture) -> Vec<usize> {
    let config = &setup.om.shared.config;
    let lifetimes =
        Lifetimes { read_token_ms: config.read_token_ttl.as_millis(), grant_ms: config.grant_ttl.as_millis() };
    let mut counts = Vec::new();
    for table in TABLES {
        let (repair, _) = plan(&*setup.om.shared.log.store(), table, b"", setup.clock.now_ms(), lifetimes).unwrap();
        counts.push(repair.keys.len());
        setup.om.shared.log.propose_internal(Command::RepairTimes(repair)).await.unwrap();
    }
    counts
}

#[tokio::test]
async fn repair_moves_future_deadlines_back_and_keeps_their_delay() {
    let setup = setup(1000, |_| ());
    setup.create_bucket().await;
    let now_ms = setup.clock.now_ms();
    setup.clock.jump_to(now_ms + 400 * DAY_MS);
    let grant = setup.acquire_grant(4).await;
    for block_index in 0..2 {
        setup.put("k", &grant, block_index).await.unwrap();
    }
    initiate(&setup, "u".to_owned()).await;
    let pin = PinChange::Pin { backup: "b".to_owned(), ttl_ms: DAY_MS };
    setup.om.shared.log.propose_internal(Command::ChangePins(pin)).await.unwrap();
    let (user, access_key, expires_ms) = ("bob".into(), "K".into(), now_ms + 500 * DAY_MS);
    for command in [
        Command::CreateAccessKey { user, access_key, new_secret: "secret".into(), expires_ms },
        Command::RecordKeyUses { uses: vec![("K".into(), setup.om.shared.now_ms())] },
    ] {
        setup.om.shared.log.propose_internal(command).await.unwrap();
    }
    assert_eq!(repair(&setup).await, [0; 9], "nothing is in the future yet");

    setup.clock.jump_to(now_ms);
    assert_eq!(repair(&setup).await, [0, 0, 1, 1, 0, 1, 0, 1, 1]);
    assert_eq!(repair(&setup).await, [0; 9]);
    let pin = hold::get(&setup.om.shared.log.view(), "backup/b").unwrap().unwrap();
    assert_eq!((pin.created_ms, pin.expires_ms), (now_ms, now_ms + DAY_MS));
    let key = secret::get(&setup.om.shared.log.view(), "K").unwrap().unwrap();
    assert_eq!((key.created_ms, key.last_used_ms, key.expires_ms), (now_ms, now_ms, expires_ms));
    let (store, config) = (setup.om.shared.log.store(), &setup.om.shared.config);
    let freed_ms = now_ms + config.read_token_ttl.as_millis();
    assert_eq!(key_purge::plan(&*store, freed_ms - 1).unwrap().blocks, 0);
    assert_eq!(key_purge::plan(&*store, freed_ms).unwrap().blocks, 1);
    assert_eq!(grant_expiry::plan(&*store, now_ms).unwrap().1, Some(now_ms + config.grant_ttl.as_millis()));
    assert_eq!(setup.get("k", false).await.unwrap().blocks.len(), 1);
}

#[tokio::test]
async fn one_housekeeping_pass_aborts_exactly_the_expired_uploads() {
    let setup = setup(1000, |config| config.multipart_upload_ttl = ozone_common::config::TimeSpan::secs(3600));
    setup.create_bucket().await;
    for number in 0..200 {
        initiate(&setup, format!("{number:03}")).await;
    }
    setup.clock.advance(DAY_MS);
    initiate(&setup, "100 new".to_owned()).await;
    let (pass, mut steps) = (Mutex::new(housekeeping::Pass::START), 1);
    while housekeeping::step(&setup.om.files, &pass).await.unwrap() == Step::Again {
        steps += 1;
    }
    let store = setup.om.shared.log.store();
    let rows = store.scan_prefix(upload::TABLE, b"", std::ops::Bound::Unbounded).unwrap();
    let remaining: Vec<Bytes> =
        rows.map(|row| Bytes::from(upload::split(&row.unwrap().0).unwrap().1.to_vec())).collect();
    assert_eq!((remaining, steps), (vec![Bytes::from("100 new")], 4));
}
