//! A few topics that an operator deletes, creates again and restores from each other, while other
//! clients write, erase and read. One family is never tiered; the other's tier goes on and off.
//!
//! A command whose outcome is unknown may take effect at any later time. So its name is given up,
//! and a new one takes its place: the operator always knows which life a name has.
//!
//! - here: the operator's commands; `restore`: its restores; `records`: the other clients.

mod records;
mod restore;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use quipu_client::{AdminError, Client, GroupOffset, NewTopic};
use tokio::time::timeout;

use self::restore::Pending;
use super::restores::{Begun, Restores};
use super::store::{BackedUp, back_up, tier_on};
use super::{now_ms, owned, while_working};
use crate::checkers::lives_keep_their_records::{self, Life, Source};
use crate::checkers::restores_are_one_step;
use crate::history::FaultResult;
use crate::nemesis::FaultCounts;
use crate::violation::Violation;
use crate::workload::Worker;

/// The names that are in use or free at a time.
const NAMES: usize = 3;
const PARTITIONS: u32 = 2;
/// Both have offset 1 in partition 0 of a new topic, and the second is set back before a repeat.
const STEADY_GROUP: &str = "steady";
const REWOUND_GROUP: &str = "rewound";
/// A repeat that takes longer, as behind another restore, is not judged.
const REPEAT_WITHIN: Duration = Duration::from_secs(8);

pub struct Family {
    restores: Rc<Restores>,
    pause_ms: u64,
    observed: RefCell<lives_keep_their_records::Observed>,
    steps: RefCell<restores_are_one_step::Observed>,
    /// By life.
    details: RefCell<BTreeMap<usize, Details>>,
    /// Each has an open life, or certainly no topic, or the pending restore.
    names: RefCell<Vec<String>>,
    name_count: Cell<u32>,
    /// The ids of all topics that the family is known to have had.
    topic_ids: RefCell<BTreeSet<String>>,
    pending: RefCell<Option<Pending>>,
}

/// What the operator knows of a life, and the checkers don't need.
#[derive(Debug, Clone, Default)]
struct Details {
    restore: Option<Begun>,
    /// When the steady group's commit was acknowledged.
    committed_ms: Option<u64>,
    /// Moments that have it, whatever the clocks say.
    backups: Vec<BackedUp>,
    /// Whether all replicas have been read after the faults.
    is_read: bool,
}

impl Family {
    pub(super) fn new(restores: Rc<Restores>, may_be_tiered: bool, pause_ms: u64) -> Self {
        let observed = lives_keep_their_records::Observed { may_be_tiered, ..Default::default() };
        let family = Self {
            restores,
            pause_ms,
            observed: RefCell::new(observed),
            steps: RefCell::default(),
            details: RefCell::default(),
            names: RefCell::default(),
            name_count: Cell::default(),
            topic_ids: RefCell::default(),
            pending: RefCell::default(),
        };
        family.names.replace((0..NAMES).map(|_| family.new_name()).collect());
        family
    }

    /// Of its topics' names.
    pub(super) fn prefix(&self) -> &'static str {
        if self.may_be_tiered() { "cold" } else { "plain" }
    }

    /// All its clients are one task, and so have one clock.
    pub(super) async fn run(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = worker.client().await else { return };
        while worker.is_working() && !self.restores.store.is_on() {
            worker.pause(200).await;
        }
        futures::join!(
            self.operate(&client, worker.incarnation(1)),
            self.write(&client, worker.incarnation(2)),
            self.erase_often(&client, worker.incarnation(3)),
            while_working(&worker, self.read_often(&client, worker.incarnation(4))),
        );
    }

    /// Deletes the topics that may have lost tiered records, so that the backup can be whole again.
    pub async fn delete_damaged(&self, client: &Client) -> anyhow::Result<()> {
        if !self.may_be_tiered() || !self.restores.store.plan.loses_objects() {
            return Ok(());
        }
        for number in 0..self.name_count.get() {
            let name = format!("{}-{number}", self.prefix());
            self.close(&name);
            match client.admin().delete_topic(&name).await {
                Ok(()) | Err(AdminError::UnknownTopic { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    pub(super) fn check(&self, faults: &mut FaultCounts) -> Vec<Violation> {
        let (observed, steps) = (self.observed.borrow(), self.steps.borrow());
        let depths = (0..observed.lives.len()).map(|life| observed.lineage(life, 0).count());
        let restored = |depth_min| depths.clone().filter(|it| *it > depth_min).count() as u64;
        faults.count("lives of topics", restored(0));
        faults.count("lives restored", restored(1));
        faults.count("lives restored from restored ones", restored(2));
        faults.count("restores repeated", steps.repeats.len() as u64);
        let mut violations = lives_keep_their_records::check(&observed);
        violations.extend(restores_are_one_step::check(&steps));
        violations
    }

    /// Gives one random command. If that is a restore, it stays pending.
    pub async fn command(&self, client: &Client, worker: &mut Worker) {
        let name = self.names.borrow()[worker.rng.usize(..NAMES)].clone();
        let done = match (self.open_life(&name), worker.rng.u8(..6)) {
            (None, 0..=4) if self.begin_restore(client, &name, worker).await => return,
            (None, _) => self.create(client, &name, worker).await,
            (Some(life), 0 | 1) if self.details.borrow()[&life].restore.is_some() => {
                let ended = timeout(REPEAT_WITHIN, self.repeat(client, life, worker)).await;
                format!("restore repeated: {ended:?}")
            }
            (Some(_), 0..=3) => self.delete(client, &name).await,
            (Some(_), 4) if self.may_be_tiered() => Self::set_tier(client, &name, worker).await,
            (Some(_), _) => self.back_up(client).await,
        };
        note(worker, format!("{name} {done}"));
    }

    async fn operate(&self, client: &Client, mut worker: Worker) {
        while worker.is_working() {
            self.command(client, &mut worker).await;
            while worker.is_working() && self.drive(client).await.is_err() {
                worker.pause(200).await;
            }
            while_working(&worker.clone(), worker.pause(self.pause_ms)).await;
        }
    }

    /// Also gives the groups their offsets. Like the other commands, returns a line for the
    /// history.
    async fn create(&self, client: &Client, name: &str, worker: &mut Worker) -> String {
        let mut topic = NewTopic::new(name, PARTITIONS);
        topic.configs.extend([owned(("checkpoint.bytes", "1024"))]);
        if self.may_be_tiered() && worker.rng.u8(..4) > 0 {
            topic.configs.extend(tier_on(&mut worker.rng));
        }
        let life = match client.admin().create_topic(topic).await {
            Ok(topic) => self.open(name, None, topic.topic_id),
            Err(error) => {
                self.give_up(name);
                return format!("not created: {error}");
            }
        };
        let offsets = vec![GroupOffset::new(name, 0, 1)];
        if self.append(client, life, 0, worker).await
            && client.groups().commit(REWOUND_GROUP, offsets.clone()).await.is_ok()
            && client.groups().commit(STEADY_GROUP, offsets).await.is_ok()
        {
            self.details.borrow_mut().entry(life).or_default().committed_ms = Some(now_ms());
        }
        format!("created, as life {life}")
    }

    async fn delete(&self, client: &Client, name: &str) -> String {
        self.close(name);
        let deleted = self.restores.delete(client, name).await;
        if deleted.is_err() {
            self.give_up(name);
        }
        format!("deleted: {deleted:?}")
    }

    async fn set_tier(client: &Client, name: &str, worker: &mut Worker) -> String {
        let off = vec![owned(("remote.storage.enable", "false"))];
        let configs = if worker.rng.bool() { off } else { tier_on(&mut worker.rng).into() };
        let altered = client.admin().alter_topic(name, configs.clone()).await;
        format!("set to {configs:?}: {:?}", altered.map(drop))
    }

    async fn back_up(&self, client: &Client) -> String {
        let backed_up = back_up(client).await;
        for life in self.open_lives() {
            self.details.borrow_mut().entry(life).or_default().backups.extend(&backed_up);
        }
        format!("backed up: {:?}", backed_up.ok())
    }

    fn open(&self, name: &str, source: Option<Source>, topic_id: String) -> usize {
        let lives = &mut self.observed.borrow_mut().lives;
        self.topic_ids.borrow_mut().insert(topic_id);
        self.details.borrow_mut().insert(lives.len(), Details::default());
        lives.push(Life { name: name.to_owned(), source, since_ms: now_ms(), until_ms: None });
        lives.len() - 1
    }

    fn close(&self, name: &str) {
        if let Some(life) = self.open_life(name) {
            self.observed.borrow_mut().lives[life].until_ms = Some(now_ms());
        }
    }

    fn give_up(&self, name: &str) {
        for slot in self.names.borrow_mut().iter_mut().filter(|it| *it == name) {
            *slot = self.new_name();
        }
    }

    fn new_name(&self) -> String {
        format!("{}-{}", self.prefix(), self.name_count.replace(self.name_count.get() + 1))
    }

    fn open_lives(&self) -> Vec<usize> {
        let lives = &self.observed.borrow().lives;
        (0..lives.len()).filter(|life| lives[*life].until_ms.is_none()).collect()
    }

    fn open_life(&self, name: &str) -> Option<usize> {
        self.open_lives().into_iter().find(|life| self.name_of(*life) == name)
    }

    fn name_of(&self, life: usize) -> String {
        self.observed.borrow().lives[life].name.clone()
    }

    fn describe(&self, life: usize) -> String {
        self.observed.borrow().describe(life)
    }

    fn may_be_tiered(&self) -> bool {
        self.observed.borrow().may_be_tiered
    }
}

/// Writes a command into the history, for whoever reads a failed run.
fn note(worker: &Worker, what: String) {
    worker.recorder.fault("topic", FaultResult::Installed, what);
}
