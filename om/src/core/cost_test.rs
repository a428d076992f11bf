//! Measures every paged query, and the operations on snapshots, versions, parts and appends, at one and ten times a
//! size. The cost is the number of rows read, and the bytes of the rows read and written.

use bytes::Bytes;
use ozone_common::id::DirectoryId;
use ozone_common::limits::{PART_LENGTH_MIN, PART_NUMBER_MAX};
use ozone_common::name::VolumeName;
use ozone_proto::om::v1 as om;

use super::command::*;
use super::directories::{entries, stat};
use super::files::file;
use super::identity::{policy, user};
use super::metered_bucket::{Cost, MeteredBucket, Upload, admin};
use super::queries::list;
use super::snapshots::{snapshot, snapshottable};
use super::test_support::{address, bucket, directory, name};
use super::versions::version;
use super::{CoreError, NamespaceView, fsck};
use crate::tables::{part, past};

const SIZES: [usize; 2] = [50, 500];
/// The number of entries in a page.
const LIMIT: u32 = 10;
const OBS: Layout = Layout::ObjectStore;
const FSO: Layout = Layout::FileSystemOptimized;

/// Prepares a bucket with a number of items, resets its meter, and does the work to measure.
type Scenario<'a> = &'a dyn Fn(&mut MeteredBucket, usize);

/// Asserts that the second size costs at most `tenths` / 10 times as much as the first, in each scenario.
#[track_caller]
fn check(sizes: [usize; 2], tenths: usize, scenarios: &[(&str, Layout, Scenario<'_>)]) {
    let mut failures = Vec::new();
    for (label, layout, scenario) in scenarios {
        let [small, large]: [Cost; 2] = sizes.map(|size| {
            let mut test = MeteredBucket::new(*layout);
            scenario(&mut test, size);
            test.meter.take()
        });
        let report = format!("{label}: {small:?} and {large:?} for the sizes {sizes:?}");
        println!("{report}");
        if small.rows == 0 || large.rows * 10 > small.rows * tenths || large.bytes * 10 > small.bytes * tenths {
            failures.push(report);
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[track_caller]
fn check_linear(scenarios: &[(&str, Layout, Scenario<'_>)]) {
    check(SIZES, 120, scenarios);
}

#[derive(Clone, Copy, Debug)]
enum Order {
    Ascending,
    Descending,
    Random,
}

const ORDERS: [Order; 3] = [Order::Ascending, Order::Descending, Order::Random];

impl Order {
    fn of(self, test: &MeteredBucket, size: usize) -> Vec<usize> {
        let mut numbers: Vec<usize> = (0..size).collect();
        match self {
            Self::Ascending => {}
            Self::Descending => numbers.reverse(),
            Self::Random => (1..size).for_each(|end| numbers.swap(end, test.fixture.random_below(end + 1))),
        }
        numbers
    }
}

fn item(number: usize) -> String {
    format!("n{number:05}")
}

/// Reads all pages of a query, and asserts that they have `expected` entries. `page` returns the number of its entries,
/// and the start of the next page if there is one.
#[track_caller]
fn read_pages<T: Default>(
    test: &MeteredBucket,
    expected: usize,
    page: impl Fn(&NamespaceView<'_>, &Address, T) -> Result<(usize, Option<T>), CoreError>,
) {
    test.meter.take();
    let (mut total, mut next) = (0, Some(T::default()));
    while let Some(start) = next {
        let (count, after) = test.read(|view, address| page(view, address, start)).unwrap();
        (total, next) = (total + count, after);
    }
    assert_eq!(total, expected);
}

fn list_keys(test: &MeteredBucket, expected: usize, prefix: &'static str, delimiter: &'static str) {
    read_pages(test, expected, |view, address, start_after| {
        let (prefix, delimiter) = (prefix.into(), delimiter.into());
        let page = list::keys(
            view,
            address,
            &om::ListKeys { prefix, delimiter, start_after, limit: LIMIT, ..Default::default() },
        )?;
        Ok((page.keys.len() + page.common_prefixes.len(), page.truncated.then_some(page.last)))
    });
}

fn list_versions(test: &MeteredBucket, expected: usize) {
    read_pages(test, expected, |view, address, (key_marker, version_marker)| {
        let request = om::ListVersions { key_marker, version_marker, limit: LIMIT, ..Default::default() };
        let page = version::list(view, address, &request, false)?;
        Ok((page.versions.len(), page.truncated.then_some((page.last_key, page.last_version))))
    });
}

fn list_status(test: &MeteredBucket, expected: usize, path: &str) {
    read_pages(test, expected, |view, address, after: Bytes| {
        let page = stat::list(view, address, Some(&name(path.as_bytes())), &after, LIMIT)?;
        Ok((page.keys.len(), page.truncated.then_some(page.last)))
    });
}

fn put_all(test: &mut MeteredBucket, size: usize, prefix: &str, suffix: &str) {
    for number in 0..size {
        test.put(&format!("{prefix}{}{suffix}", item(number)));
    }
}

#[test]
fn listings_of_keys_cost_as_much_as_their_entries() {
    for layout in [OBS, FSO] {
        check_linear(&[
            ("keys", layout, &|test, size| {
                put_all(test, size, "d/", "");
                list_keys(test, size, "", "");
            }),
            ("common prefixes", layout, &|test, size| {
                put_all(test, size, "", "/a");
                put_all(test, size, "", "/b");
                list_keys(test, size, "", "/");
            }),
            ("keys of a snapshot", layout, &|test, size| {
                put_all(test, size, "d/", "");
                test.snapshot("s");
                put_all(test, size, "d/", "");
                put_all(test, size, "d/", "-new");
                list_keys(test, size, ".snapshot/s/", "");
            }),
            ("keys with damaged blocks", layout, &|test, size| {
                for number in 0..size {
                    test.put(&item(number));
                    test.append(&item(number), 1);
                }
                read_pages(test, size, |view, _, cursor: Bytes| {
                    let page = fsck::keys::page(view, None, &cursor, &|_| Some(om::BlockState::Unspecified))?;
                    Ok((page.keys.len(), Some(page.cursor).filter(|cursor| !cursor.is_empty())))
                });
            }),
        ]);
    }
    check_linear(&[
        ("versions of one key", OBS, &|test, size| {
            test.set_versioning(Versioning::Enabled);
            (0..size).for_each(|_| drop(test.put("k")));
            list_versions(test, size);
        }),
        ("delete markers", OBS, &|test, size| {
            test.set_versioning(Versioning::Enabled);
            put_all(test, size, "", "");
            (0..size).for_each(|number| test.delete(&item(number), ""));
            list_versions(test, 2 * size);
        }),
        ("statuses", FSO, &|test, size| {
            put_all(test, size, "d/", "/f");
            list_status(test, size, "d");
        }),
        ("entries with blocks", FSO, &|test, size| {
            put_all(test, size, "", "");
            for number in 0..size {
                test.append(&item(number), 1);
            }
            read_pages(test, size, |view, address, after: Bytes| {
                let page =
                    entries::list(view, address, None, stat::Selection::page(&after, LIMIT), Some(&|_| Ok(true)))?.list;
                Ok((page.entries.len(), page.entries.last().filter(|_| page.truncated).map(|last| last.name.clone())))
            });
        }),
        ("open files", FSO, &|test, size| {
            for number in 0..size {
                test.open(&item(number), OpenMode::Create);
            }
            read_pages(test, size, |view, _, (bucket_after, lease_after)| {
                let request = om::ListOpenFiles { bucket_after, lease_after, limit: LIMIT, ..Default::default() };
                let page = file::list(view, None, &request)?;
                Ok((
                    page.files.len(),
                    page.files.last().filter(|_| page.truncated).map(|last| (last.bucket_id, last.lease)),
                ))
            });
        }),
    ]);
}

#[test]
fn other_listings_cost_as_much_as_their_entries() {
    let add_users = |test: &mut MeteredBucket, size: usize| {
        test.run(Command::PutPolicy { name: "p".into(), document: Some("{}".into()) });
        for user in (0..size).map(item) {
            test.run(Command::GetSecret { user: user.clone(), create: true, new_secret: "secret".into() });
            test.run(Command::ChangeIdentity {
                kind: IdentityKind::User,
                name: user,
                change: IdentityChange::Attach("p".into()),
            });
        }
    };
    check_linear(&[
        ("volumes", OBS, &|test, size| {
            for volume in (0..size).map(|number| VolumeName::new(item(number)).unwrap()) {
                test.run(Command::CreateVolume { volume, owner: "o".into(), quota: Quota::default(), tenant: false });
            }
            read_pages(test, size + 1, |view, _, start_after| {
                let request = om::ListVolumes { start_after, limit: LIMIT, ..Default::default() };
                let page = list::volumes(view, &request, &|_, _| Ok(true))?;
                Ok((page.volumes.len(), page.volumes.last().filter(|_| page.truncated).map(|last| last.name.clone())))
            });
        }),
        ("buckets of an owner", OBS, &|test, size| {
            for number in 0..size {
                let owner = ["alice", "bob"][number % 2];
                test.run(Command::CreateBucket(bucket(address(&("vol".into(), item(number))), owner, OBS)));
            }
            read_pages(test, size / 2, |view, _, start_after| {
                let volume = "vol".into();
                let page = list::buckets(
                    view,
                    &om::ListBuckets { volume, start_after, limit: LIMIT, ..Default::default() },
                    0,
                    1,
                    &|_, owner| Ok(owner == "bob"),
                )?;
                let last = page.buckets.last().filter(|_| page.truncated).and_then(|last| last.address.clone());
                Ok((page.buckets.len(), last.map(|last| last.bucket)))
            });
        }),
        ("uploads", OBS, &|test, size| {
            (0..size).for_each(|number| drop(test.initiate(&item(number % 2), false)));
            read_pages(test, size, |view, address, (key_marker, upload_marker)| {
                let request = om::ListUploads { key_marker, upload_marker, limit: LIMIT, ..Default::default() };
                let page = list::uploads(view, address, &request, None)?;
                let last = page.uploads.last().filter(|_| page.truncated);
                Ok((page.uploads.len(), last.map(|last| (last.key.clone(), last.upload.clone()))))
            });
        }),
        ("snapshots", OBS, &|test, size| {
            (0..size).for_each(|number| test.snapshot(&item(number)));
            read_pages(test, size, |view, address, start_after| {
                let page = snapshot::list(
                    view,
                    address,
                    &om::ListSnapshots { start_after, limit: LIMIT, ..Default::default() },
                )?;
                Ok((
                    page.snapshots.len(),
                    page.snapshots.last().filter(|_| page.truncated).map(|last| last.name.clone()),
                ))
            });
        }),
        ("snapshots as directories", FSO, &|test, size| {
            (0..size).for_each(|number| test.snapshot(&item(number)));
            list_status(test, size, ".snapshot");
        }),
        ("snapshottable directories", FSO, &|test, size| {
            for path in (0..size).map(item) {
                test.run(directory(test.address.clone(), path.as_bytes()));
                let (address, path) = (test.address.clone(), name(path.as_bytes()));
                let (quota_bytes, quota_names, snapshottable) = (None, None, Some(true));
                test.run(Command::UpdateDirectory(UpdateDirectory {
                    address,
                    path,
                    quota_bytes,
                    quota_names,
                    snapshottable,
                }));
            }
            read_pages(test, size + 1, |view, address, start| {
                let page = snapshottable::list(view, address, DirectoryId(start))?;
                Ok((page.directories.len(), Some(page.next).filter(|next| *next != 0)))
            });
        }),
        ("policies", OBS, &|test, size| {
            (0..size).for_each(|number| {
                drop(test.run(Command::PutPolicy { name: item(number), document: Some("{}".into()) }))
            });
            read_pages(test, size, |view, _, start_after| {
                let page =
                    policy::list_policies(view, &om::ListPolicies { start_after, limit: LIMIT, ..Default::default() })?;
                Ok((page.policies.len(), page.policies.last().filter(|_| page.truncated).map(|last| last.name.clone())))
            });
        }),
        ("identities", OBS, &|test, size| {
            add_users(test, size);
            read_pages(test, size, |view, _, start_after| {
                let page = policy::list(view, &om::ListIdentities { start_after, limit: LIMIT, ..Default::default() })?;
                Ok((
                    page.identities.len(),
                    page.identities.last().filter(|_| page.truncated).map(|last| last.name.clone()),
                ))
            });
        }),
        ("users", OBS, &|test, size| {
            add_users(test, size);
            read_pages(test, size, |view, _, start_after| {
                let request = om::ListUsers { start_after, limit: LIMIT, ..Default::default() };
                let page = user::list(view, &request, Vec::new(), 0)?;
                Ok((page.users.len(), page.users.last().filter(|_| page.truncated).map(|last| last.name.clone())))
            });
        }),
    ]);
}

/// Deletes, overwrites, renames and creates a quarter of `size` keys each after the snapshot `s`.
fn change_keys(test: &mut MeteredBucket, size: usize) {
    let path = |number: usize| format!("{}/{}", item(number / 2), item(number));
    (0..size).for_each(|number| drop(test.put(&path(number))));
    test.snapshot("s");
    for number in Order::Random.of(test, size) {
        match number % 4 {
            0 => test.delete(&path(number), ""),
            1 => drop(test.put(&path(number))),
            2 => test.rename(&path(number), &(path(number) + "-renamed")),
            _ => drop(test.put(&(path(number) + "-new"))),
        }
    }
}

fn read_diff(test: &MeteredBucket, caller: &Caller, to: &str, expected: usize) {
    read_pages(test, expected, |_, _, cursor| {
        let request = om::DiffSnapshots {
            from: "s".into(),
            to: to.into(),
            cursor: Some(cursor),
            limit: LIMIT,
            ..Default::default()
        };
        let page = test.diff(caller, &request).unwrap();
        Ok((page.entries.len(), page.next.filter(|_| page.truncated)))
    });
}

#[test]
fn diff_costs_as_much_as_its_changes() {
    for layout in [OBS, FSO] {
        check_linear(&[
            ("diff with the current state", layout, &|test, size| {
                change_keys(test, size);
                read_diff(test, &admin(), "", size);
            }),
            ("diff of two snapshots, for a user", layout, &|test, size| {
                change_keys(test, size);
                test.snapshot("t");
                read_diff(test, &Caller { user: "bob".into(), ..Caller::default() }, "t", size);
            }),
            ("diff from before the upgrade", layout, &|test, size| {
                test.fixture.layout = crate::migrate::test_support::WITHOUT_WORK;
                change_keys(test, size);
                read_diff(test, &admin(), "", size);
            }),
            ("diff of a key that is renamed and overwritten again and again", layout, &|test, size| {
                test.put(&item(0));
                test.snapshot("s");
                for number in 0..size {
                    test.rename(&item(number), &item(number + 1));
                    test.put("hot");
                    test.snapshot(&item(number));
                }
                read_diff(test, &admin(), "", 2);
            }),
        ]);
    }
    check(
        SIZES,
        12,
        &[("diff of a deleted directory", FSO, &|test, size| {
            put_all(test, size, "d/", "");
            test.snapshot("s");
            let (address, path) = (test.address.clone(), name(b"d"));
            test.run(Command::DeletePath { address, path, recursive: true, to_trash: false, condition: None });
            test.reclaim();
            read_diff(test, &admin(), "", 1);
        })],
    );
}

#[test]
fn deleting_snapshots_in_any_order_costs_as_much_as_their_changes() {
    for order in ORDERS {
        for (keeps_oldest, waits) in [(false, true), (true, true), (true, false)] {
            let label = format!("{order:?}, keeps the oldest: {keeps_oldest}, waits for each: {waits}");
            check(
                [30, 300],
                120,
                &[(&label, OBS, &|test, size| {
                    put_all(test, 3, "hot", "");
                    if keeps_oldest {
                        test.snapshot("oldest");
                    }
                    test.meter.take();
                    for number in 0..size {
                        test.snapshot(&item(number));
                        put_all(test, 3, "hot", "");
                        test.put(&item(number));
                    }
                    for number in order.of(test, size) {
                        test.delete_snapshot(&item(number));
                        if waits {
                            test.reclaim();
                        }
                    }
                    test.reclaim();
                    assert_eq!(test.count(past::TABLE), if keeps_oldest { 3 } else { 0 });
                })],
            );
        }
    }
}

#[test]
fn operations_on_versions_in_any_order_cost_the_same_for_any_number_of_versions() {
    for order in ORDERS {
        for has_snapshots in [false, true] {
            check_linear(&[(&format!("{order:?}, with snapshots: {has_snapshots}"), OBS, &|test, size| {
                test.set_versioning(Versioning::Enabled);
                let mut versions = Vec::new();
                for number in 0..size {
                    versions.push(test.put("k"));
                    if has_snapshots {
                        test.snapshot(&item(number));
                    }
                }
                for number in order.of(test, size) {
                    let request = om::LookupKey { version: versions[number].clone(), ..Default::default() };
                    assert_eq!(test.lookup("k", &request).info.version, versions[number]);
                    test.delete("k", &versions[number]);
                }
                assert_eq!(test.count(crate::tables::version::TABLE), 0);
            })]);
        }
    }
    check(
        [100, 1000],
        12,
        &[("repeated completion", OBS, &|test, size| {
            test.set_versioning(Versioning::Enabled);
            let upload = upload_parts(test, &[0], false, |_| 1);
            (0..size).for_each(|_| drop(test.put("k")));
            test.complete(&upload, [1]).unwrap();
            (0..size).for_each(|_| drop(test.put("k")));
            test.meter.take();
            test.complete(&upload, [1]).unwrap();
        })],
    );
}

/// Uploads the parts of the key `k`, whose numbers are one more than `indexes`.
fn upload_parts(test: &mut MeteredBucket, indexes: &[usize], is_encrypted: bool, length: fn(usize) -> u64) -> Upload {
    let upload = test.initiate("k", is_encrypted);
    for index in indexes {
        test.upload_part(&upload, *index as u16 + 1, length(*index));
    }
    upload
}

fn equal(_: usize) -> u64 {
    PART_LENGTH_MIN
}

fn unequal(index: usize) -> u64 {
    PART_LENGTH_MIN + index as u64
}

fn range(data_offset: u64, data_length: u64) -> om::LookupKey {
    om::LookupKey { want_data: true, only_range: true, data_offset, data_length, ..Default::default() }
}

#[test]
fn uploads_in_any_order_cost_as_much_as_their_parts() {
    for order in ORDERS {
        check_linear(&[
            (&format!("{order:?}: upload, complete, read and delete"), OBS, &|test, size| {
                let indexes = order.of(test, size);
                let upload = upload_parts(test, &indexes, false, unequal);
                test.complete(&upload, 1..=size as u16).unwrap();
                for index in indexes {
                    let found =
                        test.lookup("k", &om::LookupKey { first_part: index as u32 + 1, part_count: 1, ..range(0, 0) });
                    assert_eq!(test.lookup("k", &range(found.range.start, 1)).blocks, found.blocks);
                }
                test.delete("k", "");
                test.reclaim();
                assert_eq!((test.count(part::TABLE), test.count(part::RUNS)), (0, 0));
            }),
            (&format!("{order:?}: list and abort"), OBS, &|test, size| {
                let indexes = order.of(test, size);
                let upload = upload_parts(test, &indexes, false, equal).id;
                read_pages(test, size, |view, address, after| {
                    let page = list::parts(view, address, &name(b"k"), upload, after, LIMIT)?;
                    Ok((page.parts.len(), page.parts.last().filter(|_| page.truncated).map(|last| last.part)))
                });
                test.run(Command::AbortUpload { address: test.address.clone(), key: name(b"k"), upload });
                test.reclaim();
            }),
        ]);
    }
}

#[test]
fn read_of_a_range_costs_the_same_for_any_number_of_parts() {
    let lengths: [(bool, fn(usize) -> u64); 2] = [(false, equal), (true, unequal)];
    for (is_encrypted, length) in lengths {
        let [few, many] = [4, PART_NUMBER_MAX as usize].map(|size| {
            let mut test = MeteredBucket::new(OBS);
            let upload = upload_parts(&mut test, &Vec::from_iter(0..size), is_encrypted, length);
            test.complete(&upload, 1..=size as u16).unwrap();
            let head = om::LookupKey { only_range: true, ..Default::default() };
            let part = om::LookupKey { first_part: size as u32 - 1, part_count: 1, ..range(0, 0) };
            let middle = range((0..size / 2).map(length).sum::<u64>() + 7, 1);
            [head, range(7, 1), middle, om::LookupKey { last_bytes: 8, ..range(0, 0) }, part].map(|request| {
                test.meter.take();
                let found = test.lookup("k", &request);
                let listed = usize::from(request.want_data);
                assert_eq!((found.info.parts.len(), found.blocks.len()), (listed, listed), "{request:?}");
                assert_eq!(found.segments.len(), if is_encrypted { listed } else { 0 }, "{request:?}");
                test.meter.take()
            })
        });
        for (few, many) in few.iter().zip(&many) {
            assert!(many.rows == few.rows && many.bytes * 10 <= few.bytes * 12, "{few:?} and {many:?}");
        }
    }
}

#[test]
fn appends_and_positioned_reads_cost_the_same_for_any_number_of_earlier_appends() {
    const BLOCK: u64 = 8 << 20;
    let read_each = |test: &MeteredBucket, size: usize, length: u64| {
        for number in Order::Random.of(test, size) {
            assert_eq!(test.lookup("k", &range(number as u64 * length, 1)).blocks.len(), 1);
        }
    };
    // The first appends are cheaper, because the row has not reached its full size.
    check(
        [100, 1000],
        120,
        &[
            ("appends", OBS, &|test, size| {
                test.put("k");
                for _ in 0..size {
                    test.append("k", 1);
                }
                read_each(test, size, 1);
            }),
            ("appends between snapshots", OBS, &|test, size| {
                test.put("k");
                for number in 0..size {
                    test.append("k", 1);
                    test.snapshot(&item(number));
                }
            }),
            ("syncs", FSO, &|test, size| {
                let lease = test.open("k", OpenMode::Create);
                for number in 0..size {
                    test.sync(lease, number as u64 * BLOCK, BLOCK, 0);
                }
                read_each(test, size, BLOCK);
            }),
        ],
    );
}
