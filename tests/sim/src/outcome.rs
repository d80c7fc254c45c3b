// SPDX-License-Identifier: Apache-2.0
//! The outcome of a request, in the form in which the model and the members are compared.

use crate::digest::Digest;
use cairn_proto::mvccpb::KeyValue;
use std::fmt::Write as _;

/// An answer, in the same form for the model and the members.
#[derive(Clone, PartialEq, Debug)]
pub enum ModelOutcome {
    Refused(&'static str),
    Range {
        revision: i64,
        kvs: Vec<KeyValue>,
        count: i64,
        more: bool,
    },
    Put {
        revision: i64,
        prev: Option<KeyValue>,
    },
    Delete {
        revision: i64,
        deleted: i64,
        prevs: Vec<KeyValue>,
    },
    Txn {
        revision: i64,
        succeeded: bool,
        responses: Vec<ModelOutcome>,
    },
    Revision(i64),
    Grant {
        revision: i64,
        id: i64,
        ttl: i64,
    },
    /// Each alarm, as its member and type.
    Alarms {
        revision: i64,
        alarms: Vec<(u64, i32)>,
    },
    /// Each member: its id, whether it is a learner, and its peer URLs.
    Members(Vec<(u64, bool, Vec<String>)>),
    Done,
}

impl ModelOutcome {
    /// Adds the whole answer to a digest.
    pub fn digest(&self, into: &mut Digest) {
        let mut pairs = |kvs: &[KeyValue]| {
            for kv in kvs {
                into.bytes(&kv.key);
                into.bytes(&kv.value);
                for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
                    into.number(number as u64);
                }
            }
        };
        match self {
            ModelOutcome::Range { kvs, .. } => pairs(kvs),
            ModelOutcome::Put { prev, .. } => pairs(prev.as_slice()),
            ModelOutcome::Delete { prevs, .. } => pairs(prevs),
            ModelOutcome::Txn { responses, .. } => {
                responses.iter().for_each(|response| response.digest(into))
            }
            _ => {}
        }
        let numbers = match self {
            ModelOutcome::Range { revision, kvs, count, more } => {
                [*revision, kvs.len() as i64, *count, i64::from(*more)]
            }
            ModelOutcome::Put { revision, prev } => [*revision, i64::from(prev.is_some()), 0, 1],
            ModelOutcome::Delete { revision, deleted, prevs } => [*revision, *deleted, prevs.len() as i64, 2],
            ModelOutcome::Txn { revision, succeeded, responses } => {
                [*revision, i64::from(*succeeded), responses.len() as i64, 3]
            }
            // The other answers are short, so their text is added.
            other => return write!(into, "{other:?}").expect("a number takes any text"),
        };
        numbers.into_iter().for_each(|number| into.number(number as u64));
    }
}
