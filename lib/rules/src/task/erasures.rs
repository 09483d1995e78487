//! Keeps a task from using or storing again what an erasure has removed from the state's topic.
//!
//! Invariant: a task asks for erasures AFTER it has fetched events and BEFORE it applies them. So
//! an event that follows an erasure never meets the erased state, and its own state stays.
//!
//! A commit may overtake an erasure. The task then erases its states once more.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::{Task, state_key};
use crate::erased::Erased;
use crate::error::RunError;
use crate::inputs::Inputs;
use crate::rule::By;

/// How often an idle task with a state asks for erasures.
const IDLE_EVERY: Duration = Duration::from_secs(1);
/// Limits the states that a task erases after one answer. Further ones keep their tombstones.
const ERASURES_MAX: usize = 16;

impl Task<'_> {
    /// Asks for erasures if the task is about to apply an event or fire a timer, or has not asked
    /// for a while.
    pub(super) async fn follow_erasures(
        &mut self,
        inputs: &mut Inputs,
        is_timer_due: bool,
    ) -> Result<(), RunError> {
        let has_state = self.engine.store.len() > 0;
        let is_overdue = has_state && self.erasures_at.elapsed() >= IDLE_EVERY;
        if inputs.peek().is_none() && !is_timer_due && !is_overdue {
            return Ok(());
        }
        let erased = self.list_erasures().await?;
        let committed = std::mem::take(&mut self.recently_committed);
        let Some(erased) = erased else { return Ok(()) };
        if erased.is_incomplete && has_state && self.erasure_id.is_some() {
            let source = "an erasure may have changed its state".into();
            return Err(RunError::Cluster { source, may_pass: true });
        }
        if !erased.is_empty() {
            inputs.refetch(|topic, record| erased.may_have(topic, record));
        }
        self.remove_erased(&erased, Some(BTreeSet::from_iter(committed)), inputs).await
    }

    /// Returns new erasures; `None` if the rule has no state, or the node can't list them.
    pub(super) async fn list_erasures(&mut self) -> Result<Option<Erased>, RunError> {
        let rule = self.engine.rule.clone();
        let state = self.context.rules.state_topic();
        if !rule.has_state() {
            return Ok(None);
        }
        // With the state's topic, so that no later commit falls under an erasure there.
        let topics = Vec::from_iter(rule.from.iter().chain([&state]).map(String::as_str));
        let erased = Erased::after(&self.context.client, &topics, self.erasure_id.unwrap_or(0));
        let erased = erased.await?;
        self.erasures_at = Instant::now();
        Ok(erased)
    }

    /// Removes the states of erased events. A tombstone has the key, so it writes one only if the
    /// topic may still have the state: if the nodes have not erased it there, or its commit may
    /// have overtaken that. `overtaking` has those keys, and `None` stands for all.
    pub(super) async fn remove_erased(
        &mut self,
        erased: &Erased,
        overtaking: Option<BTreeSet<u64>>,
        inputs: &Inputs,
    ) -> Result<(), RunError> {
        if self.erasure_id.is_none() && matches!(self.engine.rule.by, By::Key) {
            // An earlier release has stored these states without their originals.
            for key in self.engine.erased_states(|_| true) {
                self.engine.store.touch(&key);
                self.collect(inputs).await?;
            }
        } else if self.erasure_id.is_some() && erased.key_count() > 0 {
            let topic = self.context.rules.state_topic();
            let is_unreached = |original: &[u8]| {
                erased.has_original(original) && !erased.has_copies(&topic, original)
            };
            let unreached = BTreeSet::from_iter(self.engine.erased_states(is_unreached));
            let mut late = Vec::new();
            for key in self.engine.erased_states(|original| erased.has_original(original)) {
                let is_late =
                    overtaking.as_ref().is_none_or(|hashes| hashes.contains(&xxh3_64(&key)));
                if is_late || unreached.contains(&key) || !self.engine.store.forget(&key) {
                    self.engine.store.set(&key, None);
                    self.collect(inputs).await?;
                    late.extend((!unreached.contains(&key)).then_some(key));
                }
            }
            self.erase_states(&late, inputs).await?;
        }
        self.erasure_id = Some(erased.id_last);
        Ok(())
    }

    /// An erasure that may yet begin restarts the task, since it would reach the key's next state.
    async fn erase_states(&mut self, keys: &[Vec<u8>], inputs: &Inputs) -> Result<(), RunError> {
        if !keys.is_empty() {
            // BEFORE the erasures, which no checkpoint fences: another runner may have the task.
            Box::pin(self.write(inputs)).await?;
        }
        let admin = self.context.client.admin();
        let topic = self.context.rules.state_topic();
        for key in keys.iter().take(ERASURES_MAX) {
            let erased = Box::pin(admin.erase(&topic, state_key(&self.key, key), false)).await;
            match erased.map_err(RunError::from) {
                Err(error) if !error.may_pass() => {
                    let text = format!("an erased state stays until compaction: {error}");
                    self.context.warn(&self.engine.rule, &text);
                    break;
                }
                erased => drop(erased?),
            }
        }
        Ok(())
    }
}
