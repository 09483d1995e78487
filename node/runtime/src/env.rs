//! The doors through which a node touches the world: sockets, clock, randomness, disk.
//!
//! Nothing else in this crate opens a socket, reads a clock or draws a random number, so a
//! simulation that provides an [`Env`] of its own decides everything that happens. Monotonic time
//! is `tokio::time`, which a simulation pauses and drives. Tasks are spawned on the current tokio
//! runtime, which in a simulation is the simulated host's. What may wait for the disk is done
//! beside them (`beside_tasks`), and in a simulation in its turn.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::limits;
use node_storage::memory::MemoryEngine;

/// The doors of one node.
#[derive(Clone)]
pub struct Env {
    /// Where sockets come from.
    pub network: Arc<dyn Network>,
    /// What time it is.
    pub clock: Arc<dyn Clock>,
    /// Where bytes are kept.
    pub disk: Disk,
}

/// Where a node keeps its bytes.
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
    /// Whatever a test has made, with a writer thread.
    Given(Arc<dyn node_storage::Engine>),
}

/// Wall-clock time. May jump; never used to order anything by itself.
pub trait Clock: Send + Sync {
    /// Milliseconds since 1970.
    fn now_ms(&self) -> u64;
}

/// Listening and connecting.
pub trait Network: Send + Sync {
    /// Listens on "host:port".
    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Listener>>;
    /// Connects to "host:port".
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Socket>>;
}

/// A bound port and the connections that arrive at it.
pub struct Listener {
    /// The bound address; tells the port where 0 was asked for.
    pub address: String,
    /// Accepted connections.
    pub incoming: BoxStream<'static, io::Result<Socket>>,
}

impl Env {
    /// The real doors.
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
                        .on(ConnectionInfo { address, ..ConnectionInfo::default() }))
                });
                if accepted.is_err() {
                    // Out of file descriptors: accepting at once again would only burn a core.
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

trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A connection, real or simulated.
pub struct Socket {
    stream: Box<dyn ByteStream>,
    pub line: ConnectionInfo,
    /// The peer seems to have hung up when this resolves.
    ended: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

/// What is known of a connection that was accepted.
#[derive(Debug, Clone, Default)]
pub struct ConnectionInfo {
    /// Where it comes from.
    pub address: Option<IpAddr>,
    pub is_encrypted: bool,
    pub certified: Option<Certified>,
    /// The subject of its trusted certificate, if that names neither a node nor a user.
    pub unnamed: Option<String>,
    /// Cancelled by its first login, which lifts the limits of a stranger.
    pub logged_in: CancellationToken,
}

/// Whose trusted certificate a connection has.
#[derive(Debug, Clone)]
pub enum Certified {
    /// With its subject.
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
        Self { stream: Box::new(stream), line: ConnectionInfo::default(), ended: None }
    }

    pub fn on(self, line: ConnectionInfo) -> Self {
        Self { line, ..self }
    }

    /// Ends the connection when `stop` is cancelled. A stopped server's open streams would else
    /// live for as long as their clients like.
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

/// Makes all randomness of this thread follow from `seed`. Called by a simulation, which runs all
/// its hosts on one thread; `quipud` never calls it.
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

/// A random UUID (version 4) from [`random_u64`].
pub fn random_uuid() -> uuid::Uuid {
    let bytes = (u128::from(random_u64()) << 64) | u128::from(random_u64());
    uuid::Builder::from_random_bytes(bytes.to_be_bytes()).into_uuid()
}

/// Spawns a task that belongs to nobody and ends by itself.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    drop(tokio::spawn(future));
}

/// For whom the disk is read. Each has places of its own, so that many who read old records hold
/// up no follower that needs entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskReader {
    /// Raft: entries for followers, opening replicas.
    Consensus,
    /// Whoever reads records.
    Client,
    /// The same while many read. Reading in place would hand the tasks from thread to thread, and
    /// the allocator would keep the freed answers of each.
    ManyClients,
    /// The filters of clients, which take a processor instead of the disk.
    Filter,
    /// Event indexes, which are made in the background.
    Index,
    /// Hashes of passwords, which take a processor too.
    Password,
    /// Decoding and answering a request with very many elements.
    LargeRequest,
    /// Decompressing and parsing a batch that stays small.
    SmallBatch,
    /// The same for a batch that may expand to the format's limit.
    LargeBatch,
}

impl DiskReader {
    fn places(self) -> &'static Semaphore {
        static CONSENSUS: Semaphore = Semaphore::const_new(limits::DISK_READS_MAX);
        static CLIENT: Semaphore = Semaphore::const_new(limits::DISK_READS_MAX);
        static MANY_CLIENTS: Semaphore = Semaphore::const_new(limits::BUSY_DISK_READS_MAX);
        static FILTER: Semaphore = Semaphore::const_new(limits::FILTERS_AT_WORK_MAX);
        static INDEX: Semaphore = Semaphore::const_new(limits::INDEXERS_AT_WORK_MAX);
        static PASSWORD: Semaphore = Semaphore::const_new(limits::PASSWORDS_AT_WORK_MAX);
        static SMALL_BATCH: Semaphore = Semaphore::const_new(limits::SMALL_BATCHES_AT_WORK_MAX);
        static LARGE_BATCH: Semaphore = Semaphore::const_new(limits::LARGE_BATCHES_AT_WORK_MAX);
        static LARGE_REQUEST: Semaphore = Semaphore::const_new(limits::LARGE_REQUESTS_AT_WORK_MAX);
        match self {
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

    /// Reads [beside the tasks](beside_tasks) for a client, and else [`elsewhere`]: all groups read
    /// at once for a node that is back, and an index reads for as long as it lags.
    pub async fn read<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match self {
            Self::Consensus
            | Self::ManyClients
            | Self::Index
            | Self::SmallBatch
            | Self::LargeBatch => elsewhere(self, work).await,
            Self::Client | Self::Filter | Self::Password | Self::LargeRequest => {
                beside_tasks(self, work).await
            }
        }
    }
}

/// Does work that may wait for the disk while other tasks go on: a cold disk takes milliseconds,
/// and votes and heartbeats would wait with it. On a runtime of one thread, as a simulation's is,
/// it is done at once, so that each run is the same.
///
/// The work stays on its thread, which other tasks leave if it takes long. Handing it to
/// another one cost a quarter of the speed of reading from the start on a busy machine.
pub async fn beside_tasks<T>(reader: DiskReader, work: impl FnOnce() -> T) -> T {
    if !has_threads() {
        return work();
    }
    let _place = reader.places().acquire().await;
    tokio::task::block_in_place(work)
}

/// The same on another thread, for work that comes in bursts or for as long as the node runs.
///
/// Work in place offers the tasks of its thread to another one, which tokio starts if none is
/// free, and each thread that runs tasks keeps memory. Opening 1,000 partitions in place left 150
/// threads and 130 MB behind.
pub async fn elsewhere<T: Send + 'static>(
    reader: DiskReader,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if !has_threads() {
        return work();
    }
    // The work goes on if its caller gives up, so it holds the place.
    let place = reader.places().acquire().await;
    match tokio::task::spawn_blocking(move || (work(), place).0).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is ending, and this task with it.
        Err(_) => std::future::pending().await,
    }
}

/// As [`beside_tasks`], for rare work.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() { tokio::task::block_in_place(work) } else { work() }
}

fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread)
}
