//! Begins a restore that is checked: gives the cluster its store, its settings and users, stores
//! the plan, and creates the topics.

use node_backup::Moment;
use node_core::access::AccessChange;
use node_core::ids::{ClusterId, TopicId, TopicName};
use node_core::metadata::{
    Configure, CreateTopic, Lineage, MetadataCommand, MetadataOutcome, MetadataState, Restore,
    RestoreCommand, Source,
};
use node_core::settings::{Edit, Overrides, Scope};
use node_core::time::EntryTime;
use prost::Message as _;
use tokio::time::sleep;

use super::source::Checked;
use super::{Asked, count};
use crate::Restorer;
use crate::store::is_own_store;
use crate::{StepError, StepResult, refused};
use node_runtime::env::{random_u64, random_uuid};
use node_runtime::limits;

/// An attempt to begin can fail because of a new erasure, or because a deleted topic of the same
/// name still has replicas.
const BEGIN_ATTEMPTS: usize = 20;

type Creations = Vec<(CreateTopic, Lineage)>;

impl Restorer<'_> {
    /// Returns the name of the plan.
    pub(super) async fn begin_restore(
        self,
        asked: &Asked,
        mut checked: Checked,
    ) -> StepResult<String> {
        self.take_store(asked, &mut checked).await?;
        if asked.request.topic.is_empty() {
            self.restore_tables(&checked.metadata).await?;
        }
        checked.plan.keeps_keys = true;
        let mut attempts = 1..;
        loop {
            let erasure_id_last =
                self.add_own_erasures(&mut checked.plan, &checked.metadata).await?;
            let name = self.store_plan(asked, &mut checked).await?;
            let own = self.host.metadata();
            let (topics, _) = self.topics_to_create(asked, &checked, &name)?;
            let folders =
                checked.folders.iter().filter(|(folder, _)| **folder != own.backup_folder());
            let sources = folders.map(|(folder, url)| {
                let url = if is_own_store(&own, url) { String::new() } else { url.clone() };
                (*folder, Source { url, is_predecessor: false })
            });
            let restore = Restore {
                plan: name.clone(),
                request: asked.identity(),
                summary: checked.summary.encode_to_vec().into(),
                topic: topics
                    .first()
                    .filter(|_| !asked.request.topic.is_empty())
                    .map(|(create, _)| create.id),
            };
            let begin = RestoreCommand::Begin {
                restore,
                topics,
                sources: sources.collect(),
                erasure_id_last,
            };
            match self.backups.propose_expecting(MetadataCommand::Restore(begin.into())).await {
                Ok(()) => return Ok(name),
                Err(StepError::Failed(_)) if attempts.next() < Some(BEGIN_ATTEMPTS) => {
                    sleep(limits::BACKUP_PAUSE_MIN).await;
                    let running =
                        self.backups.linearizable_metadata().await?.restores().running.clone();
                    if let Some(running) = running {
                        let is_own = running.request == asked.identity();
                        return if is_own { Ok(running.plan) } else { Err(super::another_runs()) };
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Makes the source's store the cluster's own, if it has none and may write there.
    pub(super) async fn take_store(self, asked: &Asked, checked: &mut Checked) -> StepResult<()> {
        let own = self.backups.linearizable_metadata().await?;
        let Checked { url, summary, .. } = checked;
        let has_store = own.settings().object_store().is_some();
        if asked.options.rehearse || is_own_store(&own, url) || (has_store && !summary.takes_over) {
            return Ok(());
        }
        match self.backups.try_store(url, false).await {
            Ok(()) if has_store => Ok(()),
            Ok(()) => {
                let overrides =
                    own.settings().overrides(&Scope::Cluster).with_object_store(Some(url));
                self.configure(Scope::Cluster, &own, overrides).await?;
                self.backups.linearizable_metadata().await.map(drop)
            }
            Err(why) if asked.options.take_over => Err(refused(why)),
            Err(why) => {
                summary.takes_over = false;
                summary.notes.push(format!(
                    "this is a rehearsal: this cluster has no backup, and fences no other, \
                     since {why}"
                ));
                Ok(())
            }
        }
    }

    /// Keeps the plan in memory, and in a store if there is one to write to. Returns its name.
    pub(super) async fn store_plan(
        self,
        asked: &Asked,
        checked: &mut Checked,
    ) -> StepResult<String> {
        let Checked { source, url, plan, .. } = checked;
        let own = self.host.metadata();
        // A plan in the source's folder protects its objects from that cluster's garbage
        // collection.
        let is_writable = source.folder == own.backup_folder() || !asked.options.rehearse;
        let home = match is_own_store(&own, url) && is_writable {
            true => Some(source.clone()),
            false if self.host.archive.is_on() => Some(self.host.archive.proven().await?),
            false => None,
        };
        let id = format!("{:016x}", random_u64());
        let folder = home.as_ref().map(|home| home.folder);
        plan.created_ms = self.host.clock().now_ms();
        plan.is_tracked = folder == Some(own.backup_folder()) && own.backup().sequence > 0;
        if let Some(home) = home {
            home.save_plan(&id, plan).await?;
        }
        // AFTER the plan is saved: a collection that has missed it has moved the window before.
        let since_ms = source.latest().await?.map_or(0, |latest| latest.since_ms);
        if since_ms > plan.at_ms {
            return Err(refused(format!("the backup begins at {} by now", Moment(since_ms))));
        }
        let name = format!("{}/{id}", folder.unwrap_or(ClusterId(uuid::Uuid::nil())));
        self.backups.seeds.keep(&name, plan.clone());
        Ok(name)
    }

    /// The commands that create a plan's topics, and notes on those that get fewer replicas.
    pub(super) fn topics_to_create(
        self,
        asked: &Asked,
        Checked { plan, metadata: source, .. }: &Checked,
        plan_name: &str,
    ) -> StepResult<(Creations, Vec<String>)> {
        let own = self.host.metadata();
        let mut creations = Vec::new();
        let mut notes = Vec::new();
        let edits = Vec::from_iter(
            asked.options.configs.iter().map(|(key, value)| Edit::parse(key, value)),
        );
        let parse = |name: &str| name.parse::<TopicName>().map_err(refused);
        for topic in &plan.topics {
            let old_name = parse(&topic.topic)?;
            let name = parse(&topic.new_name)?;
            let old =
                source.topics().get(&old_name).ok_or_else(|| refused("the plan is damaged"))?;
            let mut config = old.config.clone();
            if !edits.is_empty() {
                let edited = config.edited(&edits, own.settings());
                config = edited.map_err(|error| refused(format!("topic {name}: {error}")))?;
                config.confirm_cleanup(Some(&edits), own.level());
                config.default_conditions(old.config.keys_indexed, own.level());
            }
            let partitions = count(old.partitions.len());
            config.set_restored_from(plan_name, partitions);
            let mut create = CreateTopic {
                name: name.clone(),
                id: TopicId(random_uuid()),
                partitions,
                replication_factor: old.replication_factor,
                config,
                time: EntryTime::from_ms(self.host.clock().now_ms()),
            };
            if let Err(MetadataOutcome::InvalidReplication { wanted, .. }) =
                own.may_create_topic(&create, None)
            {
                create.replication_factor = 0;
                notes.push(format!(
                    "{name} had {wanted} replicas, and this cluster has fewer nodes"
                ));
            }
            creations.push((create, Lineage::after(&old_name, old, plan.at_ms)));
        }
        Ok((creations, notes))
    }

    /// Restores settings, users and rules. A user that this cluster has keeps its passwords.
    pub(super) async fn restore_tables(self, source: &MetadataState) -> StepResult<()> {
        let own = &*self.backups.linearizable_metadata().await?;
        for scope in source.settings().scopes() {
            let mut overrides = source.settings().overrides(scope);
            match scope {
                // Two clusters would delete each other's files.
                Scope::Cluster => {
                    overrides = overrides
                        .with_object_store(own.settings().object_store())
                        .with_sql_copies_of(&own.settings().overrides(scope));
                }
                Scope::Node(label) if own.node_by_label(*label).is_none() => continue,
                Scope::Node(_) | Scope::Group(_) => {}
            }
            self.configure(scope.clone(), own, overrides).await?;
        }
        let mut access = source.access().as_changes();
        access.changes.retain(|change| {
            let users = &own.access().users;
            !matches!(change, AccessChange::SetPassword(user, ..) if users.contains_key(user))
        });
        let commands = [
            Some(MetadataCommand::SkipProducerIds { known_end: source.producer_next() }),
            source.signing_key().map(MetadataCommand::InitSigningKey),
            (!access.changes.is_empty()).then_some(MetadataCommand::ChangeAccess(access)),
        ];
        for command in commands.into_iter().flatten() {
            self.backups.propose_expecting(command).await?;
        }
        Ok(())
    }

    async fn configure(
        self,
        scope: Scope,
        known: &MetadataState,
        overrides: Overrides,
    ) -> StepResult<()> {
        let expected = known.settings().overrides(&scope);
        self.backups
            .propose_expecting(MetadataCommand::Configure(Configure { scope, expected, overrides }))
            .await
    }
}
