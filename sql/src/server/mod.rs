//! The server of PostgreSQL's protocol: accepts connections, and logs their users in.
//!
//! `connection` answers the messages after that, `parameters` decodes bound values, and `socket`
//! frames the messages. docs/adr/0019-sql.md says why these are not the library's handlers.
//! `backends` lists the sessions.

mod backends;
mod connection;
mod parameters;
mod portal;
mod socket;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::{SinkExt, TryStreamExt};
use pgwire::api::auth::protocol_negotiation;
use pgwire::api::{
    ClientInfo, ConnectionManager, PidSecretKeyGenerator, RandomPidSecretKeyGenerator,
};
use pgwire::messages::startup::{Authentication, BackendKeyData, ParameterStatus};
use pgwire::messages::{PgWireBackendMessage as Backend, PgWireFrontendMessage as Frontend};
use quipu_client::{ConnectOptions, Secret};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_util::sync::CancellationToken;

use self::backends::Backends;
pub use self::backends::ServerSession;
use self::connection::Connection;
use self::socket::Socket;
use crate::engine::Engine;
use crate::error::{Result, SqlState};
use crate::session::Session;
use crate::settings::Settings;
use crate::topic::{Copier, CopyAccess};
use crate::{Cluster, limits};

#[derive(clap::Args)]
pub struct ServeArgs {
    /// The address for PostgreSQL's clients
    #[arg(
        long,
        env = "QUIPU_SQL_LISTEN",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:5433"
    )]
    listen: String,
    /// This server's certificate chain (PEM); with it, clients must use TLS
    #[arg(long, env = "QUIPU_SQL_TLS_CERTIFICATE", value_name = "FILE", requires = "tls_key")]
    tls_certificate: Option<PathBuf>,
    /// The certificate's private key (PEM)
    #[arg(long, env = "QUIPU_SQL_TLS_KEY", value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<PathBuf>,
    /// Connections at a time
    #[arg(long, env = "QUIPU_SQL_CONNECTIONS", value_name = "N", default_value_t = 100)]
    connections: u16,
    /// The fewest events of a partition that get a file of the columnar copy
    #[arg(long, env = "QUIPU_SQL_COPY_EVENTS", value_name = "N", default_value_t = 4_096)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    copy_events: u32,
}

struct Server {
    cluster: Cluster,
    engine: Arc<Engine>,
    copier: Arc<Copier>,
    tls: Option<TlsAcceptor>,
    sessions: Semaphore,
    backends: Arc<Backends>,
    cancellations: Arc<ConnectionManager>,
    cancel_keys: RandomPidSecretKeyGenerator,
    /// Ends the sessions, which the runtime can't drop.
    stopping: CancellationToken,
}

pub async fn serve(args: ServeArgs, cluster: Cluster, engine: Arc<Engine>) -> anyhow::Result<()> {
    let tls = args
        .tls_certificate
        .zip(args.tls_key)
        .map(|(chain, key)| acceptor(&chain, &key))
        .transpose()?;
    ensure!(
        tls.is_some() || cluster.tls_authority.is_none(),
        "logins need --tls-certificate and --tls-key"
    );
    // A session has about ten descriptors.
    if let Err(error) = rlimit::increase_nofile_limit(u64::MAX) {
        tracing::warn!(%error, "can't raise the limit of open files");
    }
    let listener = TcpListener::bind(&args.listen)
        .await
        .with_context(|| format!("can't listen at {}", args.listen))?;
    tracing::info!("listening at {}", listener.local_addr()?);
    let (backends, cancellations, cancel_keys, stopping) = Default::default();
    let sessions = Semaphore::new(args.connections.into());
    let sockets =
        Arc::new(Semaphore::new(sessions.available_permits() + limits::SPARE_CONNECTIONS));
    let copier = Copier::start(cluster.clone(), args.copy_events.into())?;
    let server = Server {
        cluster,
        engine,
        copier,
        tls,
        sessions,
        backends,
        cancellations,
        cancel_keys,
        stopping,
    };
    let server = Arc::new(server);
    let _stops_sessions = server.stopping.clone().drop_guard();
    loop {
        let (permit, server) = (sockets.clone().acquire_owned().await?, server.clone());
        match listener.accept().await {
            Ok((stream, peer)) => drop(tokio::spawn(async move {
                if let Err(error) = server.serve(stream).await {
                    tracing::debug!(%peer, %error, "a connection has failed");
                }
                drop(permit);
            })),
            Err(error) => {
                tracing::warn!(%error, "can't accept a connection");
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange; the nodes use it too")]
fn acceptor(chain: &Path, key: &Path) -> anyhow::Result<TlsAcceptor> {
    let unreadable = |file: &Path| format!("can't read {} as PEM", file.display());
    let certificates = CertificateDer::pem_file_iter(chain)
        .and_then(Iterator::collect)
        .context(unreadable(chain))?;
    let key = PrivateKeyDer::from_pem_file(key).context(unreadable(key))?;
    let config = ServerConfig::builder().with_no_client_auth().with_single_cert(certificates, key);
    let mut config =
        config.with_context(|| format!("can't use {} with its key", chain.display()))?;
    config.alpn_protocols = vec![b"postgresql".into()];
    Ok(Arc::new(config).into())
}

impl Server {
    async fn serve(&self, stream: TcpStream) -> anyhow::Result<()> {
        let closed = socket::closed(&stream)?;
        let mut framed =
            timeout(limits::LOGIN_TIMEOUT, socket::negotiate(stream, self.tls.as_ref())).await??;
        let startup = match timeout(limits::LOGIN_TIMEOUT, framed.try_next()).await?? {
            Some(Frontend::Startup(startup)) => startup,
            Some(Frontend::CancelRequest(request)) => {
                self.cancellations.cancel(request.pid, &request.secret_key).await;
                return Ok(framed.close().await?);
            }
            _ => return Ok(()),
        };
        protocol_negotiation(&mut framed, &startup).await?;
        let (is_secure, (number, key)) = (framed.is_secure(), self.cancel_keys.generate(&framed));
        let pid = self.backends.pid(number);
        let mut socket = socket::after_startup(framed);
        let served = async {
            if self.tls.is_some() && !is_secure {
                return Err(SqlState::INVALID_LOGIN.error("this server needs TLS"));
            }
            let (mut session, password) = self.log_in(&mut socket, &startup.parameters).await?;
            let full =
                |_| SqlState::TOO_MANY_CONNECTIONS.error("too many connections; see --connections");
            let _permit = self.sessions.try_acquire().map_err(full)?;
            let cluster = session.client.admin().describe_cluster().await?;
            let (cancel, _registered) = self.cancellations.register(pid, key.clone());
            let own = self.backends.add(pid, (&session.settings.user, password), cancel.clone());
            let terminated = session.of_server.insert(own).terminated.clone();
            socket.feed(Backend::Authentication(Authentication::Ok)).await?;
            socket.feed(Backend::BackendKeyData(BackendKeyData::new(pid, key))).await?;
            // A node passes statements only to a server of its own cluster.
            let id = cluster.cluster_id.unwrap_or_default();
            let status = ParameterStatus::new("quipu.cluster_id".into(), id);
            socket.feed(Backend::ParameterStatus(status)).await?;
            on_own_threads(self.engine.threads_per_query(), async {
                tokio::select! {
                    biased;
                    () = self.stopping.cancelled() => Ok(()),
                    () = terminated.cancelled() => {
                        Err(SqlState::TERMINATED.error("terminated by pg_terminate_backend"))
                    }
                    served = Connection::new(&mut socket, session).serve(&cancel) => served,
                    // This ends a query whose client is gone.
                    () = closed => Ok(()),
                }
            })
        };
        if let Err(error) = served.await {
            let last = Backend::ErrorResponse(error.info("FATAL").into());
            timeout(limits::LOGIN_TIMEOUT, socket::close_with(socket, last)).await??;
        }
        Ok(())
    }

    /// The cluster checks the password, at the login and for each read. Returns that too.
    async fn log_in(
        &self,
        socket: &mut Socket,
        parameters: &BTreeMap<String, String>,
    ) -> Result<(Session, String)> {
        let (settings, mut login) = (settings_of(parameters)?, ConnectOptions::default());
        let mut password = String::new();
        if self.cluster.tls_authority.is_some() {
            socket.send(Backend::Authentication(Authentication::CleartextPassword)).await?;
            let Ok(Ok(Some(Frontend::PasswordMessageFamily(answer)))) =
                timeout(limits::LOGIN_TIMEOUT, socket.try_next()).await
            else {
                return Err(SqlState::INVALID_LOGIN.error("a password or token is needed"));
            };
            password = answer.into_password()?.password;
            let secret = Secret::from(password.clone());
            login = match quipu_secure::Token::of(&secret) {
                Some(_) => login.token(secret),
                None => login.password(&settings.user, secret),
            };
        }
        let client = self.cluster.connect(login.clone()).await?;
        let mut session = Session::new(self.engine.clone(), client, settings);
        session.copy = Some(CopyAccess { copier: self.copier.clone(), login });
        Ok((session, password))
    }
}

/// Neither planning nor a function yields, so on shared workers a statement could stall all
/// sessions. Returns when the session's tasks have ended too.
fn on_own_threads(workers: usize, session: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::task::block_in_place(|| {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(workers).thread_stack_size(limits::STACK_BYTES).enable_all();
        builder.build()?.block_on(session)
    })
}

fn settings_of(parameters: &BTreeMap<String, String>) -> Result<Settings> {
    let mut settings = Settings::default();
    for (name, value) in parameters {
        match name.as_str() {
            "user" => settings.user = value.clone(),
            "options" => {
                for (name, value) in value.split(' ').filter_map(|word| word.split_once('=')) {
                    settings.set(name.trim_start_matches("--").trim_start_matches("-c"), value)?;
                }
            }
            _ if name == "database" || name.starts_with("_pq_.") => {}
            _ => settings.set(name, value)?,
        }
    }
    Ok(settings)
}
