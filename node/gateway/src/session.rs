//! The node's client of its own cluster, and the [`Session`] in which one request uses it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use node_core::features::FeatureLevel;
use node_core::ids::TopicName;
use node_core::metadata::{MetadataState, TopicRecord};
use parking_lot::Mutex;
use quipu_client::{Client, ClientConfig, Clock, ConnectOptions, Connector, LocalNode, Secret};
use quipu_event::Attribute;
use quipu_proto::v1::command_stream_request::Call;
use quipu_proto::v1::command_stream_response::Result as Answer;
use tokio::sync::{OnceCell, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use crate::cursor::TopicIdentity;
use crate::error::Converted as _;
use crate::letters::LetterIndexes;
use crate::monitoring::{MetricsCache, UsageCache};
use crate::watermarks::Watermarks;
use node_runtime::config::Security;
use node_runtime::env::{self, Certified, ConnectionInfo, Listener, Network, Socket};
use node_runtime::limits;
use node_service::acceptor::PeerNetwork;
use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::{ApiResult, ConcurrencyLimit, RequestContext, names};

/// Serves a load or a small append on this node.
type ServeCommand = for<'a> fn(&'a RequestContext, Call) -> BoxFuture<'a, Answer>;

/// What the sessions of a node share. It opens no connection before the first session.
pub struct Gateway {
    connector: Connector,
    own_address: String,
    serve_command: ServeCommand,
    /// Has every permission, so no record that it reads may reach a caller.
    client: OnceCell<Client>,
    /// Each topic as it was when the client's cache of it was last refreshed, and the permits
    /// for its pages.
    topics: Mutex<BTreeMap<TopicName, (TopicRecord, Arc<Semaphore>)>>,
    pub(crate) watermarks: Watermarks,
    pub(crate) letters: LetterIndexes,
    pub(crate) metrics: MetricsCache,
    pub(crate) usage: UsageCache,
    pub(crate) pages: Semaphore,
    pub(crate) folds: Semaphore,
    pub(crate) searches: Semaphore,
    pub(crate) statements: ConcurrencyLimit,
    /// Reaches servers that are no nodes.
    pub(crate) network: Arc<dyn Network>,
}

/// One request's access to the cluster.
#[derive(Clone)]
pub struct Session {
    pub ctx: Arc<RequestContext>,
    /// Calls with the caller's login.
    pub client: Client,
    pub(crate) gateway: Arc<Gateway>,
}

/// This node, with one caller's login.
struct OwnNode {
    ctx: Arc<RequestContext>,
    gateway: Arc<Gateway>,
}

/// A topic that exists, and that the caller may use.
pub struct Topic {
    name: TopicName,
    metadata: Arc<MetadataState>,
    pub(crate) pages: Arc<Semaphore>,
}

impl Gateway {
    /// Adds the gateway's connections to the node's own gRPC listener. They use no socket, because
    /// a node may be unable to reach the address that it advertises.
    pub fn new(
        ctx: &RequestContext,
        network: Arc<dyn Network>,
        grpc: &mut Listener,
        serve_command: ServeCommand,
    ) -> Arc<Gateway> {
        let (own_listener, pipes) = mpsc::channel(1);
        let sockets = std::mem::replace(&mut grpc.incoming, stream::empty().boxed());
        grpc.incoming = stream::select(sockets, ReceiverStream::new(pipes).map(Ok)).boxed();

        let own_address = ctx.node_ctx.config.advertise.to_string();
        let peers = PeerNetwork(ctx.acceptor.clone());
        let certified = (ctx.security_mode() > Security::Off)
            .then(|| Certified::Node(ctx.node_ctx.label.to_string()));
        let info = ConnectionInfo { certified, ..ConnectionInfo::default() };
        let connector = Connector::new(move |uri| {
            let address = uri.authority().map(ToString::to_string).unwrap_or_default();
            if address == own_address {
                connect_by_pipe(own_listener.clone(), info.clone()).boxed()
            } else {
                peers.connect(address)
            }
        });
        let gateway = Arc::new(Gateway {
            connector,
            own_address: ctx.node_ctx.config.advertise.to_string(),
            serve_command,
            client: OnceCell::new(),
            topics: Mutex::default(),
            watermarks: Watermarks::default(),
            letters: LetterIndexes::default(),
            metrics: MetricsCache::default(),
            usage: UsageCache::default(),
            pages: Semaphore::new(limits::PAGES_AT_ONCE_MAX),
            folds: Semaphore::new(limits::QUERIES_AT_ONCE_MAX),
            searches: Semaphore::new(limits::QUERIES_AT_ONCE_MAX),
            statements: ConcurrencyLimit::new(limits::SQL_AT_ONCE_MAX, "too many SQL calls run"),
            network,
        });
        ctx.monitor.get_or_init(|| Arc::<Gateway>::downgrade(&gateway));
        gateway
    }

    /// The node's own client.
    pub(crate) async fn client(&self, ctx: &RequestContext) -> ApiResult<&Client> {
        self.client.get_or_try_init(|| self.connect(ctx)).await
    }

    pub async fn session(self: &Arc<Self>, ctx: Arc<RequestContext>) -> ApiResult<Session> {
        ctx.local_node()?;
        let client = self.client(&ctx).await?;
        let login = login_by(ctx.forwarded_token()).client_id(ctx.client_id());
        let node = Arc::new(OwnNode { ctx: ctx.clone(), gateway: self.clone() });
        let client = client.with_login_in(Some(node), &login).converted()?;
        Ok(Session { client, ctx, gateway: self.clone() })
    }

    fn connect(&self, ctx: &RequestContext) -> BoxFuture<'static, ApiResult<Client>> {
        let clock = ctx.clock();
        let config = ClientConfig {
            retry_timeout: limits::GATEWAY_RETRY_FOR,
            connector: Some(self.connector.clone()),
            seed: Some(env::random_u64()),
            clock: Some(Clock::new(move || clock.now_ms().try_into().unwrap_or(i64::MAX))),
            ..ClientConfig::new([&self.own_address])
        };
        let options = login_by(ctx.node_token()).order_clock(ctx.order_clock().clone());
        Client::connect_with(config, options.rack(ctx.rack())).map(Result::converted).boxed()
    }
}

impl LocalNode for OwnNode {
    fn address(&self) -> &str {
        &self.gateway.own_address
    }

    fn serve(&self, call: Call) -> BoxFuture<'_, Answer> {
        (self.gateway.serve_command)(&self.ctx, call)
    }
}

impl Session {
    /// Checks the permission, and refreshes the client's cache if the topic has changed. Call it
    /// BEFORE using a topic: all callers share that cache, and a stale one would look for a key of
    /// a recreated topic in the wrong partition.
    pub async fn topic(&self, operation: Operation, name: &str) -> ApiResult<Topic> {
        let name = names::topic(name)?;
        self.ctx.allow(operation, access::topic(&name))?;
        let node = self.ctx.local_node()?;
        let mut metadata = node.metadata();
        if !metadata.topics().contains_key(&name) {
            metadata = self.fresh_metadata().await?;
        }
        let topics = metadata.topics();
        let record = topics.get(&name).ok_or_else(|| ApiError::unknown_topic(name.as_str()))?;
        if let Some((_, pages)) =
            self.gateway.topics.lock().get(&name).filter(|known| known.0 == *record)
        {
            return Ok(Topic { name, metadata, pages: pages.clone() });
        }
        self.node_client().admin().describe_topic(name.as_str()).boxed().await.converted()?;
        let mut known = self.gateway.topics.lock();
        if known.len() > 2 * topics.len() {
            known.retain(|name, _| topics.contains_key(name));
        }
        let pages = Arc::new(Semaphore::new(limits::TOPIC_PAGES_AT_ONCE_MAX));
        known.insert(name.clone(), (record.clone(), pages.clone()));
        Ok(Topic { name, metadata, pages })
    }

    /// Like [`topic`](Self::topic), for an append that must have one partition.
    pub async fn topic_with_tags(&self, name: &str) -> ApiResult<Topic> {
        let mut topic = self.topic(Operation::Write, name).await?;
        if !topic.record().config.has_tags() {
            self.fresh_metadata().await?;
            topic = self.topic(Operation::Write, name).await?;
        }
        let has_tags = topic.record().config.has_tags();
        if has_tags { Ok(topic) } else { Err(ApiError::tags_not_indexed(name)) }
    }

    /// Metadata with every change that was acknowledged before the call.
    pub(crate) async fn fresh_metadata(&self) -> ApiResult<Arc<MetadataState>> {
        let node = self.ctx.local_node()?;
        node.fresh_metadata(Instant::now() + limits::CALL_WITHIN).await
    }

    /// The node's time, from which relative times count.
    pub fn now(&self) -> jiff::Timestamp {
        let ms = self.ctx.clock().now_ms().try_into().unwrap_or_default();
        jiff::Timestamp::from_millisecond(ms).unwrap_or_default()
    }

    pub(crate) fn node_client(&self) -> &Client {
        self.gateway.client.get().expect("a session is made from it")
    }
}

impl Topic {
    pub fn name(&self) -> &str {
        self.name.as_str()
    }

    pub fn partition_count(&self) -> u32 {
        self.record().partitions.len().try_into().expect("a topic has few partitions")
    }

    /// Whether it finds tags or types in plain data.
    pub fn has_tag_paths(&self) -> bool {
        let config = &self.record().config;
        !config.tag_paths().is_empty() || config.event_mapping().path(Attribute::Type).is_some()
    }

    pub(crate) fn has_order(&self) -> bool {
        self.metadata.level() >= FeatureLevel::ORDER
    }

    pub(crate) fn identity(&self) -> TopicIdentity<'_> {
        let TopicRecord { id, lineage, partitions, .. } = self.record();
        let (first_group, level) = (partitions[0].0, self.metadata.level());
        TopicIdentity { name: self.name(), id: *id, lineage, first_group, level }
    }

    pub(crate) fn record(&self) -> &TopicRecord {
        &self.metadata.topics()[&self.name]
    }
}

/// Makes a call for each item, some at a time. Returns the results in order, or the first error.
pub fn concurrently<'a, I: Send + 'a, T: Send + 'a, F>(
    items: impl IntoIterator<Item = I>,
    call: impl FnMut(I) -> F + Send + 'a,
) -> BoxFuture<'a, ApiResult<Vec<T>>>
where
    F: Future<Output = ApiResult<T>> + Send + 'a,
{
    let calls = stream::iter(Vec::from_iter(items)).map(call);
    calls.buffered(limits::GATEWAY_CALLS_AT_ONCE).try_collect().boxed()
}

fn login_by(token: Option<Secret>) -> ConnectOptions {
    token.into_iter().fold(ConnectOptions::default(), ConnectOptions::token)
}

async fn connect_by_pipe(
    listener: mpsc::Sender<Socket>,
    info: ConnectionInfo,
) -> io::Result<Socket> {
    let (near, far) = tokio::io::duplex(limits::GATEWAY_PIPE_BYTES);
    let accepted = listener.send(Socket::new(far).with_info(info)).await;
    accepted.map(|()| Socket::new(near)).map_err(|_| io::ErrorKind::ConnectionRefused.into())
}
