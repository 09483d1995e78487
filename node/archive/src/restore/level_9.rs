//! Restores in a cluster that has not finalized level 10, as its older nodes expect it: the topics
//! serve as they come, each names its plan, and the offsets follow.

use std::collections::BTreeSet;
use std::sync::Arc;

use node_backup::Moment;
use node_core::groups::GroupCommand;
use node_core::metadata::{MetadataCommand, MetadataState};
use quipu_proto::v1::RestoreProgress;
use tokio::time::sleep;

use super::source::{Checked, commits_of, folder_of, in_the_way, summary_of};
use super::{Asked, Progress, count};
use crate::Restorer;
use crate::store::is_own_store;
use crate::{StepError, StepResult, refused};
use node_runtime::limits;

impl Restorer<'_> {
    pub(super) async fn restore_at_level_9(
        self,
        asked: &Asked,
        shown: &Progress,
    ) -> StepResult<RestoreProgress> {
        let (name, checked) = match self.plan_under_way(asked).await? {
            Some(found) => found,
            None => self.begin_at_level_9(asked, shown).await?,
        };
        let mut progress = RestoreProgress { takes_over: false, ..checked.summary.clone() };
        for (create, _) in self.topics_to_create(asked, &checked, &name)?.0 {
            let known =
                self.host.metadata().topics().get(&create.name).map(|topic| topic.config.clone());
            if known.is_none_or(|known| known.restored_from() != create.config.restored_from()) {
                self.backups.propose_expecting(MetadataCommand::CreateTopic(create)).await?;
            }
        }
        let ends = loop {
            let metadata = self.backups.linearizable_metadata().await?;
            let topics = metadata.topics().iter().filter(|(_, topic)| {
                topic.config.restored_from().is_some_and(|(plan, _)| plan == name)
            });
            if topics.clone().count() < progress.topics.len() {
                return Err(refused("a topic was deleted during its restore"));
            }
            let topics = Vec::from_iter(topics);
            let survey = self.survey(topics.clone().into_iter().map(|(_, topic)| topic)).await;
            progress.partitions_serving = count(survey.marks.len());
            if progress.partitions_serving >= progress.partitions {
                break survey.ends(topics.into_iter());
            }
            drop(shown.send_replace(Ok(progress.clone())));
            sleep(limits::BACKUP_PAUSE_MIN).await;
        };
        let commits = Vec::from_iter(commits_of(&checked.plan));
        progress.notes.extend(self.commit_all(commits, &ends, GroupCommand::Commit).await?);
        self.backups.try_to_back_up().await;
        Ok(RestoreProgress { done: true, ..progress })
    }

    async fn begin_at_level_9(
        self,
        asked: &Asked,
        shown: &Progress,
    ) -> StepResult<(String, Checked)> {
        let mut checked = self.check_restore(asked, shown).await?;
        checked.summary.takes_over = false;
        self.take_store(asked, &mut checked).await?;
        if !is_own_store(&self.host.metadata(), &checked.url) {
            return Err(refused(
                "below feature level 10, a cluster restores only from its own store, and must be \
                 able to write there; run `quipu upgrade finalize`",
            ));
        }
        self.add_own_erasures(&mut checked.plan, &checked.metadata).await?;
        // Older nodes would ignore the erasures by name when they fill their replicas.
        checked.plan.topics.iter_mut().for_each(|topic| topic.erasures_by_name.clear());
        let name = self.store_plan(asked, &mut checked).await?;
        if asked.request.topic.is_empty() {
            self.restore_tables(&checked.metadata).await?;
        }
        Ok((name, checked))
    }

    /// The plan of an earlier attempt.
    async fn plan_under_way(self, asked: &Asked) -> StepResult<Option<(String, Checked)>> {
        let own = self.backups.linearizable_metadata().await?;
        let plans =
            in_the_way(&own, &asked.request).filter_map(|(_, topic)| topic.config.restored_from());
        for name in BTreeSet::from_iter(plans.map(|(plan, _)| plan)) {
            let mut plan = match self.load_plan(name).await {
                Ok(plan) if plan.request.as_ref() == Some(&asked.request) => {
                    Arc::unwrap_or_clone(plan)
                }
                Ok(_) | Err(StepError::Refused(_)) => continue,
                Err(error) => return Err(error),
            };
            plan.notes.push(format!(
                "this goes on with the restore begun at {}",
                Moment(plan.created_ms)
            ));
            let checked = Checked {
                source: self.source_of(&plan, name).await?,
                url: String::new(),
                metadata: MetadataState::decode_snapshot(plan.metadata.clone())?,
                folders: Default::default(),
                summary: summary_of(&plan, folder_of(name)?.0),
                plan,
            };
            return Ok(Some((name.to_owned(), checked)));
        }
        Ok(None)
    }
}
