//! The part of a proof that concerns the topics which its own was restored or recovered from.

use futures::FutureExt as _;
use node_core::metadata::Lineage;
use quipu_proof::{Ancestor, Consistency, Proof};

use node_partition::{Partition, ProofQuery, ProveError};

/// Returns an unsigned proof with the ancestors of partition `number`.
///
/// A size that the tree never had may be that of an ancestor's head, whose offsets or leaves are
/// lost. Only the caller has that head, so it gets an empty path, and its check tells which it is.
pub(super) async fn prove(
    partition: &Partition,
    number: u32,
    lineage: &Lineage,
    query: ProofQuery,
) -> Result<Proof, ProveError> {
    let mut proof = match partition.prove(query).boxed().await {
        Err(ProveError::NoHead { size }) if !lineage.ancestors.is_empty() => {
            let head = partition.prove(ProofQuery { since_size: Some(0), ..query }).boxed().await?;
            Proof { extends: Some(Consistency { size, path: Vec::new() }), ..head }
        }
        proved => proved?,
    };
    proof.head.ancestors.extend(lineage.ancestors.iter().map(|ancestor| Ancestor {
        topic_id: ancestor.id.0.to_string(),
        as_of_ms: Some(ancestor.at_ms).filter(|ms| *ms > 0),
        size: lineage.shared_end(ancestor.id, number).unwrap_or(0),
    }));
    Ok(proof)
}
