//! Prints upgrade plans, precheck results and progress.

use quipu_command::args::GlobalArgs;
use quipu_command::output::table::{Column, table};
use quipu_command::output::{print, print_json, print_line};
use serde_json::json;

use crate::commands::is_json;
use crate::upgrade::binary::Binary;
use crate::upgrade::progress::{Direction, NodeState, Progress};
use crate::upgrade::snapshot::ClusterSnapshot;

/// Prints the feature levels of the new binary and the upgrade order.
pub(super) fn plan(
    global: &GlobalArgs,
    to: &Binary,
    snapshot: &ClusterSnapshot,
    order: &[(u64, String)],
) -> anyhow::Result<()> {
    let level = snapshot.features.level;
    if is_json(global) {
        let order: Vec<u64> = order.iter().map(|(node_id, _)| *node_id).collect();
        return print_json(&json!({
            "version": to.version,
            "level_min": to.level_min,
            "level_max": to.level_max,
            "level": level,
            "possible": to.supports(level),
            "order": order,
        }));
    }
    let (min, max) = (to.level_min, to.level_max);
    print_line(&format!(
        "{} is quipud {}, feature levels {min} to {max}",
        to.path.display(),
        to.version
    ))?;
    if !to.supports(level) {
        return print_line(&format!(
            "it can't be used here: the cluster has finalized feature level {level}"
        ));
    }
    let what = if max > level {
        format!(
            "level {max} can be finalized when all nodes run this version; this can't be undone"
        )
    } else {
        "this version has no higher one".to_owned()
    };
    print_line(&format!("the cluster has feature level {level}; {what}\n"))?;
    print_line("order of the upgrade:")?;
    for (node_id, address) in order {
        let leads = snapshot.reports.leads(*node_id);
        print_line(&format!("  node {node_id} ({address}), leads {leads} groups"))?;
    }
    Ok(())
}

/// Prints whether each node may be stopped now. Returns `true` if all may.
pub(super) fn check(
    global: &GlobalArgs,
    snapshot: &ClusterSnapshot,
    order: &[(u64, String)],
) -> anyhow::Result<bool> {
    let mut all = true;
    for (node_id, _) in order {
        let verdict = snapshot.reports.may_stop(*node_id);
        let may = verdict.reasons.is_empty();
        all &= may;
        if is_json(global) {
            print_json(&json!({
                "node": node_id,
                "may_stop": may,
                "reasons": verdict.reasons,
                "notes": verdict.notes,
            }))?;
            continue;
        }
        print_line(&format!(
            "node {node_id} {}",
            if may { "may be stopped" } else { "must stay up" }
        ))?;
        for line in verdict.reasons.iter().chain(&verdict.notes) {
            print_line(&format!("  {line}"))?;
        }
    }
    Ok(all)
}

/// Prints the progress and the possible next steps. `level` is the finalized level, if known.
pub(super) fn progress(
    global: &GlobalArgs,
    progress: &Progress,
    level: Option<u32>,
) -> anyhow::Result<()> {
    if is_json(global) {
        return print_json(&json!({
            "from": progress.from.as_ref().map(|binary| &binary.version),
            "to": progress.to.version,
            "direction": progress.direction,
            "done": progress.done(),
            "nodes": progress.nodes,
            "halted": progress.halted,
        }));
    }
    print(text(progress, level).as_bytes())
}

fn text(progress: &Progress, level: Option<u32>) -> String {
    let old = progress.from.as_ref().map_or("the old version", |binary| &binary.version);
    let columns = [Column::Number("node"), Column::Text("address"), Column::Text("runs")];
    let rows = progress.nodes.iter().map(|node| {
        let runs = match node.state {
            NodeState::Old => old.to_owned(),
            NodeState::New => progress.to.version.clone(),
            NodeState::Changing => "in progress".to_owned(),
        };
        vec![node.node_id.to_string(), node.address.clone(), runs]
    });
    let rows = table(&columns, rows);
    let new = &progress.to.version;
    let way = match progress.direction {
        Direction::Forward => format!("upgrade from {old} to {new}"),
        Direction::Back => format!("rollback from {new} to {old}"),
    };
    let head = format!("{way}: {} of {} nodes run {new}", progress.done(), progress.nodes.len());
    if let Some(why) = level.and_then(|level| progress.why_no_rollback(level)) {
        return format!("{head}\n\n{rows}\nno rollback is possible: {why}\n");
    }
    let next = match (&progress.halted, progress.next(), progress.direction) {
        (Some(reason), _, _) => format!(
            "halted: {reason}\nfix this and run `quipu upgrade run` again, or go back with `quipu \
             upgrade rollback`"
        ),
        (None, Some(_), _) => {
            "continue with `quipu upgrade run`, or go back with `quipu upgrade rollback`".to_owned()
        }
        (None, None, Direction::Forward) => {
            "every node runs the new version. `quipu upgrade finalize` makes \
             use of what it brings; until then `quipu upgrade rollback` still goes back"
                .to_owned()
        }
        (None, None, Direction::Back) => "every node runs the old version again".to_owned(),
    };
    format!("{head}\n\n{rows}\n{next}\n")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn the_progress_says_what_can_be_done_next() {
        let binary = |version: &str| Binary {
            path: "/opt/quipud".into(),
            version: version.to_owned(),
            level_min: 1,
            level_max: 2,
        };
        let order = vec![(2, "127.0.0.1:9401".to_owned()), (1, "127.0.0.1:9400".to_owned())];
        let mut progress = Progress::new(Some(binary("0.1.0")), binary("0.2.0"), order);
        progress.begin(2);
        progress.finish(2);
        progress.begin(1);
        progress.halted = Some("node 2 does not answer".to_owned());
        expect![[r#"
            upgrade from 0.1.0 to 0.2.0: 1 of 2 nodes run 0.2.0

            NODE  ADDRESS         RUNS
               2  127.0.0.1:9401  0.2.0
               1  127.0.0.1:9400  in progress

            halted: node 2 does not answer
            fix this and run `quipu upgrade run` again, or go back with `quipu upgrade rollback`
        "#]]
        .assert_eq(&text(&progress, None));

        progress.finish(1);
        progress.halted = None;
        assert!(text(&progress, Some(2)).ends_with("still goes back\n"));
        let why = "feature level 3 is finalized, and 0.1.0 does not support it";
        assert_eq!(progress.why_no_rollback(3).as_deref(), Some(why));
        assert!(text(&progress, Some(3)).ends_with(&format!("no rollback is possible: {why}\n")));
    }
}
