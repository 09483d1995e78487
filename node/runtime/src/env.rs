//! A node's access to the outside world: sockets, clock, randomness and disk.
//!
//! The replicated parts of a node get these only from here, so a simulation that provides
//! its own [`Env`] controls everything that happens. Monotonic time is `tokio::time`, which
//! a simulation pauses and advances. Tasks are spawned on the current tokio runtime, which
//! in a simulation is the simulated host's. Blocking work runs off the async workers
//! ([`run_in_place`], [`run_blocking`]), but inline in a simulation.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, poll_immediate};
use futures::stream::BoxStream;
use node_objects::{ObjectStore, StoreResult};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::config::Logins;
use crate::limits;
use crate::run_queue::{block_in_place, move_to_runtime};
use node_storage::memory::MemoryEngine;

/// The network, clock and disk of one node, real or simulated.
#[derive(Clone)]
pub struct Env {
    pub network: Arc<dyn Network>,
    pub clock: Arc<dyn Clock>,
    pub disk: Disk,
}

/// The storage that a node runs on.
#[derive(Clone)]
pub enum Disk {
    /// Segments and RocksDB in the data directory, with a writer thread.
    Directory(PathBuf),
    /// A simulated disk that loses un-synced writes when its host crashes. A sync takes `sync`.
    Simulated {
        /// Outlives the simulated host.
        engine: Arc<MemoryEngine>,
        /// Simulated time of one sync.
        sync: Duration,
    },
    /// A store that a simulation has opened.
    SimulatedStore {
        /// Outlives the simulated host.
        engine: Arc<dyn node_storage::Engine>,
        /// Simulated time of the next sync.
        sync: Arc<dyn Fn() -> Duration + Send + Sync>,
    },
    /// An engine that a test provides, with a writer thread.
    Given(Arc<dyn node_storage::Engine>),
}

/// Wall-clock time. May jump; never used to order anything by itself.
pub trait Clock: Send + Sync {
    /// Milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// The processor time that a simulation charges each time a task of a Raft group runs.
    fn simulated_poll(&self) -> Duration {
        Duration::ZERO
    }
}

/// Creates listeners and outgoing connections.
pub trait Network: Send + Sync {
    /// Listens on "host:port".
    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Listener>>;
    /// Connects to "host:port".
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Socket>>;
    /// Opens an object store, which makes its own connections. Blocks on the disk.
    fn object_store(&self, url: &str) -> StoreResult<Arc<dyn ObjectStore>> {
        node_objects::open(url)
    }
}

/// A bound port and the connections that arrive at it.
pub struct Listener {
    /// The bound address, with the actual port if port 0 was requested.
    pub address: String,
    /// Accepted connections.
    pub incoming: BoxStream<'static, io::Result<Socket>>,
}

impl Env {
    /// The real environment: TCP, the system clock and a data directory.
    pub fn real(data_dir: PathBuf) -> Self {
        Self {
            network: Arc::new(Tcp),
            clock: Arc::new(SystemClock),
            disk: Disk::Directory(data_dir),
        }
    }
}

struct SystemClock;

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods, reason = "this is the door that all others go through")]
    fn now_ms(&self) -> u64 {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

struct Tcp;

impl Network for Tcp {
    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Listener>> {
        Box::pin(async move {
            let listener = tokio::net::TcpListener::bind(&address).await?;
            let address = listener.local_addr()?.to_string();
            let incoming = futures::stream::unfold(listener, |listener| async move {
                let accepted = listener.accept().await.and_then(|(stream, peer)| {
                    stream.set_nodelay(true)?;
                    let address = Some(peer.ip().to_canonical());
                    Ok(Socket::new(stream)
                        .with_info(ConnectionInfo { address, ..ConnectionInfo::default() }))
                });
                if accepted.is_err() {
                    // Probably out of file descriptors: an immediate retry would spin.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Some((accepted, listener))
            });
            Ok(Listener { address, incoming: Box::pin(incoming) })
        })
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Socket>> {
        Box::pin(async move {
            let stream = tokio::net::TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            Ok(Socket::new(stream))
        })
    }
}

/// A network that hands out listeners which were bound earlier.
pub struct Prebound {
    network: Arc<dyn Network>,
    listeners: parking_lot::Mutex<Vec<Listener>>,
}

impl Prebound {
    pub fn new(network: Arc<dyn Network>, listeners: Vec<Listener>) -> Self {
        Self { network, listeners: listeners.into() }
    }
}

impl Network for Prebound {
    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Listener>> {
        let bound = self.listeners.lock().extract_if(.., |it| it.address == address).next();
        match bound {
            Some(listener) => Box::pin(async { Ok(listener) }),
            None => self.network.listen(address),
        }
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Socket>> {
        self.network.connect(address)
    }

    fn object_store(&self, url: &str) -> StoreResult<Arc<dyn ObjectStore>> {
        self.network.object_store(url)
    }
}

trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A connection, real or simulated.
pub struct Socket {
    stream: Box<dyn ByteStream>,
    pub info: ConnectionInfo,
    /// Once this resolves, reads return end of file.
    ended: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

/// The peer address and authentication state of an accepted connection.
#[derive(Debug, Clone, Default)]
pub struct ConnectionInfo {
    /// The peer's IP address.
    pub address: Option<IpAddr>,
    pub is_encrypted: bool,
    pub certified: Option<Certified>,
    /// The subject of the peer's trusted certificate, if that does not log in.
    pub unnamed: Option<String>,
    /// What the connection's listener accepts.
    pub logins: Logins,
    /// Cancelled by the first login, which lifts the limits on unauthenticated connections.
    pub logged_in: CancellationToken,
}

/// The identity in a connection's trusted certificate.
#[derive(Debug, Clone)]
pub enum Certified {
    /// A node, with the certificate's subject.
    Node(String),
    User {
        name: String,
        ends_ms: u64,
    },
}

impl ConnectionInfo {
    pub fn is_of_node(&self) -> bool {
        matches!(self.certified, Some(Certified::Node(_)))
    }
}

impl Socket {
    /// Wraps a stream of bytes.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        Self { stream: Box::new(stream), info: ConnectionInfo::default(), ended: None }
    }

    pub fn with_info(self, info: ConnectionInfo) -> Self {
        Self { info, ..self }
    }

    /// Ends the connection when `stop` is cancelled. Otherwise clients could keep a stopped
    /// server's streams open indefinitely.
    pub fn until(self, stop: &CancellationToken) -> Self {
        Self { ended: Some(Box::pin(stop.clone().cancelled_owned())), ..self }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(ended) = &mut self.ended
            && ended.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

thread_local! {
    static SIMULATION_SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Derives all random numbers of this thread from `seed`. A simulation, which runs all its hosts on
/// one thread, calls this; `quipud` never does.
pub fn seed_this_thread(seed: u64) {
    SIMULATION_SEED.set(Some(seed));
}

/// A random number: from the simulation's seed on a simulation's thread, else from the system.
pub fn random_u64() -> u64 {
    let Some(seed) = SIMULATION_SEED.get() else {
        return rand::random();
    };
    // SplitMix64 (Steele, Lea, Flood: Fast splittable pseudorandom number generators, 2014).
    let next = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    SIMULATION_SEED.set(Some(next));
    let mixed = (next ^ (next >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Bytes from [`random_u64`], which outside a simulation are fit for keys and salts.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = std::iter::repeat_with(random_u64).flat_map(u64::to_be_bytes);
    std::array::from_fn(|_| bytes.next().expect("they never end"))
}

/// A random UUID (version 4) from [`random_u64`].
pub fn random_uuid() -> uuid::Uuid {
    let bytes = (u128::from(random_u64()) << 64) | u128::from(random_u64());
    uuid::Builder::from_random_bytes(bytes.to_be_bytes()).into_uuid()
}

/// Spawns a detached task, which must end by itself.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    drop(tokio::spawn(future));
}

/// Like tokio's `timeout_at`, for a future that seldom waits: the timer is made only if it does.
pub async fn lazy_timeout_at<F: Future + Unpin>(
    deadline: Instant,
    mut future: F,
) -> Result<F::Output, Elapsed> {
    if let Some(output) = poll_immediate(&mut future).await {
        return Ok(output);
    }
    Box::pin(timeout_at(deadline, future)).await
}

/// A class of blocking work. Each class has its own concurrency limit, so that, for example, many
/// clients reading old records cannot delay replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkClass {
    /// Raft: entries for followers, opening replicas.
    Consensus,
    /// Disk reads for clients.
    Client,
    /// Disk reads for clients under high load. Blocking in place would move the async tasks from
    /// thread to thread, and the allocator would keep freed responses on each thread.
    ManyClients,
    /// Evaluating clients' filters, which is CPU-bound.
    Filter,
    /// Building event indexes in the background.
    Index,
    /// The cleaner, the scrubber and the sweep. Each of their tasks has one step at a time.
    Upkeep,
    /// Hashing passwords, which is CPU-bound.
    Password,
    /// Decoding and handling a request with very many elements.
    LargeRequest,
    /// Decompressing and parsing a batch that stays small.
    SmallBatch,
    /// Decompressing and parsing a batch that may expand to the format's limit.
    LargeBatch,
}

impl WorkClass {
    fn permits(self) -> &'static Semaphore {
        static CONSENSUS: Semaphore = Semaphore::const_new(limits::DISK_READS_MAX);
        static CLIENT: Semaphore = Semaphore::const_new(limits::DISK_READS_MAX);
        static MANY_CLIENTS: Semaphore = Semaphore::const_new(limits::BUSY_DISK_READS_MAX);
        static FILTER: Semaphore = Semaphore::const_new(limits::FILTER_THREADS_MAX);
        static INDEX: Semaphore = Semaphore::const_new(limits::INDEXER_THREADS_MAX);
        static PASSWORD: Semaphore = Semaphore::const_new(limits::PASSWORD_THREADS_MAX);
        static SMALL_BATCH: Semaphore = Semaphore::const_new(limits::SMALL_BATCH_THREADS_MAX);
        static LARGE_BATCH: Semaphore = Semaphore::const_new(limits::LARGE_BATCH_THREADS_MAX);
        static LARGE_REQUEST: Semaphore = Semaphore::const_new(limits::LARGE_REQUEST_THREADS_MAX);
        static UPKEEP: Semaphore = Semaphore::const_new(limits::DISK_READS_MAX);
        match self {
            Self::Upkeep => &UPKEEP,
            Self::LargeRequest => &LARGE_REQUEST,
            Self::Consensus => &CONSENSUS,
            Self::Client => &CLIENT,
            Self::ManyClients => &MANY_CLIENTS,
            Self::Filter => &FILTER,
            Self::Index => &INDEX,
            Self::Password => &PASSWORD,
            Self::SmallBatch => &SMALL_BATCH,
            Self::LargeBatch => &LARGE_BATCH,
        }
    }

    /// Runs `work` in the way that suits its class: [`run_in_place`] for single requests,
    /// and [`run_blocking`] for bursts and long work. All groups read at once for a recovered
    /// node, and an indexer reads for as long as it lags.
    pub async fn read<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match self {
            Self::Consensus
            | Self::ManyClients
            | Self::Index
            | Self::Upkeep
            | Self::SmallBatch
            | Self::LargeBatch => run_blocking(self, work).await,
            Self::Client | Self::Filter | Self::Password | Self::LargeRequest => {
                run_in_place(self, work).await
            }
        }
    }
}

/// Runs blocking work on the current thread with `block_in_place`, within its class's limit. A cold
/// disk takes milliseconds, which must not delay votes and heartbeats. On a single-threaded
/// runtime, as in a simulation, the work runs inline so that runs are deterministic.
///
/// The work stays on its thread, and other tasks move away if it takes long. Moving the work
/// instead cost a quarter of the throughput of reading a log from the start on a busy machine.
pub async fn run_in_place<T>(reader: WorkClass, work: impl FnOnce() -> T) -> T {
    if !has_threads() {
        return work();
    }
    let _permit = reader.permits().acquire().await;
    move_to_runtime().await;
    block_in_place(work)
}

/// Like [`run_in_place`], but on tokio's blocking pool, for bursts and long-running work.
///
/// `block_in_place` hands the thread's tasks to another thread, which tokio starts if none is free,
/// and each thread that runs tasks retains memory. Opening 1,000 partitions in place left 150
/// threads and 130 MB behind.
pub async fn run_blocking<T: Send + 'static>(
    reader: WorkClass,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if !has_threads() {
        return work();
    }
    // The work continues if its caller is cancelled, so the closure owns the permit.
    let permit = reader.permits().acquire().await;
    match tokio::task::spawn_blocking(move || (work(), permit).0).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and will drop this task too.
        Err(_) => std::future::pending().await,
    }
}

/// Like [`run_in_place`] without a concurrency limit, for rare work.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() { block_in_place(work) } else { work() }
}

fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}
