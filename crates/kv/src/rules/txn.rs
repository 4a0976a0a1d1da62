//! Transactions. All compares, nested ones too, are evaluated first against the state before the transaction.
//! That gives a [`Plan`] of the operations to execute. The plan is checked against the state, so a
//! transaction either fails before its first write or succeeds as a whole.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;

use crate::error::Error;
use crate::ranges::RangeSet;
use crate::ranges::interval;
use crate::rules::list::{ListError, Work};
use crate::rules::range::Reader;
use crate::store::row::{Leases, Summary};
use crate::types::{
    Compare, CompareOp, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp,
    TxnRequest, TxnResponse,
};

/// The branches taken.
pub(crate) struct Plan<'t> {
    pub(crate) succeeded: bool,
    pub(crate) ops: Vec<PlannedOp<'t>>,
}

/// One operation of the branch taken.
pub(crate) enum PlannedOp<'t> {
    Range(&'t RangeRequest),
    Put(&'t PutRequest),
    DeleteRange(&'t DeleteRangeRequest),
    Txn(Plan<'t>),
}

impl Reader<'_> {
    /// Evaluates a read-only transaction, after checking it.
    pub(crate) fn txn_read(&self, request: &TxnRequest, mut work: Work) -> Result<TxnResponse, ListError> {
        self.answer(&self.plan_reads(request)?, &mut work)
    }

    /// Checks a read-only transaction and evaluates its compares.
    pub(crate) fn plan_reads<'t>(&self, request: &'t TxnRequest) -> Result<Plan<'t>, Error> {
        assert!(
            request.is_read_only(),
            "a transaction that writes goes through the log"
        );
        request.check_with(usize::MAX)?;
        let plan = self.plan(request)?;
        self.check_reads(&plan)?;
        Ok(plan)
    }

    /// Checks the revisions that a read-only plan reads. Here etcd compares negative revisions with the
    /// compacted one, which is −1 before any compaction. A range outside a transaction reads the latest
    /// revision instead.
    fn check_reads(&self, plan: &Plan<'_>) -> Result<(), Error> {
        plan.ops.iter().try_for_each(|op| match op {
            PlannedOp::Range(range) if range.revision < self.compacted.min(0) => Err(Error::Compacted),
            PlannedOp::Range(range) => self.check_request(range),
            PlannedOp::Txn(plan) => self.check_reads(plan),
            PlannedOp::Put(_) | PlannedOp::DeleteRange(_) => unreachable!("it was found to write nothing"),
        })
    }

    /// Evaluates the compares of a checked transaction.
    pub(crate) fn plan<'t>(&self, txn: &'t TxnRequest) -> Result<Plan<'t>, Error> {
        let mut succeeded = true;
        for compare in &txn.compare {
            if !self.holds(compare)? {
                succeeded = false;
                break;
            }
        }
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let ops = branch.iter().map(|op| {
            Ok(match op {
                RequestOp::Refused(error) => return Err(error.clone()),
                RequestOp::Range(range) => PlannedOp::Range(range),
                RequestOp::Put(put) => PlannedOp::Put(put),
                RequestOp::DeleteRange(delete) => PlannedOp::DeleteRange(delete),
                RequestOp::Txn(txn) => PlannedOp::Txn(self.plan(txn)?),
            })
        });
        Ok(Plan {
            succeeded,
            ops: ops.collect::<Result<_, _>>()?,
        })
    }

    /// Checks that the whole plan can be executed in its order. `deleted` has the keys deleted so far: a put
    /// that keeps the value or lease of its key fails after the key's deletion. (etcd notices that only
    /// half-way, and panics.)
    pub(crate) fn check_plan<'t>(
        &self,
        plan: &Plan<'t>,
        deleted: &mut RangeSet<&'t [u8]>,
    ) -> Result<(), Error> {
        for op in &plan.ops {
            match op {
                PlannedOp::Range(range) => self.check_request(range)?,
                PlannedOp::Put(put) => {
                    if keeps(put) && deleted.contains(&put.key) {
                        return Err(Error::KeyNotFound);
                    }
                    self.check_put(put)?;
                }
                PlannedOp::DeleteRange(delete) => {
                    deleted.add(&delete.key, interval::end(&delete.key, &delete.range_end));
                }
                PlannedOp::Txn(plan) => self.check_plan(plan, deleted)?,
            }
        }
        Ok(())
    }

    /// Checks a put against the state. Its lease must exist, and so must the key if the put keeps the key's
    /// value or lease.
    pub(crate) fn check_put(&self, put: &PutRequest) -> Result<(), Error> {
        if keeps(put) && self.latest(&put.key)?.is_none() {
            return Err(Error::KeyNotFound);
        }
        self.check_lease(put)
    }

    /// Checks that the lease of a put exists.
    pub(crate) fn check_lease(&self, put: &PutRequest) -> Result<(), Error> {
        if put.lease != 0 && self.layers.get::<Leases>(&put.lease)?.is_none() {
            return Err(Error::LeaseNotFound);
        }
        Ok(())
    }

    /// Answers a plan without writes.
    fn answer(&self, plan: &Plan<'_>, work: &mut Work) -> Result<TxnResponse, ListError> {
        let responses = plan.ops.iter().map(|op| {
            Ok(match op {
                PlannedOp::Range(range) => ResponseOp::Range(self.range(range, None, work)?),
                PlannedOp::Txn(plan) => ResponseOp::Txn(Box::new(self.answer(plan, work)?)),
                PlannedOp::Put(_) | PlannedOp::DeleteRange(_) => {
                    unreachable!("a transaction that writes goes through the log")
                }
            })
        });
        Ok(TxnResponse {
            revision: self.latest,
            succeeded: plan.succeeded,
            responses: responses.collect::<Result<_, ListError>>()?,
        })
    }

    /// Whether the condition holds for every key of its range.
    fn holds(&self, compare: &Compare) -> Result<bool, Error> {
        if compare.range_end.is_empty() {
            let latest = self.latest(&compare.key)?;
            return self.holds_for(compare, latest.as_ref().map(Summary::from));
        }
        let mut holds = None;
        if !interval::is_empty(&compare.key, &compare.range_end) {
            self.scan(
                &compare.key,
                &compare.range_end,
                (self.latest, u32::MAX),
                |_, row| {
                    if self.is_cancelled() {
                        holds = Some(false);
                    } else if row.version != 0 {
                        holds = Some(self.holds_for(compare, Some(row))?);
                    }
                    Ok::<_, Error>(if holds == Some(false) {
                        Break(())
                    } else {
                        Continue(())
                    })
                },
            )?;
        }
        holds.map_or_else(|| self.holds_for(compare, None), Ok)
    }

    /// Numbers of a missing key compare as 0. No condition on its value holds.
    fn holds_for(&self, compare: &Compare, latest: Option<Summary>) -> Result<bool, Error> {
        let number = |field: fn(Summary) -> i64, given: i64| latest.map_or(0, field).cmp(&given);
        let ordering = match &compare.target {
            CompareTarget::Version(given) => number(|latest| latest.version, *given),
            CompareTarget::Create(given) => number(|latest| latest.create, *given),
            CompareTarget::Mod(given) => number(|latest| latest.at.0, *given),
            CompareTarget::Lease(given) => number(|latest| latest.lease, *given),
            CompareTarget::Value(given) => match latest {
                Some(latest) => Bytes::cmp(&self.version(latest.at)?.value, given),
                None => return Ok(false),
            },
        };
        Ok(match compare.op {
            CompareOp::Equal => ordering.is_eq(),
            CompareOp::Greater => ordering.is_gt(),
            CompareOp::Less => ordering.is_lt(),
            CompareOp::NotEqual => ordering.is_ne(),
        })
    }
}

/// Whether a put keeps the key's value or lease. The key must exist then.
fn keeps(put: &PutRequest) -> bool {
    put.ignore_value || put.ignore_lease
}
