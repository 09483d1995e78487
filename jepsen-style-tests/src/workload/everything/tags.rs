//! The clients of the topic with `tags=indexed`: writers that race on a few tags, a reader, and an
//! operator of its own.
//!
//! Each record has its key as a tag, so the model takes the erasure of that tag for one of the key.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt as _;
use quipu_client::{
    AppendError, AppendOptions, Decider, RepositoryError, TagCondition, TagItem, TagOptions,
    TagQuery,
};
use tokio::time::timeout;

use super::read::{ANSWERS_WITHIN, History};
use super::steps::{restore, trim};
use super::write::{Draft, outcome_of};
use super::{KEYS, NAMES, Session, TAGGED};
use crate::model::{
    Condition, Conflict, Feature, Item, Outcome, Query, Read, Selector, Span, Token,
};

/// The tags besides those of keys. They are few, so that writers meet.
const TAGS: [&str; 4] = ["a", "b", "c", "d"];
/// Of a query with a small limit, which would otherwise take most of a run's time.
const PAGES_MAX: usize = 8;

impl Session {
    pub(super) async fn operate_tagged(mut self) {
        use Feature as F;
        loop {
            self.settle(TAGGED).await;
            self.worker.pause(3_000).await;
            // A fetch tells the model where appends of unknown outcome are, BEFORE they are gone.
            drop(timeout(ANSWERS_WITHIN, self.fork().ask(F::Fetch, (TAGGED, 0))).await);
            let steps = [F::Erasure, F::Erasure, F::Trim, F::Recreation, F::Restore];
            let step = steps.get(self.worker.rng.usize(..steps.len() + 2));
            match step.filter(|it| self.shared.plan.has(**it)) {
                Some(F::Erasure) => self.erase(TAGGED).boxed_local().await,
                Some(F::Trim) => trim(&mut self, TAGGED).boxed_local().await,
                Some(F::Recreation) => self.replace(TAGGED, None).boxed_local().await,
                Some(_) => restore(&mut self, TAGGED).boxed_local().await,
                None => self.alter_any(TAGGED).boxed_local().await,
            }
            drop(timeout(ANSWERS_WITHIN, self.ask_tagged().boxed_local()).await);
        }
    }

    pub(super) async fn race_often(mut self, name: &'static str) {
        let (decider, mut producer) = (self.client.decider(NAMES[TAGGED]), None);
        loop {
            self.worker.pause(200).await;
            let writer = match self.worker.rng.u8(..16) {
                0 => Feature::KafkaTransaction,
                1 => Feature::Atomic,
                2 => Feature::KafkaProduce,
                3 | 4 => Feature::Append,
                5..=7 => {
                    self.decide(&decider).boxed_local().await;
                    continue;
                }
                _ => {
                    drop(self.read_and_append().boxed_local().await);
                    continue;
                }
            };
            self.write(name, TAGGED, writer, &mut producer).boxed_local().await;
        }
    }

    pub(super) async fn query_often(mut self) {
        loop {
            self.worker.pause(250).await;
            let (query, mut options) = (self.draw_query(), self.draw_options());
            options.before_offset = self.one_in(4).then(|| self.draw_offset());
            options.wait = Duration::from_millis(if self.one_in(4) { 100 } else { 0 });
            drop(timeout(ANSWERS_WITHIN, self.query(&query, options, PAGES_MAX)).await);
        }
    }

    /// Asks for all records by fetch, and for those of each tag from the index.
    pub(super) async fn ask_tagged(&mut self) -> anyhow::Result<()> {
        self.fork().ask(Feature::Fetch, (TAGGED, 0)).await?;
        let items = TAGS.map(|tag| Item { tags: [tag.to_owned()].into(), ..Item::default() });
        let options = TagOptions { node: self.draw_node((TAGGED, 0)), ..TagOptions::default() };
        self.query(&Query(items.into()), options, usize::MAX).await.map(drop)
    }

    /// Appends on the condition of a query. Any page gives one, whether or not more would follow.
    async fn read_and_append(&mut self) -> anyhow::Result<()> {
        let (query, options) = (self.draw_query(), self.draw_options());
        let pages_max = if options.backward { 1 } else { PAGES_MAX };
        let (mut condition, token) = self.query(&query, options, pages_max).await?;
        if self.one_in(4) {
            condition.token = None;
        }
        let identity = if self.one_in(2) { None } else { self.client.new_producer().await.ok() };
        let draft = self.draw(TAGGED, Feature::Append).await;
        let token = condition.token.as_ref().map(|_| token);
        let index = self.note_condition(&draft, &query, condition.from_offset, token);
        let (client, shared) = (self.client.clone(), self.shared.clone());
        let records = Vec::from_iter(draft.numbers.clone().map(|it| shared.encode_natively(it)));
        let options =
            AppendOptions { compression: draft.native_codec(), identity, ..Default::default() };
        let send = async || {
            let (records, options) = (records.clone(), options.clone());
            let appended = client.append_if(NAMES[TAGGED], records, &condition, options).await;
            let error = appended.as_ref().err().filter(|it| it.is_tag_conflict());
            let conflict = error.map(|it| Conflict { at: shared.tick(), offset: offset_in(it) });
            shared.model.borrow_mut().conditions[index].conflict = conflict;
            appended
        };
        let appended = send().await;
        self.end(&draft, outcome_of(&appended));
        self.place(draft.numbers.clone(), appended?.base_offset);
        if identity.is_some() && self.resends(&draft).await {
            send().await?;
        }
        Ok(())
    }

    /// Each call of the command has a new record, which must follow the last event that it saw.
    async fn decide(&mut self, decider: &Decider) {
        let (query, mut last) = (self.draw_query(), None);
        let command = |seen: &History| {
            let draft = self.draw_one(TAGGED);
            let from_offset = seen.0.last().map_or(0, |(_, offset)| offset + 1);
            self.note_condition(&draft, &query, from_offset, None);
            let record = self.shared.encode_natively(draft.numbers.start);
            if let Some(earlier) = last.replace(draft) {
                self.end(&earlier, Outcome::Refused);
            }
            Ok(vec![record])
        };
        let done = decider.execute(&to_native(&query), &History::default(), command).await;
        let Some(draft) = last else { return };
        match done {
            Ok(offset) => {
                self.end(&draft, Outcome::Acknowledged);
                self.place(draft.numbers, offset);
            }
            Err(RepositoryError::Append(error)) => self.end(&draft, outcome_of::<()>(&Err(error))),
            Err(_) => self.end(&draft, Outcome::Refused),
        }
    }

    /// Notes each page as a read. Returns the condition that nothing has come after them.
    async fn query(
        &self,
        query: &Query,
        mut options: TagOptions,
        pages_max: usize,
    ) -> anyhow::Result<(TagCondition, Token)> {
        let mut condition = TagCondition { query: to_native(query), ..TagCondition::default() };
        let (is_speculative, mut token) = (options.speculative, None);
        let mut page_count = 0;
        loop {
            let read = self.begin_read(Feature::TagQuery, (TAGGED, 0));
            let page = self.client.query_tags(NAMES[TAGGED], &condition.query, options.clone());
            let mut page = page.boxed_local().await?;
            let span = Span { ended: self.shared.tick(), ..read.span };
            if (1..page.records.len()).contains(&(options.limit as usize)) {
                self.shared.report("page-over-limit", format!("{options:?} gives {page:?}"));
            }
            let reaches_end = options.before_offset.is_none() && (options.backward || !page.more);
            let start =
                if options.backward && page.more { page.start_offset } else { options.from_offset };
            if options.backward {
                page.records.reverse();
                options.before_offset = Some(page.start_offset);
            } else {
                options.from_offset = page.next_offset;
            }
            self.end_read(Read {
                selector: Selector::Tags(query.clone()),
                is_linearizable: !is_speculative,
                covered: start..page.next_offset,
                is_complete: reaches_end && !is_speculative,
                log_start: Some(page.log_start_offset),
                records: self.identify_all(page.records),
                ..read
            });
            condition.from_offset = condition.from_offset.max(page.next_offset);
            options.token = Some(condition.token.get_or_insert(page.token).clone());
            let token = *token.get_or_insert(Token { span, is_speculative });
            page_count += 1;
            if !page.more || page_count == pages_max {
                return Ok((condition, token));
            }
        }
    }

    /// Returns its index in the model.
    fn note_condition(
        &self,
        draft: &Draft,
        query: &Query,
        from_offset: u64,
        token: Option<Token>,
    ) -> usize {
        let (append, query) = (draft.append, query.clone());
        let conditions = &mut self.shared.model.borrow_mut().conditions;
        conditions.push(Condition { append, query, from_offset, token, conflict: None });
        conditions.len() - 1
    }

    /// Now and then an item has only types, or the query has no item.
    fn draw_query(&mut self) -> Query {
        let item_count = if self.one_in(20) { 0 } else { self.worker.rng.u8(1..=3) };
        let rng = &mut self.worker.rng;
        let items = (0..item_count).map(|_| {
            let tag_count = [0, 1, 1, 1, 2, 2, 2, 3][rng.usize(..8)];
            let tags = (0..tag_count).map(|_| match TAGS.get(rng.usize(..=TAGS.len())) {
                Some(tag) => (*tag).to_owned(),
                None => tag_of(rng.u32(..KEYS)),
            });
            let tags = tags.collect();
            Item { tags, kinds: (0..rng.u8(..3)).map(|_| rng.u8(..3)).collect() }
        });
        Query(items.collect())
    }

    fn draw_options(&mut self) -> TagOptions {
        let limit = if self.one_in(4) { 0 } else { self.worker.rng.u32(1..=6) };
        TagOptions {
            from_offset: if self.one_in(4) { 0 } else { self.draw_offset() },
            backward: self.one_in(2),
            limit,
            node: self.draw_node((TAGGED, 0)),
            speculative: self.one_in(3),
            ..TagOptions::default()
        }
    }

    /// An offset near the end. It may be out of range after a trim, or in a new life.
    fn draw_offset(&mut self) -> u64 {
        let model = self.shared.model.borrow();
        let mut newest = model.records.iter().rev().filter(|it| it.topic == TAGGED);
        let end = newest.find_map(|it| it.offset).map_or(0, |it| it + 1);
        end.saturating_sub(self.worker.rng.u64(..30))
    }
}

pub(super) fn draw_tags(key: u32, rng: &mut fastrand::Rng) -> BTreeSet<String> {
    let tags = TAGS.into_iter().filter(|_| rng.u8(..5) < 2).map(str::to_owned);
    tags.chain([tag_of(key)]).collect()
}

pub(super) fn tag_of(key: u32) -> String {
    format!("key:{key}")
}

fn to_native(query: &Query) -> TagQuery {
    let items = query.0.iter().map(|Item { kinds, tags }| TagItem {
        types: kinds.iter().map(|kind| format!("t{kind}")).collect(),
        tags: tags.iter().cloned().collect(),
    });
    TagQuery { items: items.collect() }
}

/// The offset of the event that a conflict blames. Only its message has it.
fn offset_in(conflict: &AppendError) -> Option<u64> {
    let message = conflict.to_string();
    message.split_once("the event at offset ")?.1.split_once(' ')?.0.parse().ok()
}
