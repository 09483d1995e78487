//! The fields of the requests about transactions.

use kafka_protocol::messages::ApiKey;

use super::tools::topics;
use super::{Walk, Walked};

/// A producer's id and epoch.
const SESSION: usize = 8 + 2;

pub(super) fn check(walk: &mut Walk<'_>, key: ApiKey, version: i16) -> Walked {
    match key {
        ApiKey::AddPartitionsToTxn => {
            walk.string()?;
            walk.fixed(SESSION)?;
            topics(walk, |number| number.fixed(4))
        }
        ApiKey::AddOffsetsToTxn => {
            walk.string()?;
            walk.fixed(SESSION)?;
            walk.string()
        }
        ApiKey::EndTxn => walk.string().and_then(|()| walk.fixed(SESSION + 1)),
        ApiKey::TxnOffsetCommit => {
            walk.strings(2)?;
            walk.fixed(SESSION)?;
            if version >= 3 {
                // Generation, member and instance.
                walk.fixed(4)?;
                walk.strings(2)?;
            }
            topics(walk, |partition| {
                partition.fixed(if version >= 2 { 4 + 8 + 4 } else { 4 + 8 })?;
                partition.string()?;
                partition.tags()
            })
        }
        ApiKey::WriteTxnMarkers => walk.array(|marker| {
            marker.fixed(SESSION + 1)?;
            topics(marker, |number| number.fixed(4))?;
            marker.fixed(4)?;
            marker.tags()
        }),
        ApiKey::DescribeTransactions => walk.array(Walk::string),
        _ => super::access::check(walk, key),
    }
}
