//! Verifies a backup without its cluster: all kept manifests, or what one restore needs. It says
//! which objects are lost, and which moments that costs.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use node_core::ids::ClusterId;
use node_objects::StoreError;
use quipu_proto::peer::v1::gap::Kind;
use quipu_proto::peer::v1::{Chain, Gap, Manifest, RestorePlan, Suspect};
use quipu_proto::v1::{BackupGap, RestoreOptions, RestoreRequest};

use crate::check::{Checker, Faults};
use crate::plan::{needs, newest_ms};
use crate::round::{LOSSES, covers, gap, note_broken, open_gaps, public_gaps};
use crate::{
    Backup, BackupError, BackupResult, Moment, Newest, REQUESTS_AT_ONCE, extend, group_in,
    through_ms,
};

/// The objects that the refusal of a restore names.
const FAULTS_NAMED_MAX: usize = 10;

#[derive(Debug, Default)]
pub struct Verified {
    pub since_ms: u64,
    pub through_ms: u64,
    pub topics: usize,
    /// The size of all chains and segments.
    pub bytes: u64,
    /// Empty if the backup is whole.
    pub faults: BTreeSet<String>,
    /// All gaps, including those that no fault has caused.
    pub gaps: Vec<BackupGap>,
    /// The topics that have moments beyond `through_ms`, each with its newest.
    pub newer: BTreeMap<String, u64>,
    /// The segments that the newest moment lacks.
    pub suspects: Vec<Suspect>,
    is_quick: bool,
    losses: Vec<Gap>,
    /// The groups whose newest chain has lost a part, each with that chain's number.
    damaged: BTreeMap<u32, u64>,
}

/// One verification. It goes from the oldest manifest to the newest.
struct Walk<'a> {
    checker: Checker<'a>,
    /// The last manifest that could be read.
    previous: Manifest,
    /// Why a manifest after `previous` could not be read.
    skipped: Option<BackupError>,
    gaps: Vec<Gap>,
    /// Each fault's message, with the sequence of the newest manifest that has the fault.
    faults: BTreeMap<String, u64>,
    last: BTreeMap<u32, Faults>,
}

impl Backup {
    /// With `is_quick`, objects with records are only looked for. `progress` gets the bytes so far.
    pub async fn verify(
        &self,
        is_quick: bool,
        progress: impl Fn(u64) + Send + Sync,
    ) -> BackupResult<Verified> {
        self.walk(is_quick, BTreeMap::new(), progress).await
    }

    /// Plans a restore, and checks all objects that it needs. An error names those that are lost,
    /// and what can be restored instead.
    pub async fn checked_plan(
        &self,
        request: &RestoreRequest,
        options: &RestoreOptions,
    ) -> BackupResult<(RestorePlan, BTreeSet<ClusterId>)> {
        match self.plan(request, options).await {
            Ok(plan) => self.check_plan(&plan).await.map(|folders| (plan, folders)),
            Err(error) if error.is_loss() => {
                Err(self.refusal(request, options, vec![(String::new(), error)]).await?)
            }
            Err(error) => Err(error),
        }
    }

    /// Checks all objects of a plan's partitions. Returns the folders that have their segments.
    pub async fn check_plan(&self, plan: &RestorePlan) -> BackupResult<BTreeSet<ClusterId>> {
        let request = plan.request.clone().unwrap_or_default();
        let options = plan.options.clone().unwrap_or_default();
        let partitions = plan.topics.iter().flat_map(|topic| &topic.partitions);
        let chains: Vec<_> = partitions
            .filter_map(|partition| Some((partition.group, partition.chain.as_ref()?)))
            .collect();
        let mut checker = Checker::of_chains(self, options.quick, &chains).await?;
        let mut found = checker.check(chains).await?;
        let mut faults = Vec::new();
        for topic in &plan.topics {
            for own in
                topic.partitions.iter().filter_map(|partition| found.remove(&partition.group))
            {
                faults.extend(own.errors().map(|error| (topic.topic.clone(), error.clone())));
            }
        }
        if faults.is_empty() {
            Ok(checker.folders())
        } else {
            Err(self.refusal(&request, &options, faults).await?)
        }
    }

    /// The error that refuses a restore. Each of `faults` has its topic, empty for the tables.
    async fn refusal(
        &self,
        request: &RestoreRequest,
        options: &RestoreOptions,
        faults: Vec<(String, BackupError)>,
    ) -> BackupResult<BackupError> {
        let texts = BTreeSet::from_iter(faults.iter().map(|(_, error)| error.to_string()));
        let more = texts.len().saturating_sub(FAULTS_NAMED_MAX);
        let mut text = Vec::from_iter(texts.into_iter().take(FAULTS_NAMED_MAX));
        text.extend((more > 0).then(|| format!("{more} more objects are missing or damaged")));
        let known = faults
            .iter()
            .filter_map(|(_, error)| Some((error.object()?.to_owned(), error.clone())));
        let verified = match self.walk(true, known.collect(), |_| {}).await {
            Err(error) if error.is_loss() => Verified::default(),
            verified => verified?,
        };
        let latest = self.latest().await.ok().flatten().unwrap_or_default();
        let mut ms = request.at_ms.or(newest_ms(&latest, request, options).ok()).unwrap_or(0);
        let gaps = verified.gaps.iter().filter(|gap| needs(request, options, &gap.topic));
        let topics =
            faults.iter().map(|(topic, _)| topic.as_str()).filter(|topic| !topic.is_empty());
        let mut topics = BTreeSet::from_iter(topics);
        let losses = public_gaps(&verified.losses);
        let lost =
            losses.iter().filter(|gap| needs(request, options, &gap.topic) && covers(gap, ms));
        topics.extend(lost.map(|gap| gap.topic.as_str()));
        // The latest gap comes first, so each earlier one is met after it.
        gaps.rev().for_each(|gap| ms = if covers(gap, ms) { gap.after_ms } else { ms });
        text.push(match ms >= verified.since_ms.max(1) && Some(ms) != request.at_ms {
            true => format!("the newest moment that needs none of them is --at {}", Moment(ms)),
            false => "no earlier moment is whole".to_owned(),
        });
        if request.topic.is_empty() && !topics.is_empty() && !topics.contains("") {
            let flags = Vec::from_iter(topics.iter().map(|topic| format!("--without {topic}")));
            text.push(format!("{} restores all other topics", flags.join(" ")));
        }
        Ok(BackupError::Missing(format!("nothing is restored: {}", text.join("; "))))
    }

    async fn walk(
        &self,
        is_quick: bool,
        known: BTreeMap<String, BackupError>,
        progress: impl Fn(u64) + Send + Sync,
    ) -> BackupResult<Verified> {
        let incomplete = || BackupError::Missing("its first backup is not complete".to_owned());
        let Newest { manifest, faults, .. } = self.newest().await?;
        let latest = manifest.filter(|latest| latest.since_ms > 0).ok_or_else(incomplete)?;
        let through_ms = through_ms(&latest).ok_or_else(incomplete)?;
        let mut walk = Walk {
            checker: Checker::new(self, is_quick).await?,
            previous: Manifest::default(),
            skipped: None,
            gaps: latest.gaps.iter().filter(|gap| gap.kind() == Kind::Deleted).cloned().collect(),
            faults: faults.iter().map(|fault| (fault.to_string(), u64::MAX)).collect(),
            last: BTreeMap::new(),
        };
        walk.checker.known = known;
        for first in (latest.oldest..=latest.sequence).step_by(REQUESTS_AT_ONCE) {
            // No read is left unpolled during `take`, where its deadline would pass.
            let sequences = (first..=latest.sequence).take(REQUESTS_AT_ONCE);
            let manifests = join_all(sequences.map(|sequence| self.manifest(sequence))).await;
            for (sequence, manifest) in (first..).zip(manifests) {
                match manifest {
                    Ok(manifest) => walk.take(manifest).await?,
                    Err(error) if error.is_loss() => {
                        walk.faults.insert(error.to_string(), sequence);
                        walk.skipped = Some(error);
                    }
                    Err(error) => return Err(error),
                }
                progress(walk.checker.bytes);
            }
        }
        // A running cluster deletes what leaves its window meanwhile.
        let Manifest { oldest, since_ms, .. } = self.latest().await?.ok_or_else(incomplete)?;
        walk.faults.retain(|_, sequence| *sequence >= oldest);
        walk.gaps.retain(|gap| {
            gap.moments.iter().any(|moments| moments.before_ms.is_none_or(|ms| ms > since_ms))
        });
        if oldest > latest.sequence {
            walk.gaps.clear();
            walk.last.clear();
        }
        Ok(Verified { since_ms, through_ms, is_quick, ..walk.finish(&latest) })
    }
}

impl Verified {
    /// The result for a backup that could not be read at all.
    #[must_use]
    pub fn failed(error: &BackupError) -> Self {
        Self { faults: [error.to_string()].into(), ..Self::default() }
    }

    /// Puts what a scrub has found into the next manifest, whose groups then get new bases.
    pub fn note_in(&self, next: &mut Manifest) {
        let kinds = if self.is_quick { &LOSSES[..1] } else { &LOSSES };
        next.gaps.retain(|gap| !kinds.contains(&gap.kind()));
        let is_new = |gap: &&Gap| !next.gaps.contains(gap);
        next.gaps.extend(Vec::from_iter(self.losses.iter().filter(is_new).cloned()));
        for group in &mut next.groups {
            let number = group.chain.as_ref().map(|chain| chain.number);
            if number.is_some() && self.damaged.get(&group.group).copied() == number {
                group.damaged_number = group.damaged_number.max(next.sequence);
            }
        }
    }
}

impl Walk<'_> {
    async fn take(&mut self, manifest: Manifest) -> BackupResult<()> {
        let chains =
            manifest.groups.iter().filter_map(|group| Some((group.group, group.chain.as_ref()?)));
        self.last = self.checker.check(chains.collect()).await?;
        let mut damaged = BTreeMap::new();
        for (group, faults) in &self.last {
            let topic = group_in(&manifest, *group).map_or("", |group| &group.topic);
            for error in faults.errors() {
                self.faults.insert(error.to_string(), manifest.sequence);
                damaged.entry(topic).or_insert(error);
            }
        }
        let previous = &self.previous;
        let skipped = self.skipped.take();
        if let Some(error) = skipped.as_ref().filter(|_| !continues(&manifest, previous)) {
            let mut gap = loss("", previous.through_ms, error);
            gap.moments
                .iter_mut()
                .for_each(|moments| moments.before_ms = Some(manifest.finished_ms));
            self.gaps.push(gap);
        }
        for gap in open_gaps(&mut self.gaps, &LOSSES) {
            gap.before_ms =
                damaged.remove(gap.topic.as_str()).map_or(Some(manifest.finished_ms), |_| None);
        }
        self.gaps
            .extend(damaged.iter().map(|(topic, error)| loss(topic, previous.through_ms, error)));
        match previous.sequence {
            0 => self
                .gaps
                .extend(manifest.gaps.iter().filter(|gap| gap.kind() == Kind::Broken).cloned()),
            _ => note_broken(&mut self.gaps, &manifest, previous),
        }
        self.previous = manifest;
        Ok(())
    }

    fn finish(self, latest: &Manifest) -> Verified {
        let mut newest = BTreeMap::new();
        for group in latest.groups.iter().filter(|group| !group.topic.is_empty()) {
            let ms = newest.entry(group.topic.clone()).or_insert(u64::MAX);
            *ms = group.through_ms.min(*ms);
        }
        let mut verified = Verified {
            topics: newest.len(),
            newer: newest.into_iter().filter(|(_, ms)| *ms > latest.through_ms).collect(),
            bytes: self.checker.bytes,
            faults: self.faults.into_keys().collect(),
            gaps: public_gaps(&self.gaps),
            losses: self.gaps.into_iter().filter(|gap| LOSSES.contains(&gap.kind())).collect(),
            ..Verified::default()
        };
        for (group, Faults { parts, segments }) in self.last {
            let chain = group_in(latest, group).and_then(|group| group.chain.as_ref());
            verified
                .damaged
                .extend(chain.filter(|_| !parts.is_empty()).map(|chain| (group, chain.number)));
            let suspects =
                segments.iter().map(|(segment, _)| Suspect { group, segment: segment.encode() });
            verified.suspects.extend(suspects);
        }
        verified
    }
}

impl Faults {
    fn errors(&self) -> impl Iterator<Item = &BackupError> {
        self.parts.iter().chain(self.segments.iter().map(|(_, error)| error))
    }
}

fn loss(topic: &str, after_ms: u64, error: &BackupError) -> Gap {
    let is_missing =
        matches!(error, BackupError::Store(StoreError::NotFound(_))) || !error.is_loss();
    gap(if is_missing { Kind::Missing } else { Kind::Damaged }, topic, after_ms, error.to_string())
}

/// Whether a restore needs no manifest between these two.
fn continues(later: &Manifest, earlier: &Manifest) -> bool {
    let is_kept = earlier.groups.iter().all(|group| group_in(later, group.group).is_some());
    let is_joined = later.groups.iter().all(|group| {
        let before = group_in(earlier, group.group).and_then(|backup| backup.chain.as_ref());
        let mut chain = Chain { end: before.map_or(0, |chain| chain.end), ..Chain::default() };
        group.chain.iter().all(|after| {
            extend(&mut chain, &after.chunks);
            chain.end >= after.end
        })
    });
    earlier.sequence > 0 && is_kept && is_joined
}
