//! The trash of purged Iceberg tables, and the margin that their expiry has in a full bucket.

use ozone_common::ErrorCode;
use ozone_consensus::group::GroupTime;
use ozone_proto::om::v1 as om;

use super::trash;
use crate::core::command::{Address, BucketChange, Caller, Command, CommandRequest};
use crate::core::queries::list;
use crate::core::test_support::{CoreFixture, address, bucket, name, put};
use crate::tables::bucket::Layout;

const DAY_MS: u64 = 24 * 3_600_000;

struct Warehouse(CoreFixture);

fn at() -> Address {
    address(&("vol".into(), "buc".into()))
}

impl Warehouse {
    /// Creates a table with 20 files for each letter.
    fn new(tables: &str) -> Self {
        let mut fixture = CoreFixture::new(1);
        fixture.now_ms = 1_797_510_645_000;
        fixture.run(Command::CreateBucket(bucket(at(), "o", Layout::FileSystemOptimized))).unwrap();
        let mut warehouse = Self(fixture);
        for path in tables.chars().flat_map(|table| (0..20).map(move |file| format!("{table}/{file}"))) {
            warehouse.put(&path, false).unwrap();
        }
        warehouse
    }

    fn run(&mut self, command: Command, cleans_table: bool) -> Result<(), ErrorCode> {
        let caller = Caller { admin: true, cleans_table, ..Caller::default() };
        self.0.run(CommandRequest { caller, ..command.into() }).map(drop)
    }

    fn put(&mut self, path: &str, cleans_table: bool) -> Result<(), ErrorCode> {
        self.run(Command::CommitKey(put(at(), path.as_bytes(), "o", path.to_owned())), cleans_table)
    }

    fn delete(&mut self, table: &str, is_purge: bool) {
        let path = name(table.as_bytes());
        let delete = Command::DeletePath { address: at(), path, recursive: true, to_trash: true, condition: None };
        self.run(delete, is_purge).unwrap();
    }

    fn set_quota(&mut self, names: u64) {
        let change = BucketChange { quota_names: Some(names), ..BucketChange::default() };
        let caller = Caller { admin: true, ..Caller::default() };
        self.run(Command::UpdateBucket { address: at(), caller, change }, false).unwrap();
    }

    /// Empties the trash of a cluster without a trash interval, and returns the directories of the tables.
    fn tables_after(&mut self, ms: u64) -> Vec<String> {
        self.0.now_ms += ms;
        loop {
            self.0.apply(0);
            let commands = trash::plan(&self.0.view(), GroupTime::at(self.0.now_ms), 0, 10).unwrap();
            if commands.is_empty() {
                break;
            }
            commands.into_iter().for_each(|command| drop(self.0.run(command).unwrap()));
        }
        let page = list::keys(&self.0.view(), &at(), &om::ListKeys::default()).unwrap();
        page.keys.iter().filter_map(|info| Some(str::from_utf8(&info.key).ok()?.strip_suffix("/0")?.into())).collect()
    }
}

#[test]
fn a_purged_table_expires_after_a_week_but_a_users_trash_stays() {
    let mut warehouse = Warehouse::new("ab");
    warehouse.delete("a", true);
    warehouse.delete("b", false);
    assert_eq!(warehouse.tables_after(7 * DAY_MS - 1), [".Trash/.purged/261217123045/a", ".Trash/anonymous/Current/b"]);
    assert_eq!(warehouse.tables_after(1), [".Trash/anonymous/Current/b"]);
}

#[test]
fn the_oldest_purged_tables_give_way_in_a_full_warehouse() {
    let mut warehouse = Warehouse::new("abcd");
    for table in ["b", "a"] {
        warehouse.delete(table, true);
        warehouse.0.now_ms += 1000;
    }
    warehouse.set_quota(100);
    assert_eq!(warehouse.tables_after(0).len(), 4, "88 of 100 names are used");
    warehouse.set_quota(90);
    assert_eq!(warehouse.tables_after(0), [".Trash/.purged/261217123046/a", "c", "d"]);
    warehouse.set_quota(70);
    warehouse.delete("c", true);
    assert_eq!(warehouse.tables_after(0), [".Trash/.purged/261217123046/a", "d"]);
}

#[test]
fn an_expiry_exceeds_a_quota_only_by_its_margin() {
    let mut warehouse = Warehouse::new("a");
    warehouse.set_quota(21);
    assert_eq!(warehouse.put("a/data", false), Err(ErrorCode::QuotaExceeded));
    let written = (0..200).take_while(|number| warehouse.put(&format!("a/{number}.json"), true).is_ok());
    assert_eq!(written.count(), 100);
}
