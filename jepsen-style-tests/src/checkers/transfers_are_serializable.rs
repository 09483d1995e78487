//! Transfers conserve money, and they and the reads of accounts have a serial order that agrees
//! with real time: the graph of their dependencies has no cycle (Adya, 1999).

use std::collections::{BTreeMap, BTreeSet};

use super::transactions_are_atomic::{Fact, Observed, Value};
use crate::violation::Violation;

pub fn check(observed: &Observed) -> Result<(), Violation> {
    let fail = |what| Err(Violation::Other { kind: "not-serializable", what });
    let (mut writers, mut accounts) = (BTreeMap::new(), BTreeMap::new());
    for Value { by, fact } in observed.values() {
        let Fact::Balance { account, balance } = fact else { continue };
        let version = accounts.get(&account).map_or(0, |(version, _)| *version);
        if !observed.operations[by].versions.contains(&(account, version)) {
            return fail(format!("{by} did not expect version {version} of account {account}"));
        }
        accounts.insert(account, (version + 1, balance));
        writers.insert((account, version + 1), by);
    }
    if accounts.values().map(|(_, balance)| balance).sum::<i64>() != 0 {
        return fail(format!("money is not conserved: {accounts:?}"));
    }

    // Node `count + n` is the moment at which operation `n` began.
    let count = observed.operations.len();
    let committed = BTreeSet::from_iter(writers.values());
    let mut edges = vec![Vec::new(); 2 * count + 1];
    for (number, operation) in observed.operations.iter().enumerate() {
        edges[count + number].extend([number, count + number + 1]);
        if operation.acknowledged.is_none() && !committed.contains(&number) {
            continue;
        }
        edges[number].extend(operation.acknowledged.map(|next| count + next));
        for &(account, version) in &operation.versions {
            match writers.get(&(account, version)) {
                Some(writer) => edges[*writer].push(number),
                None if version == 0 => {}
                None => return fail(format!("{number} saw an aborted version: {operation:?}")),
            }
            edges[number].extend(writers.get(&(account, version + 1)).filter(|it| **it != number));
        }
    }
    match first_unordered(&edges) {
        Some(number) => {
            fail(format!("a cycle leads to {number}: {:?}", observed.operations[number]))
        }
        None => Ok(()),
    }
}

/// The lowest node that a topological sort leaves over.
fn first_unordered(edges: &[Vec<usize>]) -> Option<usize> {
    let mut incoming = vec![0_usize; edges.len()];
    edges.iter().flatten().for_each(|to| incoming[*to] += 1);
    let mut ready = Vec::from_iter((0..edges.len()).filter(|node| incoming[*node] == 0));
    while let Some(node) = ready.pop() {
        for &to in &edges[node] {
            incoming[to] -= 1;
            ready.extend((incoming[to] == 0).then_some(to));
        }
    }
    incoming.iter().position(|count| *count > 0)
}
