//! Passes statements to the cluster's `quipu-sql`, with the caller's login (docs/sql.md).
//!
//! The node is an ordinary client of PostgreSQL's protocol. That takes a few messages, whereas
//! a driver would bring SCRAM, MD5 and an encoder for each type into every node.

use std::io;

use bytes::{Buf as _, Bytes};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use node_core::metadata::MetadataState;
use quipu_client::ErrorCode;
use quipu_proto::v1;
use quipu_secure::{Credentials, Keyring, Stream, TlsFiles};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::{Instant, timeout, timeout_at};

use crate::session::{Gateway, Session};
use node_runtime::config::Address;
use node_runtime::limits;
use node_service::ApiResult;
use node_service::error::{ApiError, Outcome};

const TLS_REQUEST: [u8; 4] = [0x04, 0xd2, 0x16, 0x2f];
const VERSION: [u8; 4] = [0, 3, 0, 0];
const PASSWORD_REQUEST: [u8; 4] = [0, 0, 0, 3];
const ADVICE: &str = "run `quipu cluster up --sql`, or start quipu-sql and run `quipu cluster set \
                      sql.address=HOST:PORT`";

/// The result of the last statement that ran.
#[derive(Debug, Default)]
pub struct SqlResult {
    /// Each name, with the OID of its type.
    pub columns: Vec<(String, u32)>,
    /// In PostgreSQL's text format.
    pub rows: Vec<Vec<Option<String>>>,
    /// As in `SELECT 3`. `None` if rows were left out, or if there was no statement.
    pub command: Option<String>,
    /// Rows were left out, and later statements may not have run.
    pub has_more: bool,
    pub warnings: Vec<String>,
}

struct Connection(BufReader<Box<dyn Stream>>);

enum Failure {
    Refused(ApiError),
    Connection(io::Error),
}

impl Gateway {
    /// The finding of health if the cluster has a SQL server that does not answer by `deadline`.
    pub(crate) async fn sql_finding(
        &self,
        metadata: &MetadataState,
        deadline: Instant,
    ) -> Option<v1::Finding> {
        let address = metadata.settings().sql_address()?.to_string();
        // A server answers this before any login, also if all its connections are taken.
        let probe = async {
            let mut stream: Box<dyn Stream> =
                Box::new(self.network.connect(address.clone()).await?);
            offers_tls(&mut stream).await
        };
        let answer = timeout_at(deadline, probe).await;
        let error = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).err()?;
        Some(v1::Finding {
            trouble: "sql_down".to_owned(),
            severity: v1::Severity::Warning.into(),
            node_id: 0,
            what: format!("quipu-sql at {address} does not answer: {error}"),
            advice: ADVICE.to_owned(),
        })
    }
}

impl Session {
    /// Runs statements on a connection of their own. Dropping the future cancels them.
    /// With `parameters`, which are in PostgreSQL's text format, it takes only one statement.
    pub fn sql<'a>(
        &'a self,
        statements: &'a str,
        parameters: &'a [Option<String>],
        login: Option<Credentials>,
        rows_max: usize,
    ) -> BoxFuture<'a, ApiResult<SqlResult>> {
        let call = async move {
            if statements.contains('\0') {
                return Err(ApiError::invalid("sql: has a NUL character"));
            }
            let request = request(statements, parameters)
                .map_err(|_| ApiError::invalid("parameters: has more than 65,535"))?;
            let address = self.sql_address().await?;
            let _permit = self.gateway.statements.take()?;
            let opened = timeout(limits::CALL_WITHIN, self.open(&address, login)).await;
            let mut connection = opened.unwrap_or_else(late).map_err(|failure| {
                let text = |error| format!("can't reach quipu-sql at {address}: {error}; {ADVICE}");
                failure.into_error(text, Outcome::Definite)
            })?;
            let result = timeout(limits::SQL_WITHIN, connection.query(&request, rows_max)).await;
            result.unwrap_or_else(late).map_err(|failure| {
                let text = |error| format!("no answer from quipu-sql at {address}: {error}");
                failure.into_error(text, Outcome::Unknown)
            })
        };
        self.ctx.unless_stopped(call).boxed()
    }

    async fn sql_address(&self) -> ApiResult<Address> {
        let missing = format!("this cluster has no SQL server; {ADVICE}");
        let metadata = self.fresh_metadata().await?;
        let text = metadata.settings().sql_address();
        let address = text.ok_or_else(|| ApiError::new(ErrorCode::NotSupported, missing))?.parse();
        address.map_err(|it| ApiError::new(ErrorCode::InvalidConfig, format!("sql.address: {it}")))
    }

    async fn open(
        &self,
        address: &Address,
        login: Option<Credentials>,
    ) -> Result<Connection, Failure> {
        let socket = self.gateway.network.connect(address.to_string()).await?;
        let (mut stream, mut is_encrypted): (Box<dyn Stream>, _) = (Box::new(socket), false);
        if let Some(authority) = self.ctx.node_ctx.config.security.authority.clone()
            && offers_tls(&mut stream).await?
        {
            let keyring = Keyring::open_for_postgresql(TlsFiles { authority, own: None });
            let keyring = keyring.map_err(io::Error::other)?;
            (stream, is_encrypted) = (keyring.connect(stream, &address.host()).await?.0, true);
        }
        let (user, secret) = match &login {
            Some(Credentials::Password(user, password)) => (user.as_str(), Some(password)),
            Some(Credentials::Token(token)) => ("", Some(token)),
            None => ("", None),
        };
        let mut connection = Connection(BufReader::new(stream));
        connection.send(b"", &[&VERSION, &b"user\0"[..], user.as_bytes(), b"\0\0"]).await?;
        let own_cluster = format!("quipu.cluster_id\0{}\0", self.ctx.local_node()?.cluster_id());
        let mut is_of_own_cluster = false;
        loop {
            match connection.receive().await? {
                (b'R', body) if body == PASSWORD_REQUEST[..] => {
                    if !is_encrypted {
                        return Err(io::Error::other("it asks for a password without TLS").into());
                    }
                    let missing = "SQL needs a password or a token; a certificate is not supported";
                    let secret =
                        secret.ok_or(ApiError::new(ErrorCode::Unauthenticated, missing))?;
                    connection.send(b"p", &[secret.expose().as_bytes(), b"\0"]).await?;
                }
                (b'S', parameter) => is_of_own_cluster |= parameter == own_cluster,
                (b'Z', _) if is_of_own_cluster => return Ok(connection),
                (b'Z', _) => {
                    let message =
                        format!("sql.address: {address} serves another cluster; {ADVICE}");
                    return Err(ApiError::new(ErrorCode::InvalidConfig, message).into());
                }
                _ => {}
            }
        }
    }
}

impl Connection {
    async fn query(&mut self, request: &[u8], rows_max: usize) -> Result<SqlResult, Failure> {
        self.0.write_all(request).await?;
        self.0.flush().await?;
        let (mut result, mut bytes) = (SqlResult::default(), 0);
        loop {
            let (kind, mut body) = self.receive().await?;
            if matches!(kind, b'T' | b'C') && result.command.is_some() {
                (result, bytes) = (SqlResult { warnings: result.warnings, ..<_>::default() }, 0);
            }
            match kind {
                b'T' => result.columns = list(body, column)?,
                b'D' if result.rows.len() >= rows_max || bytes >= limits::PAGE_BYTES_MAX => {
                    return Ok(SqlResult { has_more: true, ..result });
                }
                b'D' => {
                    // In JSON, a control character takes six bytes.
                    bytes +=
                        body.len() + 5 * body.iter().filter(|it| (1..b' ').contains(*it)).count();
                    result.rows.push(list(body, value)?);
                }
                b'C' => result.command = Some(text(&mut body)),
                b'N' if result.warnings.len() < limits::SQL_WARNINGS_MAX => {
                    result.warnings.push(field(&body, b'M'));
                }
                b'H' => return Err(ApiError::invalid("COPY needs `quipu sql` or psql").into()),
                b'Z' => return Ok(result),
                _ => {}
            }
        }
    }

    async fn send(&mut self, kind: &[u8], parts: &[&[u8]]) -> io::Result<()> {
        self.0.write_all(&framed(kind, &parts.concat())?).await?;
        self.0.flush().await
    }

    /// Returns a message's type and body, or the server's error.
    async fn receive(&mut self) -> Result<(u8, Bytes), Failure> {
        let (kind, length) = (self.0.read_u8().await?, self.0.read_u32().await? as usize);
        let most = limits::PAGE_BYTES_MAX;
        if kind == b'D' && length > most {
            let message = format!("a row has more than {} MiB; use `quipu sql`", most >> 20);
            return Err(ApiError::invalid(message).into());
        }
        let length = length.checked_sub(4).filter(|length| *length <= most);
        let mut body = vec![0; length.ok_or_else(malformed)?];
        self.0.read_exact(&mut body).await?;
        if kind == b'E' { Err(refusal(&body).into()) } else { Ok((kind, body.into())) }
    }
}

impl Failure {
    fn into_error(self, text: impl FnOnce(io::Error) -> String, outcome: Outcome) -> ApiError {
        match self {
            Self::Refused(error) => error,
            Self::Connection(error) => {
                ApiError { outcome, ..ApiError::new(ErrorCode::TimedOut, text(error)) }
            }
        }
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Connection(error)
    }
}

async fn offers_tls(stream: &mut Box<dyn Stream>) -> io::Result<bool> {
    stream.write_all(&framed(b"", &TLS_REQUEST)?).await?;
    match stream.read_u8().await? {
        b'S' => Ok(true),
        b'N' => Ok(false),
        _ => Err(malformed()),
    }
}

/// A simple query, or the messages that parse, bind, describe and execute an unnamed statement.
fn request(statements: &str, parameters: &[Option<String>]) -> io::Result<Vec<u8>> {
    if parameters.is_empty() {
        return framed(b"Q", &[statements.as_bytes(), b"\0"].concat());
    }
    let count = u16::try_from(parameters.len()).map_err(io::Error::other)?;
    let mut values = count.to_be_bytes().to_vec();
    for parameter in parameters {
        let length = parameter.as_ref().map_or(Ok(-1), |text| i32::try_from(text.len()));
        values.extend(length.map_err(io::Error::other)?.to_be_bytes());
        values.extend(parameter.as_deref().unwrap_or_default().as_bytes());
    }
    let messages = [
        framed(b"P", &[b"\0", statements.as_bytes(), b"\0\0\0"].concat())?,
        framed(b"B", &[&[0; 4], &values[..], &[0; 2]].concat())?,
        framed(b"D", b"P\0")?,
        framed(b"E", &[0; 5])?,
        framed(b"S", b"")?,
    ];
    Ok(messages.concat())
}

fn late<T>(_: tokio::time::error::Elapsed) -> Result<T, Failure> {
    Err(io::Error::from(io::ErrorKind::TimedOut).into())
}

fn malformed() -> io::Error {
    io::Error::other("it does not speak PostgreSQL's protocol")
}

fn refusal(body: &[u8]) -> ApiError {
    let state = field(body, b'C');
    let code = match &*state {
        "0A000" => ErrorCode::NotSupported,
        "28P01" => ErrorCode::Unauthenticated,
        "42501" => ErrorCode::PermissionDenied,
        "40001" | "53300" => ErrorCode::Overloaded,
        "58000" => ErrorCode::TimedOut,
        _ => ErrorCode::InvalidArgument,
    };
    let outcome = if code == ErrorCode::TimedOut { Outcome::Unknown } else { Outcome::Definite };
    let message = field(body, b'M').replace(&format!("{}: ", code.as_str_name()), "");
    ApiError { outcome, ..ApiError::new(code, format!("{message} (SQLSTATE {state})")) }
}

/// The first messages of a connection have an empty `kind`.
fn framed(kind: &[u8], body: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(body.len() + 4).map_err(io::Error::other)?;
    Ok([kind, &length.to_be_bytes(), body].concat())
}

/// A field of an error or a notice.
fn field(body: &[u8], kind: u8) -> String {
    let found = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[kind]));
    String::from_utf8_lossy(found.unwrap_or_default()).into_owned()
}

fn list<T>(mut body: Bytes, item: fn(&mut Bytes) -> Option<T>) -> io::Result<Vec<T>> {
    let count = body.try_get_u16()?;
    (0..count).map(|_| item(&mut body).ok_or_else(malformed)).collect()
}

fn column(body: &mut Bytes) -> Option<(String, u32)> {
    let name = text(body);
    let (_table, _number) = (body.try_get_u32().ok()?, body.try_get_u16().ok()?);
    let oid = body.try_get_u32().ok()?;
    let _size_modifier_and_format = body.try_get_u64().ok()?;
    Some((name, oid))
}

/// The length of NULL is negative.
#[allow(clippy::option_option, reason = "the outer one is `list`'s, the inner one NULL")]
fn value(body: &mut Bytes) -> Option<Option<String>> {
    let Ok(length) = usize::try_from(body.try_get_i32().ok()?) else { return Some(None) };
    let value = String::from_utf8_lossy(body.get(..length)?).into_owned();
    body.advance(length);
    Some(Some(value))
}

/// Takes a text and the zero that ends it.
fn text(body: &mut Bytes) -> String {
    let length = body.iter().position(|byte| *byte == 0).unwrap_or(body.len());
    let text = String::from_utf8_lossy(&body[..length]).into_owned();
    body.advance(body.len().min(length + 1));
    text
}
