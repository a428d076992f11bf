//! Counts the rows that the SCM's paged calls read for all their pages, at one and ten times a size.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::id::ContainerId;
use ozone_common::replication::Replication;
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Direction, Read, Result, Rows, Store, Table};

use super::TABLES;
use super::container::{self, Container, ContainerState, Phase};
use super::history::{Event, Numbered};
use super::security::{Holder, NamedRow};

/// The number of entries in a page.
const LIMIT: usize = 10;

/// A store that counts point reads, scans and the rows that scans return.
struct CountingStore(MemStore, AtomicUsize);

impl Read for CountingStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.1.fetch_add(1, Relaxed);
        self.0.get(table, key)
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.1.fetch_add(1, Relaxed);
        Ok(Box::new(self.0.scan(table, start, end, direction)?.inspect(|_| {
            self.1.fetch_add(1, Relaxed);
        })))
    }
}

/// Returns a store with `size` events, certificate holders and containers. Every third container is closed.
fn store(size: u64) -> CountingStore {
    let (store, mut batch) = (MemStore::new(Arc::new(MemDisk::new()), &TABLES), Batch::new());
    Event::append(&store, &mut batch, &vec![Event::default(); size as usize]).unwrap();
    for number in 1..=size {
        Holder::default().put(&mut batch, &format!("{number:05}"));
        let record = Container {
            id: ContainerId::new(number).unwrap(),
            state: if number % 3 == 0 { ContainerState::Closed } else { ContainerState::Open },
            replication: if number % 2 == 0 { Replication::ONE } else { Replication::THREE },
            epoch: 1,
            members: Vec::new(),
            reserved_bytes: 0,
            next_local: 0,
            opened_ms: 1,
            spent_ms: u64::from(number % 5 == 0),
            reported: false,
            large_blocks: false,
            mark: None,
        };
        record.put(&mut batch, None);
    }
    store.write(&batch).unwrap();
    CountingStore(store, AtomicUsize::new(0))
}

fn ids(containers: impl Iterator<Item = Result<Container>>) -> Vec<u64> {
    containers.take(LIMIT).map(|record| record.unwrap().id.get()).collect()
}

#[test]
fn pages_cost_as_much_as_their_entries() {
    // Each call has a function for the numbers in the page after a number, and one for all numbers in a store.
    let calls: [(&str, fn(&dyn Read, u64) -> Vec<u64>, fn(u64) -> Vec<u64>); 4] = [
        ("containers", |view, after| ids(container::scan(view, after).unwrap()), |size| (1..=size).collect()),
        (
            "open containers",
            |view, after| ids(container::scan_phases(view, &[Phase::Filling, Phase::Spent], after).unwrap()),
            |size| (1..=size).filter(|number| number % 3 != 0).collect(),
        ),
        (
            "events",
            |view, before| {
                let page = Event::latest(view, if before == 0 { u64::MAX } else { before }, LIMIT).unwrap();
                page.into_iter().map(|(number, _)| number).collect()
            },
            |size| (1..=size).rev().collect(),
        ),
        (
            "certificates",
            |view, after| {
                let page = Holder::page(view, &format!("{after:05}"), LIMIT).unwrap();
                page.into_iter().map(|(name, _)| name.parse().unwrap()).collect()
            },
            |size| (1..=size).collect(),
        ),
    ];
    for (label, page, expected) in calls {
        let [small, large] = [100, 1000].map(|size| {
            let (store, mut listed) = (store(size), Vec::new());
            while let numbers @ [_, ..] = &page(&store, listed.last().copied().unwrap_or(0))[..] {
                listed.extend_from_slice(numbers);
            }
            assert_eq!(listed, expected(size), "{label}");
            store.1.into_inner()
        });
        assert!(large <= 12 * small, "{label}: {small} and {large} reads");
    }
}
