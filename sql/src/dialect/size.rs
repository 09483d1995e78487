//! Refuses statements that would take too long to plan. Planning can't be interrupted.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, ObjectName, Query, Visit, Visitor};

use super::names::{folded, unqualified};
use crate::limits;

/// Counts the queries and tables, with those of a `WITH` query again for each of its uses.
#[derive(Default)]
struct Size {
    expression_depth: usize,
    /// The count so far of each query that is being visited.
    open: Vec<usize>,
    /// The names of the `WITH` queries, by their addresses.
    names: BTreeMap<*const Query, String>,
    /// Ignores scopes, and keeps the greatest count of a name.
    counts: BTreeMap<String, usize>,
}

pub fn is_within_limits(tree: &impl Visit) -> bool {
    tree.visit(&mut Size::default()).is_continue()
}

fn go_on_if(is_within: bool) -> ControlFlow<()> {
    if is_within { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

impl Size {
    fn add(&mut self, more: usize) -> ControlFlow<()> {
        go_on_if(self.open.last_mut().is_none_or(|count| {
            *count += more;
            *count <= limits::RELATIONS_MAX
        }))
    }
}

impl Visitor for Size {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        for named in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.names.insert(&raw const *named.query, folded(&named.alias.name));
        }
        self.open.push(1);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        let count = self.open.pop().unwrap_or_default();
        let Some(name) = self.names.remove(&std::ptr::from_ref(query)) else {
            return self.add(count);
        };
        let known = self.counts.entry(name).or_default();
        *known = count.max(*known);
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<()> {
        self.add(self.counts.get(&unqualified(name)).copied().unwrap_or(1))
    }

    fn pre_visit_expr(&mut self, _: &Expr) -> ControlFlow<()> {
        self.expression_depth += 1;
        go_on_if(self.expression_depth <= limits::EXPRESSION_DEPTH_MAX)
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<()> {
        self.expression_depth -= 1;
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    fn doubling(levels: usize) -> String {
        let next = |n| format!(", a{} AS (SELECT * FROM a{n} UNION ALL SELECT * FROM a{n})", n + 1);
        let all = String::from_iter((0..levels).map(next));
        format!("WITH a0 AS (SELECT 1){all} SELECT * FROM a{levels}")
    }

    #[test]
    fn a_with_query_counts_for_each_use() {
        assert!(crate::dialect::parse(&doubling(8)).is_ok());
        assert!(crate::dialect::parse(&doubling(24)).is_err());
    }
}
