//! The Merkle tree of RFC 9162, section 2.1. Each leaf is one offset of a partition.

use std::ops::Range;
use std::sync::LazyLock;

use ring::digest::{Context, SHA256};

pub type Hash = [u8; 32];

/// The 2^`level` leaves from `start` on. Invariant: `start` is a multiple of their number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subtree {
    pub start: u64,
    pub level: u8,
}

/// The right edge of a tree: all that is needed to extend it, and to compute its root.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frontier {
    size: u64,
    /// Of the subtrees that cover `0..size`.
    hashes: Vec<Hash>,
}

/// The SHA-256 of the concatenated parts.
#[must_use]
pub fn sha256(parts: &[&[u8]]) -> Hash {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// The root of a range of leaves, from the hashes of the subtrees that [cover](Subtree::cover) it.
#[must_use]
pub fn root_of(hashes: &[Hash]) -> Hash {
    let parent = |right: Hash, left: Hash| sha256(&[&[1], &left, &right]);
    hashes.iter().rev().copied().reduce(parent).unwrap_or_else(|| sha256(&[]))
}

/// The ranges whose roots prove the leaf `index` in a tree of `size`, from the bottom up.
#[must_use]
pub fn inclusion_path(index: u64, size: u64) -> Vec<Range<u64>> {
    descend(index, size, |range| range.end - range.start <= 1).1
}

/// The ranges whose roots prove that a tree of `size` extends that of `earlier`.
#[must_use]
pub fn consistency_path(earlier: u64, size: u64) -> Vec<Range<u64>> {
    if earlier == 0 || earlier >= size {
        return Vec::new();
    }
    let (last, siblings) = descend(earlier - 1, size, |range| range.end == earlier);
    // If `last` is the whole earlier tree, the verifier has its root.
    (last.start > 0).then_some(last).into_iter().chain(siblings).collect()
}

pub(crate) fn is_included(index: u64, leaf: Hash, path: &[Hash], tree: (u64, Hash)) -> bool {
    let ranges = inclusion_path(index, tree.0);
    let root = ranges.iter().zip(path).fold(leaf, |own, (range, other)| {
        root_of(&if range.start > index { [own, *other] } else { [*other, own] })
    });
    index < tree.0 && ranges.len() == path.len() && root == tree.1
}

/// The trees are given by their sizes and roots.
pub(crate) fn is_extended(earlier: (u64, Hash), path: &[Hash], later: (u64, Hash)) -> bool {
    let ranges = consistency_path(earlier.0, later.0);
    if ranges.is_empty() {
        return path.is_empty() && (earlier == later || earlier == (0, root_of(&[])));
    }
    let (mut old, mut new) = (earlier.1, earlier.1);
    for (range, other) in ranges.iter().zip(path.iter().copied()) {
        (old, new) = match range.end.cmp(&earlier.0) {
            std::cmp::Ordering::Equal => (other, other),
            std::cmp::Ordering::Less => (root_of(&[other, old]), root_of(&[other, new])),
            std::cmp::Ordering::Greater => (old, root_of(&[new, other])),
        };
    }
    ranges.len() == path.len() && (old, new) == (earlier.1, later.1)
}

/// Walks from the root towards a leaf. Returns where it stops, and the siblings from there up.
fn descend(
    index: u64,
    size: u64,
    stops: impl Fn(&Range<u64>) -> bool,
) -> (Range<u64>, Vec<Range<u64>>) {
    let (mut range, mut siblings) = (0..size, Vec::new());
    while !stops(&range) {
        let middle = range.start + (1 << (range.end - range.start - 1).ilog2());
        let (left, right) = (range.start..middle, middle..range.end);
        let (own, other) = if index < middle { (left, right) } else { (right, left) };
        siblings.insert(0, other);
        range = own;
    }
    (range, siblings)
}

impl Subtree {
    /// The fewest subtrees that have exactly these leaves, from left to right.
    pub fn cover(mut leaves: Range<u64>) -> impl Iterator<Item = Subtree> {
        std::iter::from_fn(move || {
            let level = leaves.end.checked_sub(leaves.start)?.checked_ilog2()?;
            let level = u8::try_from(level.min(leaves.start.trailing_zeros())).ok()?;
            let subtree = Subtree { start: leaves.start, level };
            leaves.start = subtree.end();
            Some(subtree)
        })
    }

    #[must_use]
    pub fn end(self) -> u64 {
        self.start + (1 << self.level)
    }

    /// The hash if all leaves are the empty string.
    #[must_use]
    pub fn empty_hash(self) -> Hash {
        static EMPTY: LazyLock<Vec<Hash>> = LazyLock::new(|| {
            let parent = |child: &Hash| Some(root_of(&[*child, *child]));
            std::iter::successors(Some(sha256(&[&[0]])), parent).take(64).collect()
        });
        EMPTY[usize::from(self.level)]
    }
}

impl Frontier {
    /// `None` unless there is one hash for each subtree.
    #[must_use]
    pub fn new(size: u64, hashes: Vec<Hash>) -> Option<Frontier> {
        (Subtree::cover(0..size).count() == hashes.len()).then_some(Frontier { size, hashes })
    }

    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    #[must_use]
    pub fn hashes(&self) -> &[Hash] {
        &self.hashes
    }

    /// Appends a subtree, and visits it and each larger one that it completes.
    ///
    /// # Panics
    /// If the size is not a multiple of 2^`level`.
    pub fn push(&mut self, level: u8, mut hash: Hash, mut visit: impl FnMut(Subtree, Hash)) {
        assert!(self.size.trailing_zeros() >= level.into(), "level {level} at {}", self.size);
        let mut subtree = Subtree { start: self.size, level };
        self.size = subtree.end();
        visit(subtree, hash);
        while let Some(left) = self.hashes.pop_if(|_| (subtree.start >> subtree.level) & 1 == 1) {
            hash = root_of(&[left, hash]);
            subtree.start -= 1 << subtree.level;
            subtree.level += 1;
            visit(subtree, hash);
        }
        self.hashes.push(hash);
    }

    /// Appends empty leaves until there are `size`.
    pub fn pad(&mut self, size: u64) {
        Subtree::cover(self.size..size)
            .for_each(|it| self.push(it.level, it.empty_hash(), |_, _| {}));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// MTH of the RFC.
    fn naive(Range { start, end }: Range<u64>) -> Hash {
        let middle = start + (end - start).next_power_of_two() / 2;
        match end - start {
            0 => sha256(&[]),
            1 => sha256(&[&[0], &start.to_be_bytes()]),
            _ => sha256(&[&[1], &naive(start..middle), &naive(middle..end)]),
        }
    }

    #[test]
    fn the_paths_in_a_tree_of_seven_are_those_of_the_rfc() {
        assert_eq!(inclusion_path(3, 7), [2..3, 0..2, 4..7]);
        assert_eq!(inclusion_path(6, 7), [4..6, 0..4]);
        assert_eq!(consistency_path(3, 7), [2..3, 3..4, 0..2, 4..7]);
        assert_eq!(consistency_path(4, 7), std::slice::from_ref(&(4..7)));
        assert_eq!(consistency_path(6, 7), [4..6, 6..7, 0..4]);
    }

    #[test]
    fn every_proof_of_small_trees_holds_and_none_with_another_hash() {
        let mut frontier = Frontier::default();
        for size in 1..20 {
            frontier.push(0, naive(size - 1..size), |it, hash| {
                assert_eq!(hash, naive(it.start..it.end()));
            });
            let tree = (size, root_of(frontier.hashes()));
            assert_eq!(tree.1, naive(0..size));
            for at in 0..size {
                let check = |path: Vec<Range<u64>>, own, holds: &dyn Fn(Hash, &[Hash]) -> bool| {
                    let all = Vec::from_iter([own].into_iter().chain(path).map(naive));
                    assert!(holds(all[0], &all[1..]), "{at} of {size}");
                    for changed in 0..all.len() {
                        let mut all = all.clone();
                        all[changed][0] ^= 1;
                        assert!(!holds(all[0], &all[1..]), "{at} of {size}, hash {changed}");
                    }
                };
                check(inclusion_path(at, size), at..at + 1, &|own, path| {
                    is_included(at, own, path, tree)
                });
                check(consistency_path(at, size), 0..at, &|own, path| {
                    is_extended((at, own), path, tree)
                });
            }
        }
    }
}
