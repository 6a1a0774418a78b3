//! Computes the sample variance by merging per-block moments along a fixed binary tree of block numbers.
//!
//! Each block gives (count, mean, sum of squared deviations). Node (level, k) of the tree covers blocks `k * 2^level`
//! to `(k + 1) * 2^level - 1` and is the merge of its two children, lower blocks first. A partial stores only the
//! largest nodes that its blocks cover completely. That set of nodes does not depend on the order in which the blocks
//! were added.

use super::kernels;
use super::lanes::Mask;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The highest level in the tree of blocks. Row numbers have 64 bits and a block has 2^12 rows, so block numbers have
/// 52 bits.
const LEVEL_MAX: u8 = 52;

/// The count, mean and sum of squared deviations of a set of rows.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Moments {
    n: u64,
    mean: f64,
    m2: f64,
}

const EMPTY: Moments = Moments { n: 0, mean: 0.0, m2: 0.0 };
/// Returns the moments for `n` rows of which at least one is NaN or infinite: the mean and the variance are NaN.
const fn undefined(n: u64) -> Moments {
    Moments { n, mean: f64::NAN, m2: f64::NAN }
}

impl Moments {
    pub(super) fn from_block<M: Mask>(values: &[f64], mask: M, n: u64) -> Self {
        let Some(origin) = (0..values.len()).find(|&i| mask.valid(i)).map(|i| values[i]) else { return EMPTY };
        if n == 0 {
            return EMPTY;
        }
        // Compute the mean from the differences to the first value, so that a large offset common to all values costs
        // no precision.
        let mean = origin + kernels::sum_of_differences(values, mask, origin) / n as f64;
        if !mean.is_finite() {
            // Either a value is not finite, or the differences of finite values overflowed.
            let finite = values.iter().enumerate().all(|(i, x)| x.is_finite() || !mask.valid(i));
            return if finite { Self { n, mean: origin, m2: f64::INFINITY } } else { undefined(n) };
        }
        // Correct the sum of squares for the rounding error of the mean (corrected two-pass algorithm).
        let (left_over, squares) = kernels::deviations(values, mask, mean);
        let m2 = squares - left_over * left_over / n as f64;
        Self { n, mean, m2: if m2.is_nan() { f64::INFINITY } else { m2.max(0.0) } }
    }

    /// Combines the moments of two ranges of rows. `self` has the lower rows.
    fn then(self, next: Self) -> Self {
        if self.n == 0 {
            return next;
        }
        if next.n == 0 {
            return self;
        }
        let n = self.n.saturating_add(next.n);
        let delta = next.mean - self.mean;
        let share = next.n as f64 / n as f64;
        let mean = self.mean + delta * share;
        let m2 = self.m2 + next.m2 + delta * delta * (self.n as f64 * share);
        if m2.is_nan() {
            undefined(n)
        } else if mean.is_finite() {
            Self { n, mean, m2 }
        } else {
            Self { n, mean: self.mean, m2: f64::INFINITY }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Node {
    level: u8,
    moments: Moments,
}

/// The moments of the completely covered nodes of the tree of blocks, keyed by each node's first block number.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct MomentTree {
    nodes: BTreeMap<u64, Node>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct NodeRepr {
    first: u64,
    level: u8,
    n: u64,
    mean: u64,
    m2: u64,
}

/// The block at which two partials overlap.
#[derive(Debug, PartialEq)]
pub(super) struct RepeatedBlock(pub(super) u64);

impl MomentTree {
    pub(super) fn memory_bytes(&self) -> usize {
        self.nodes.len() * size_of::<(u64, Node)>()
    }

    /// Adds a block. Fails if the tree already covers it.
    pub(super) fn push(&mut self, block: u64, moments: Moments) -> Result<(), RepeatedBlock> {
        self.insert(block, Node { level: 0, moments })
    }

    /// Returns whether the tree covers any of these blocks.
    pub(super) fn overlaps(&self, first: u64, blocks: u64) -> bool {
        let end = first.saturating_add(blocks);
        self.nodes.range(..end).next_back().is_some_and(|(start, node)| start + (1 << node.level) > first)
    }

    fn insert(&mut self, mut first: u64, mut node: Node) -> Result<(), RepeatedBlock> {
        if self.overlaps(first, 1 << node.level) {
            return Err(RepeatedBlock(first));
        }
        while node.level < LEVEL_MAX {
            let sibling = first ^ (1 << node.level);
            match self.nodes.get(&sibling) {
                Some(found) if found.level == node.level => {
                    let found = found.moments;
                    self.nodes.remove(&sibling);
                    node.moments = if sibling < first { found.then(node.moments) } else { node.moments.then(found) };
                    node.level += 1;
                    first = first.min(sibling);
                }
                _ => break,
            }
        }
        self.nodes.insert(first, node);
        Ok(())
    }

    /// Adds another partial's nodes. Fails, and adds nothing, if they overlap.
    pub(super) fn merge(&mut self, other: &Self) -> Result<(), RepeatedBlock> {
        for (first, node) in &other.nodes {
            if self.overlaps(*first, 1 << node.level) {
                return Err(RepeatedBlock(*first));
            }
        }
        for (first, node) in &other.nodes {
            self.insert(*first, *node)?;
        }
        Ok(())
    }

    /// Merges all stored nodes into the moments of the tree's root. Missing blocks count as empty, so a node without a
    /// sibling moves up a level unchanged.
    fn root(&self) -> Moments {
        // The level of the lowest common ancestor of two blocks.
        let meet = |a: u64, b: u64| u64::BITS - (a ^ b).leading_zeros();
        let mut open: Vec<(u64, Moments)> = Vec::new();
        for (&first, node) in &self.nodes {
            while let [.., (a, left), (b, right)] = open[..] {
                if meet(a, b) > meet(b, first) {
                    break;
                }
                open.truncate(open.len() - 2);
                open.push((a, left.then(right)));
            }
            open.push((first, node.moments));
        }
        open.into_iter().rev().fold(EMPTY, |right, (_, left)| left.then(right))
    }

    /// Returns the sample variance, or `None` for fewer than two rows.
    pub(super) fn variance(&self) -> Option<f64> {
        let root = self.root();
        (root.n >= 2).then(|| root.m2 / (root.n - 1) as f64)
    }

    pub(super) fn to_repr(&self) -> Vec<NodeRepr> {
        let repr = |(first, node): (&u64, &Node)| NodeRepr {
            first: *first,
            level: node.level,
            n: node.moments.n,
            mean: node.moments.mean.to_bits(),
            m2: node.moments.m2.to_bits(),
        };
        self.nodes.iter().map(repr).collect()
    }

    pub(super) fn from_repr(reprs: &[NodeRepr]) -> Option<Self> {
        let mut tree = Self::default();
        for repr in reprs {
            let fits = repr.level <= LEVEL_MAX
                && repr.first >> LEVEL_MAX == 0
                && repr.first & ((1 << repr.level) - 1) == 0
                && repr.n <= quipu_spec::BLOCK_ROWS << repr.level.min(51);
            if !fits {
                return None;
            }
            let moments = Moments { n: repr.n, mean: f64::from_bits(repr.mean), m2: f64::from_bits(repr.m2) };
            let moments = if moments.m2.is_nan() { undefined(repr.n) } else { moments };
            tree.insert(repr.first, Node { level: repr.level, moments }).ok()?;
        }
        Some(tree)
    }
}

#[cfg(test)]
mod tests {
    use super::{EMPTY, MomentTree, Moments, RepeatedBlock};
    use crate::lanes::Dense;
    use proptest::prelude::{any, prop_assert_eq, proptest};
    use std::collections::BTreeMap;

    fn block(number: u64) -> Moments {
        let values = [number as f64 * 0.37 + 1e3, (number * number) as f64 / 7.0, -1.0 / (number + 1) as f64];
        Moments::from_block(&values, Dense, 3)
    }

    /// Computes a node of the aligned tree by its definition.
    fn node(blocks: &BTreeMap<u64, Moments>, level: u32, index: u64) -> Moments {
        if level == 0 {
            return blocks.get(&index).copied().unwrap_or(EMPTY);
        }
        node(blocks, level - 1, index * 2).then(node(blocks, level - 1, index * 2 + 1))
    }

    proptest! {
        #[test]
        fn incremental_moment_tree_matches_its_recursive_definition(
            numbers in proptest::collection::vec((0..200_u64, any::<u32>()), 0..60),
        ) {
            let mut numbers = numbers;
            numbers.sort_by_key(|(_, order)| *order);
            let mut blocks = BTreeMap::new();
            let mut tree = MomentTree::default();
            for (number, _) in numbers {
                let known = blocks.insert(number, block(number)).is_some();
                prop_assert_eq!(tree.push(number, block(number)), if known { Err(RepeatedBlock(number)) } else { Ok(()) });
            }
            prop_assert_eq!(tree.root(), node(&blocks, 8, 0));
            prop_assert_eq!(MomentTree::from_repr(&tree.to_repr()), Some(tree));
        }
    }

    #[test]
    fn tree_of_contiguous_blocks_has_at_most_one_node_per_level() {
        let mut tree = MomentTree::default();
        for number in 0..1000 {
            tree.push(number, block(number)).unwrap();
        }
        assert_eq!(tree.nodes.len(), 1000_u64.count_ones() as usize);
        tree.push((1 << 52) - 1, block(1)).unwrap();
        assert!(tree.overlaps(999, 1) && !tree.overlaps(1000, 1) && tree.overlaps(0, u64::MAX));
    }
}
