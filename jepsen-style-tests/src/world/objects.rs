//! The simulated object stores: they delay, fail, go down, lose answers, and complete uploads after
//! their failure was reported. On command they also lose or damage objects, or are unmounted.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use node_objects::{ObjectStore, PutMode, StoreError, StoreResult};
use parking_lot::Mutex;

thread_local! {
    /// By URL. A thread has only one world.
    static STORES: RefCell<BTreeMap<String, SimulatedStore>> = RefCell::default();
}

/// Clones are the same store. Without a seed it answers at once.
#[derive(Clone, Default)]
pub struct SimulatedStore(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// What requests reach.
    volume: Volume,
    /// The store's own volume, while an empty one has its place.
    unmounted: Option<Volume>,
    is_unreachable: bool,
    rng: Option<fastrand::Rng>,
    /// The requests of a hundred that have a fault.
    fault_percent: u8,
    down_until: Duration,
    counts: BTreeMap<&'static str, u64>,
}

#[derive(Default)]
struct Volume {
    objects: BTreeMap<String, Bytes>,
    /// Uploads, by the time at which they complete.
    late: Vec<(Duration, String, Bytes, PutMode)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Served,
    Refused,
    AnswerLost,
    /// An upload completes after this time; another request is refused.
    Late(Duration),
}

impl SimulatedStore {
    /// Every URL has a store, which is empty at first.
    pub fn at(url: &str) -> Self {
        let url = url.trim_end_matches('/').to_owned();
        STORES.with_borrow_mut(|stores| stores.entry(url).or_default().clone())
    }

    /// Sets the share of requests that have a fault from now on.
    pub fn set_faults(&self, seed: u64, fault_percent: u8) {
        let state = &mut *self.0.lock();
        (state.rng, state.fault_percent) = (Some(fastrand::Rng::with_seed(seed)), fault_percent);
    }

    /// The objects of this instant, in a store without delays and faults.
    #[must_use]
    pub fn frozen(&self) -> Self {
        let volume = Volume { objects: self.0.lock().volume.objects.clone(), late: Vec::new() };
        Self(Arc::new(Mutex::new(State { volume, ..State::default() })))
    }

    /// An unreachable store refuses every request.
    pub fn set_reachable(&self, is_reachable: bool) {
        self.0.lock().is_unreachable = !is_reachable;
    }

    /// Puts an empty volume in the place of its own, as a share's mount point is.
    pub fn unmount(&self) {
        let state = &mut *self.0.lock();
        state.unmounted = Some(std::mem::take(&mut state.volume));
        state.count("stores unmounted", 1);
    }

    /// Returns the number of objects that are lost with the empty volume; `None` if it was mounted.
    pub fn mount(&self) -> Option<usize> {
        let state = &mut *self.0.lock();
        let own = state.unmounted.take()?;
        let lost = std::mem::replace(&mut state.volume, own).objects.len();
        state.count("objects written to a mount point", lost as u64);
        Some(lost)
    }

    /// Of all objects, ascending.
    pub fn names(&self) -> Vec<String> {
        self.0.lock().volume.objects.keys().cloned().collect()
    }

    pub fn lose(&self, name: &str) {
        let state = &mut *self.0.lock();
        state.volume.objects.remove(name);
        state.count("objects lost", 1);
    }

    /// Flips a bit of an object, or cuts it short.
    pub fn damage(&self, name: &str, rng: &mut fastrand::Rng) {
        let state = &mut *self.0.lock();
        let Some(data) = state.volume.objects.get_mut(name).filter(|it| !it.is_empty()) else {
            return;
        };
        let (mut bytes, position) = (data.to_vec(), rng.usize(..data.len()));
        match rng.bool() {
            true => bytes[position] ^= 1 << rng.u8(..8),
            false => bytes.truncate(position),
        }
        *data = bytes.into();
        state.count("objects damaged", 1);
    }

    /// What has happened in each store, by the names of a report.
    pub fn counts() -> Vec<(&'static str, u64)> {
        STORES.with_borrow(|all| all.values().flat_map(|it| it.0.lock().counts.clone()).collect())
    }

    async fn request<T>(
        &self,
        serve: impl FnOnce(&mut State, Fate) -> StoreResult<T>,
    ) -> StoreResult<T> {
        let (fate, [there, back]) = self.0.lock().draw();
        pause(there).await;
        let result = {
            let state = &mut *self.0.lock();
            state.volume.complete_late_uploads();
            serve(state, fate)
        };
        pause(back).await;
        if fate == Fate::Served { result } else { Err(StoreError::Failed("simulated".to_owned())) }
    }
}

impl State {
    /// The fate of a request, and the delays before and after it takes effect.
    fn draw(&mut self) -> (Fate, [Duration; 2]) {
        let Some(rng) = &mut self.rng else { return (Fate::Served, [Duration::ZERO; 2]) };
        let mut delays = [(); 2].map(|()| Duration::from_millis(rng.u64(1..15)));
        let long = Duration::from_millis(rng.u64(200..3_000));
        let (fate, name) = match (rng.u8(..100) < self.fault_percent).then(|| rng.u8(..21)) {
            _ if self.is_unreachable || now() < self.down_until => {
                (Fate::Refused, "requests to a store that is down")
            }
            None => (Fate::Served, "requests to the store"),
            Some(0) => {
                self.down_until = now() + long;
                (Fate::Refused, "outages of the store")
            }
            Some(1..=5) => (Fate::Refused, "requests that the store refused"),
            Some(6..=10) => (Fate::AnswerLost, "answers of the store lost"),
            Some(11..=16) => (Fate::Late(long), "requests to the store that ended late"),
            Some(_) => {
                delays[usize::from(rng.bool())] = long;
                (Fate::Served, "slow requests to the store")
            }
        };
        self.count(name, 1);
        (fate, delays)
    }

    fn count(&mut self, name: &'static str, times: u64) {
        *self.counts.entry(name).or_default() += times;
    }
}

impl Volume {
    fn put(&mut self, name: String, data: Bytes, mode: PutMode) -> StoreResult<()> {
        if mode == PutMode::Create && self.objects.contains_key(&name) {
            return Err(StoreError::Exists(name));
        }
        self.objects.insert(name, data);
        Ok(())
    }

    fn complete_late_uploads(&mut self) {
        for (_, name, data, mode) in Vec::from_iter(self.late.extract_if(.., |it| it.0 <= now())) {
            drop(self.put(name, data, mode));
        }
    }
}

impl ObjectStore for SimulatedStore {
    fn put(&self, name: &str, parts: Vec<Bytes>, mode: PutMode) -> BoxFuture<'_, StoreResult<()>> {
        let (name, data) = (name.to_owned(), Bytes::from(parts.concat()));
        Box::pin(self.request(move |state, fate| match fate {
            Fate::Served | Fate::AnswerLost => state.volume.put(name, data, mode),
            Fate::Refused => Ok(()),
            Fate::Late(by) => {
                state.volume.late.push((now() + by, name, data, mode));
                Ok(())
            }
        }))
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> BoxFuture<'_, StoreResult<Bytes>> {
        let name = name.to_owned();
        Box::pin(self.request(move |state, _| {
            let data = state.volume.objects.get(&name).ok_or(StoreError::NotFound(name))?;
            let at = |position| usize::try_from(position).unwrap_or(usize::MAX).min(data.len());
            Ok(range.map_or(data.clone(), |range| data.slice(at(range.start)..at(range.end))))
        }))
    }

    fn list(&self, folder: &str) -> BoxStream<'static, StoreResult<String>> {
        let (store, prefix) = (self.clone(), format!("{folder}/"));
        let below = move |state: &mut State, _| {
            Ok(Vec::from_iter(
                state.volume.objects.keys().rev().filter(|it| it.starts_with(&prefix)).cloned(),
            ))
        };
        let names = async move {
            match store.request(below).await {
                Ok(names) => stream::iter(Vec::from_iter(names.into_iter().map(Ok))),
                Err(error) => stream::iter(vec![Err(error)]),
            }
        };
        names.flatten_stream().boxed()
    }

    fn folders(&self) -> BoxFuture<'_, StoreResult<Vec<String>>> {
        Box::pin(self.request(|state, _| {
            let folders = state
                .volume
                .objects
                .keys()
                .filter_map(|name| Some(name.split_once('/')?.0.to_owned()));
            let mut folders = Vec::from_iter(folders);
            folders.dedup();
            Ok(folders)
        }))
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, StoreResult<()>> {
        Box::pin(self.request(move |state, fate| {
            for name in names.iter().filter(|_| matches!(fate, Fate::Served | Fate::AnswerLost)) {
                let deleted =
                    state.volume.objects.remove(name).is_some() && name.contains("/segments/");
                state.count("remote segments deleted", u64::from(deleted));
            }
            Ok(())
        }))
    }
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

async fn pause(duration: Duration) {
    if !duration.is_zero() {
        tokio::time::sleep(duration).await;
    }
}
