//! [`Draft`]: the records that a command changes, and the rows that follow from them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use super::coverage::Coverage;
use super::rows::{self, key, named};
use super::{Check, Id, Record};
use crate::consul::State;
use crate::error::Error;
use crate::reserved::Limit;
use crate::rules::range::unlimited;

/// The new values of rows. `None` deletes one.
pub(super) type Rows = BTreeMap<Bytes, Option<Bytes>>;

pub(super) struct Draft<'a> {
    pub state: State<'a>,
    /// The revision that the command will make.
    pub revision: i64,
    /// What the checks of the command's host will cover, if it decides that.
    pub coverage: Option<Coverage>,
    /// Each record that was read, as it is stored and as it will be.
    records: BTreeMap<Bytes, [Option<Record>; 2]>,
}

impl<'a> Draft<'a> {
    pub fn begin(state: State<'a>) -> Draft<'a> {
        Draft {
            state,
            revision: state.reader.latest + 1,
            coverage: None,
            records: BTreeMap::new(),
        }
    }

    pub fn entry(&mut self, row: &Bytes) -> Result<&mut Option<Record>, Error> {
        let [_, new] = match self.records.entry(row.clone()) {
            Entry::Occupied(read) => read.into_mut(),
            Entry::Vacant(unread) => {
                let stored = self.state.record(row)?;
                unread.insert([stored.clone(), stored])
            }
        };
        Ok(new)
    }

    /// The key of the record on the command's only node that has this ID.
    pub fn row_with(&mut self, node: &str, id: &Id) -> Result<Option<Bytes>, Error> {
        if let Some(row) = self.state.row_with(node, id)? {
            self.entry(&row)?;
        }
        let found = self.records().find(|record| record.ids().any(|own| own == *id));
        Ok(found.map(Record::row))
    }

    /// The records that were read or written, and still exist.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.values().filter_map(|[_, new]| new.as_ref())
    }

    /// Each stored record that was read, and what will be in its row.
    pub fn changes(&self) -> impl Iterator<Item = (&Record, Option<&Record>)> {
        self.records
            .values()
            .filter_map(|[old, new]| Some((old.as_ref()?, new.as_ref())))
    }

    /// The keys of the stored instances on a node.
    pub fn instances_on(&self, node: &str) -> Result<Vec<Bytes>, Error> {
        self.first_linked(&named(rows::BY_NODE, node), b"", usize::MAX)
    }

    /// The first `max` keys that begin with `records`, among the links with a prefix.
    pub fn first_linked(&self, prefix: &[u8], records: &[u8], max: usize) -> Result<Vec<Bytes>, Error> {
        let is_wanted = |row: &[u8]| row.starts_with(records);
        unlimited(self.state.links(prefix, max, &mut { Limit::NONE }, is_wanted))
    }

    /// The rows to write, and the new values of the counters that rise.
    pub fn finish(mut self) -> Result<(Rows, BTreeMap<Bytes, i64>), Error> {
        self.remove_unused_nodes()?;
        self.records.retain(|_, [old, new]| old != new);
        for sides in self.records.values_mut() {
            if let [Some(old), Some(new)] = sides
                && old.removed_at().is_some() != new.removed_at().is_some()
            {
                new.modify_index = self.revision;
            }
        }
        let (mut rows, mut risen) = (self.changed_links(), BTreeMap::new());
        self.mark_shared_ids(&mut rows)?;
        let mut differences = self.differences()?;
        for index in self.write_coverage(&mut rows)? {
            differences.entry(index).or_default();
        }
        for (row, difference) in differences {
            let count = self.state.counter(&row)?.saturating_add(difference);
            risen.extend((difference > 0).then(|| (row.clone(), count)));
            rows.insert(row, (count > 0).then(|| count.to_string().into()));
        }
        for (row, [_, new]) in self.records {
            rows.insert(row, new.map(|record| record.encode_to_vec().into()));
        }
        Ok((rows, risen))
    }

    fn remove_unused_nodes(&mut self) -> Result<(), Error> {
        let mut added = BTreeMap::<String, i64>::new();
        for (record, sign) in self.records.values().flat_map(signed) {
            *added.entry(record.node.to_ascii_lowercase()).or_default() += sign;
        }
        for (node, added) in added {
            // The node's own record is counted too.
            if self.state.counter(&named(rows::NODE_INDEX, &node))? == 1 - added {
                self.entry(&named(rows::NODES, &node))?.take_if(|node| {
                    node.checks.is_empty() && node.host.as_ref().is_some_and(|host| host.is_implicit)
                });
            }
        }
        Ok(())
    }

    fn changed_links(&self) -> Rows {
        let [old, mut new] = [0, 1].map(|side| {
            let mut links = Rows::new();
            for (row, sides) in &self.records {
                links.extend(
                    sides[side]
                        .iter()
                        .flat_map(Record::links)
                        .map(|link| (link, Some(row.clone()))),
                );
            }
            links
        });
        for (link, row) in old {
            if *new.entry(link.clone()).or_default() == row {
                new.remove(&link);
            }
        }
        new
    }

    fn mark_shared_ids(&self, rows: &mut Rows) -> Result<(), Error> {
        // By the counter, the prefix of the links that it counts, and that of their records.
        let mut added = BTreeMap::<[Bytes; 3], i64>::new();
        for (record, sign) in self.records.values().flat_map(signed) {
            for id in record.ids().map(|id| id.part()) {
                *added
                    .entry([key(rows::SHARED, &[&id]), key(rows::BY_ID, &[&id]), Bytes::new()])
                    .or_default() += sign;
                if let Some(service) = record.service.as_ref().filter(|_| !record.origin.is_empty()) {
                    let (links, records) = (
                        key(rows::BY_ORIGIN, &[&record.origin, &id]),
                        named(rows::INSTANCES, &service.name),
                    );
                    *added
                        .entry([record.shared_by_origin(&id), links, records])
                        .or_default() += sign;
                }
            }
        }
        for ([row, links, records], added) in added.into_iter().filter(|(_, added)| *added != 0) {
            let count = match self.state.counter(&row)? {
                // Without the counter, at most one node has the ID.
                0 if added > 0 => self.first_linked(&links, &records, 1)?.len() as i64,
                count => count,
            };
            if count > 0 {
                let count = count.saturating_add(added);
                rows.insert(row, (count > 0).then(|| count.to_string().into()));
            }
        }
        Ok(())
    }

    /// What to add to each counter. An index is written even if that is 0.
    fn differences(&self) -> Result<BTreeMap<Bytes, i64>, Error> {
        let mut sums = BTreeMap::<Bytes, i64>::new();
        for (record, sign) in self.records.values().flat_map(signed) {
            for (row, count) in record.counts() {
                *sums.entry(row).or_default() += sign * count;
            }
        }
        sums.retain(|_, sum| *sum != 0);
        let mut add = |row, count: i64| *sums.entry(row).or_default() += count;
        for sides in self.records.values() {
            let [old, new] = sides
                .each_ref()
                .map(|side| side.as_ref().map(|record| record.modify_index));
            let checks = |side: usize| {
                sides[side]
                    .iter()
                    .flat_map(|record| &record.checks)
                    .map(|check: &Check| check.modify_index)
            };
            if old == new && checks(0).eq(checks(1)) {
                continue;
            }
            let [before, after] = sides.each_ref().map(|side| side.as_ref()?.host_maintenance());
            if let Some((host, _)) = signed(sides).next().filter(|_| before != after) {
                let instances = self.instances_of(&host.node, "", usize::MAX)?;
                for name in BTreeSet::from_iter(instances.iter().filter_map(|row| rows::service_in(row))) {
                    add(named(rows::SERVICE_INDEX, name), 0);
                }
            }
            for (record, sign) in signed(sides) {
                add(key(rows::ALL_INDEX, &[]), sign);
                add(named(rows::NODE_INDEX, &record.node), sign);
                if old != new {
                    add(key(rows::SERVICES_INDEX, &[]), sign);
                }
                if let Some(service) = &record.service {
                    add(named(rows::SERVICE_INDEX, &service.name), sign);
                } else if sign > 0 {
                    let instances = self.instances_on(&record.node)?;
                    for name in BTreeSet::from_iter(instances.iter().filter_map(|row| rows::service_in(row)))
                    {
                        add(named(rows::SERVICE_INDEX, name), 0);
                    }
                }
            }
        }
        Ok(sums)
    }
}

/// The old record with -1, and the new one with 1.
fn signed(sides: &[Option<Record>; 2]) -> impl Iterator<Item = (&Record, i64)> {
    sides
        .iter()
        .zip([-1, 1])
        .filter_map(|(record, sign)| Some((record.as_ref()?, sign)))
}
