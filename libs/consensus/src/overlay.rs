//! The leader's view of the state: the applied rows plus the effects of commands that are executed but not yet applied.
//!
//! The overlay belongs to one term and is cleared when leadership is lost. When a batch is applied, its rows are
//! removed by batch number, so that a later change to the same row stays in the overlay.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_kvstore::{Batch, Direction, Op, Read, Result, Row, Rows, Table};

/// The newest unapplied change of each row, with the number of the batch that made it.
#[derive(Default)]
pub struct Overlay {
    rows: BTreeMap<(Table, Bytes), (u64, Option<Bytes>)>,
    /// Range deletes, oldest first. They hide the store's rows in their range, but not the overlay's.
    ranges: Vec<(u64, Table, Bytes, Bytes)>,
}

impl Overlay {
    /// Adds a batch on top of all earlier ones. `number` must not decrease from one call to the next.
    pub fn add(&mut self, number: u64, batch: &Batch) {
        for op in &batch.ops {
            match op {
                Op::Put { table, key, value } => {
                    self.rows.insert((*table, key.clone()), (number, Some(value.clone())));
                }
                Op::Delete { table, key } => {
                    self.rows.insert((*table, key.clone()), (number, None));
                }
                Op::DeleteRange { table, start, end } => {
                    let keys_in_range: Vec<_> = self
                        .rows
                        .range((*table, start.clone())..(*table, end.clone()))
                        .map(|(key, _)| key.clone())
                        .collect();
                    for key in keys_in_range {
                        self.rows.insert(key, (number, None));
                    }
                    self.ranges.push((number, *table, start.clone(), end.clone()));
                }
            }
        }
    }

    /// Removes the batches up to `number`, which the store now contains. `batch` contains their operations.
    pub fn remove_applied(&mut self, number: u64, batch: &Batch) {
        for op in &batch.ops {
            if let Op::Put { table, key, .. } | Op::Delete { table, key } = op {
                let key = (*table, key.clone());
                if self.rows.get(&key).is_some_and(|(batch_number, _)| *batch_number <= number) {
                    self.rows.remove(&key);
                }
            }
        }
        let range_count = self.ranges.len();
        self.ranges.retain(|(batch_number, ..)| *batch_number > number);
        if self.ranges.len() != range_count {
            self.rows.retain(|_, (batch_number, _)| *batch_number > number);
        }
    }

    /// Removes all changes.
    pub fn clear(&mut self) {
        self.rows.clear();
        self.ranges.clear();
    }

    /// Returns whether all changes are applied.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.ranges.is_empty()
    }

    fn is_range_deleted(&self, table: Table, key: &[u8]) -> bool {
        self.ranges.iter().any(|(_, row_table, start, end)| *row_table == table && start <= key && key < end)
    }
}

/// A read-only view of the store with an overlay on top.
pub struct View<'a> {
    store: &'a dyn Read,
    overlay: &'a Overlay,
}

impl<'a> View<'a> {
    /// Creates a view of `overlay` on top of `store`.
    pub fn new(store: &'a dyn Read, overlay: &'a Overlay) -> Self {
        Self { store, overlay }
    }
}

impl Read for View<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        // The map is keyed by owned bytes. Copying the key is cheaper than keeping a separate map per table.
        match self.overlay.rows.get(&(table, Bytes::copy_from_slice(key))) {
            Some((_, value)) => Ok(value.clone()),
            None if self.overlay.is_range_deleted(table, key) => Ok(None),
            None => self.store.get(table, key),
        }
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        let to_owned_bound = |bound: Bound<&[u8]>, unbounded: Bound<(Table, Bytes)>| match bound {
            Bound::Included(key) => Bound::Included((table, Bytes::copy_from_slice(key))),
            Bound::Excluded(key) => Bound::Excluded((table, Bytes::copy_from_slice(key))),
            Bound::Unbounded => unbounded,
        };
        let lower = to_owned_bound(start, Bound::Included((table, Bytes::new())));
        // Without an upper bound, the range runs past this table, so the iterators below filter by table.
        let upper = to_owned_bound(end, Bound::Unbounded);
        if is_empty_range(start, end) {
            return Ok(Box::new(std::iter::empty()));
        }
        let rows = self.overlay.rows.range((lower, upper));
        let overlay_rows: Box<dyn Iterator<Item = (&Bytes, &Option<Bytes>)> + Send> = match direction {
            Direction::Forward => Box::new(
                rows.take_while(move |((row_table, _), _)| *row_table == table)
                    .map(|((_, key), (_, value))| (key, value)),
            ),
            Direction::Reverse => Box::new(
                rows.rev()
                    .skip_while(move |((row_table, _), _)| *row_table != table)
                    .map(|((_, key), (_, value))| (key, value)),
            ),
        };
        Ok(Box::new(Merge {
            store: self.store.scan(table, start, end, direction)?.peekable(),
            overlay_rows: overlay_rows.peekable(),
            overlay: self.overlay,
            table,
            direction,
        }))
    }
}

fn is_empty_range(start: Bound<&[u8]>, end: Bound<&[u8]>) -> bool {
    match (start, end) {
        (Bound::Included(a), Bound::Included(b)) => a > b,
        (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) => a >= b,
        _ => false,
    }
}

type OverlayRows<'a> = Box<dyn Iterator<Item = (&'a Bytes, &'a Option<Bytes>)> + Send + 'a>;

/// Merges the store's rows with the overlay's in key order. The overlay wins if both have a key.
struct Merge<'a> {
    store: std::iter::Peekable<Rows<'a>>,
    overlay_rows: std::iter::Peekable<OverlayRows<'a>>,
    overlay: &'a Overlay,
    table: Table,
    direction: Direction,
}

impl Iterator for Merge<'_> {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let order = match (self.store.peek(), self.overlay_rows.peek()) {
                (None, None) => return None,
                (Some(Err(_)), _) => return self.store.next(),
                (Some(Ok(_)), None) => std::cmp::Ordering::Less,
                (None, Some(_)) => std::cmp::Ordering::Greater,
                (Some(Ok((store_key, _))), Some((overlay_key, _))) => match self.direction {
                    Direction::Forward => store_key.cmp(overlay_key),
                    Direction::Reverse => store_key.cmp(overlay_key).reverse(),
                },
            };
            if order == std::cmp::Ordering::Less {
                let row = self.store.next();
                match &row {
                    Some(Ok((key, _))) if self.overlay.is_range_deleted(self.table, key) => continue,
                    _ => return row,
                }
            }
            if order == std::cmp::Ordering::Equal {
                self.store.next();
            }
            if let Some((key, Some(value))) = self.overlay_rows.next() {
                return Some(Ok((key.clone(), value.clone())));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const A: Table = Table("a");
    const B: Table = Table("b");

    /// A reference store backed by a plain map.
    #[derive(Clone, Default)]
    struct MapStore(BTreeMap<(Table, Bytes), Bytes>);

    impl MapStore {
        fn apply(&mut self, batch: &Batch) {
            for op in &batch.ops {
                match op {
                    Op::Put { table, key, value } => {
                        self.0.insert((*table, key.clone()), value.clone());
                    }
                    Op::Delete { table, key } => {
                        self.0.remove(&(*table, key.clone()));
                    }
                    Op::DeleteRange { table, start, end } => {
                        self.0.retain(|(row_table, key), _| row_table != table || key < start || key >= end);
                    }
                }
            }
        }
    }

    impl Read for MapStore {
        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
            Ok(self.0.get(&(table, Bytes::copy_from_slice(key))).cloned())
        }
        fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
            use std::ops::RangeBounds;
            let mut rows: Vec<Row> = self
                .0
                .iter()
                .filter(|((row_table, key), _)| {
                    *row_table == table && RangeBounds::<[u8]>::contains(&(start, end), &key[..])
                })
                .map(|((_, key), value)| (key.clone(), value.clone()))
                .collect();
            if direction == Direction::Reverse {
                rows.reverse();
            }
            Ok(Box::new(rows.into_iter().map(Ok)))
        }
    }

    fn key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(0u8..3, 0..3).prop_map(Bytes::from)
    }

    fn op() -> impl Strategy<Value = Op> {
        let table = prop_oneof![Just(A), Just(B)];
        (table, key(), key(), 0u8..10, any::<u8>()).prop_map(|(table, first_key, second_key, kind, value)| match kind {
            0..=5 => Op::Put { table, key: first_key, value: Bytes::from(vec![value]) },
            6..=8 => Op::Delete { table, key: first_key },
            _ => Op::DeleteRange {
                table,
                start: first_key.clone().min(second_key.clone()),
                end: first_key.max(second_key),
            },
        })
    }

    #[derive(Debug, Clone)]
    enum Step {
        Execute(Vec<Op>),
        Apply,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![3 => proptest::collection::vec(op(), 1..5).prop_map(Step::Execute), 2 => Just(Step::Apply)]
    }

    fn scan_all(
        read: &dyn Read,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Vec<Row> {
        read.scan(table, start, end, direction).unwrap().map(|row| row.unwrap()).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]
        /// For any interleaving of executing and applying, the view equals the state with all batches applied.
        #[test]
        fn view_equals_fully_applied_state(steps in proptest::collection::vec(step(), 1..25), low in key(), high in key()) {
            let (mut applied, mut whole) = (MapStore::default(), MapStore::default());
            let mut overlay = Overlay::default();
            let (mut next, mut waiting) = (1, std::collections::VecDeque::new());
            for step in steps {
                match step {
                    Step::Execute(ops) => {
                        let batch = Batch { ops };
                        whole.apply(&batch);
                        overlay.add(next, &batch);
                        waiting.push_back((next, batch));
                        next += 1;
                    }
                    Step::Apply => if let Some((number, batch)) = waiting.pop_front() {
                        applied.apply(&batch);
                        overlay.remove_applied(number, &batch);
                    }
                }
                let view = View::new(&applied, &overlay);
                for table in [A, B] {
                    for direction in [Direction::Forward, Direction::Reverse] {
                        let bounds = [
                            (Bound::Unbounded, Bound::Unbounded),
                            (Bound::Included(&low[..]), Bound::Excluded(&high[..])),
                            (Bound::Excluded(&low[..]), Bound::Included(&high[..])),
                            (Bound::Included(&low[..]), Bound::Unbounded),
                        ];
                        for (start, end) in bounds {
                            if is_empty_range(start, end) { continue; }
                            prop_assert_eq!(scan_all(&view, table, start, end, direction), scan_all(&whole, table, start, end, direction));
                        }
                    }
                    for key in [&low, &high] {
                        prop_assert_eq!(view.get(table, key).unwrap(), whole.get(table, key).unwrap());
                    }
                }
            }
            while let Some((number, batch)) = waiting.pop_front() {
                applied.apply(&batch);
                overlay.remove_applied(number, &batch);
            }
            prop_assert!(overlay.is_empty());
        }
    }
}
