//! Estimates the cost per row of the tree-walking evaluator.

use crate::parse::Formula;
use crate::tree::{unwrapped, walk};
use evalexpr::Operator;
use quipu_spec::job::Scalar;

/// Nanoseconds per node of evalexpr's tree.
const TREE_NODE_NS: f64 = 25.0;

impl Formula {
    /// Returns the estimated nanoseconds per row of the tree-walking evaluator.
    pub fn tree_cost_ns(&self) -> f64 {
        self.tree().nodes() as f64 * TREE_NODE_NS
    }

    /// Returns whether all work beyond [`Self::tree_cost_ns`] consumes fuel, so that a fuel limit bounds a row's time.
    /// That does not hold for loops, custom functions and distributions, nor for time zones, which may be read from
    /// disk.
    pub fn is_metered(&self) -> bool {
        let mut is_metered = !self.names().has_loops;
        walk(self.tree(), self.tokens(), |node, _| {
            if let (Operator::FunctionIdentifier { identifier }, [list]) = (node.operator(), node.children()) {
                let list = unwrapped(list);
                let count = if *list.operator() == Operator::Tuple { list.children().len() } else { 1 };
                is_metered &= self.function(identifier).is_some_and(|info| {
                    let has_zone = info.signature.split(", ").take(count).any(|parameter| parameter.contains("zone:"));
                    !has_zone && info.distribution_function().is_none()
                });
            }
        });
        is_metered
    }

    /// Like [`Self::tree_cost_ns`], with all steps of the loops, whose bounds may read `bindings`.
    pub fn looped_tree_cost_ns(&self, bindings: &[(String, Scalar)]) -> f64 {
        let units = self.loop_bounds(&|_| false, bindings, self.fuel_max()).map_or(0, |bounds| bounds.units);
        self.tree_cost_ns() + units as f64 * TREE_NODE_NS
    }
}
