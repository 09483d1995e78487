//! Answers the simple and the extended query protocol. Rows are sent as they come, and a timeout
//! or a cancellation ends a statement at any point.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;

use datafusion::execution::SendableRecordBatchStream as Batches;
use datafusion::sql::sqlparser::ast::{
    CloseCursor, Declare, DiscardObject, Expr, Statement, Value,
};
use futures::{FutureExt, SinkExt, TryStreamExt};
use pgwire::api::portal::Format;
use pgwire::api::results::FieldInfo;
use pgwire::api::{ConnectionHandle, Type};
use pgwire::messages::copy::{CopyData, CopyDone, CopyOutResponse};
use pgwire::messages::data::{NoData, ParameterDescription, RowDescription};
use pgwire::messages::extendedquery::{
    Bind, BindComplete, CloseComplete, Parse, ParseComplete, PortalSuspended,
};
use pgwire::messages::response::{
    CommandComplete, EmptyQueryResponse, ReadyForQuery, TransactionStatus,
};
use pgwire::messages::startup::ParameterStatus;

use super::portal::{Fields, Portal, Rows, count_of};
use super::{Backend, Frontend, Socket, parameters};
use crate::error::{Result, SqlError, SqlState, not_supported};
use crate::export::{self, Export};
use crate::session::{Outcome, Session, returns_rows};
use crate::settings::Settings;
use crate::{dialect, limits, rows};

/// The target of `Describe` and `Close` that is no portal.
const STATEMENT: u8 = b'S';

pub struct Connection<'a> {
    socket: &'a mut Socket,
    session: Session,
    statements: BTreeMap<String, Prepared>,
    portals: BTreeMap<String, Portal>,
    /// What the client was last told.
    reported: Option<Settings>,
}

/// It is planned again for each execution, which so gets its own ends and the current views.
#[derive(Clone)]
struct Prepared {
    /// Its syntax tree would take a hundred times the memory.
    sql: String,
    types: Vec<Option<Type>>,
    /// The types of the columns, if the client has asked for them.
    columns: Option<Vec<Type>>,
}

impl<'a> Connection<'a> {
    pub fn new(socket: &'a mut Socket, session: Session) -> Self {
        Self {
            socket,
            session,
            statements: BTreeMap::new(),
            portals: BTreeMap::new(),
            reported: None,
        }
    }

    pub async fn serve(mut self, cancel: &ConnectionHandle) -> Result<()> {
        self.ready().await?;
        let mut awaits_sync = false;
        while let Some(message) = self.socket.try_next().await? {
            match message {
                Frontend::Terminate(_) => break,
                Frontend::Sync(_) => {
                    awaits_sync = false;
                    self.ready().await?;
                }
                _ if awaits_sync => {}
                Frontend::Query(query) => {
                    if let Err(error) = self.simple_query(&query.query, cancel).await {
                        self.fail(&error).await?;
                    }
                    self.ready().await?;
                }
                _ => {
                    if let Err(error) =
                        limited(cancel, self.session.timeout(), self.extended(message)).await
                    {
                        awaits_sync = true;
                        self.fail(&error).await?;
                    }
                }
            }
        }
        Ok(())
    }

    async fn simple_query(&mut self, sql: &str, cancel: &ConnectionHandle) -> Result<()> {
        self.report(Some(sql));
        let statements = dialect::parse(sql)?;
        if statements.is_empty() {
            return self.execute(&mut Portal::Empty, 0).await;
        }
        for statement in statements {
            limited(cancel, self.session.timeout(), async {
                let mut portal = self.open(statement, &Format::UnifiedText).await?;
                if portal.fields().is_some() {
                    self.send(description(portal.fields())).await?;
                }
                self.execute(&mut portal, 0).await
            })
            .await?;
        }
        Ok(())
    }

    async fn extended(&mut self, message: Frontend) -> Result<()> {
        let no_portal = || SqlState::UNDEFINED_PORTAL.error("the portal does not exist");
        match message {
            Frontend::Parse(parse) => self.parse(parse).await,
            Frontend::Bind(bind) => self.bind(bind).await,
            Frontend::Describe(it) if it.target_type == STATEMENT => {
                self.describe(it.name.unwrap_or_default()).await
            }
            Frontend::Describe(it) => {
                let fields =
                    self.portals.get(&it.name.unwrap_or_default()).ok_or_else(no_portal)?.fields();
                self.send(description(fields)).await
            }
            Frontend::Execute(it) => {
                let (name, mut portal) = self
                    .portals
                    .remove_entry(&it.name.unwrap_or_default())
                    .ok_or_else(no_portal)?;
                self.execute(&mut portal, it.max_rows.try_into().unwrap_or(0)).await?;
                self.portals.insert(name, portal);
                Ok(())
            }
            Frontend::Close(it) => {
                match it.target_type {
                    STATEMENT => drop(self.statements.remove(&it.name.unwrap_or_default())),
                    _ => drop(self.portals.remove(&it.name.unwrap_or_default())),
                }
                self.send(Backend::CloseComplete(CloseComplete::new())).await
            }
            Frontend::Flush(_) => Ok(self.socket.flush().await?),
            _ => Err(SqlState::PROTOCOL_VIOLATION.error("this message is not expected")),
        }
    }

    async fn parse(&mut self, parse: Parse) -> Result<()> {
        let mut statements = dialect::parse(&parse.query)?;
        if statements.len() > 1 {
            return Err(SqlState::SYNTAX.error("a prepared statement can't have several commands"));
        }
        let known = |oid| Type::from_oid(oid).filter(|it| *it != Type::UNKNOWN);
        let mut types = Vec::from_iter(parse.type_oids.into_iter().map(known));
        types.resize(types.len().max(dialect::bind(&mut statements, &[])), None);
        let name = parse.name.unwrap_or_default();
        make_room(&mut self.statements, &name, limits::STATEMENTS_MAX, "prepared statements")?;
        self.statements.insert(name, Prepared { sql: parse.query, types, columns: None });
        self.send(Backend::ParseComplete(ParseComplete::new())).await
    }

    /// Fixes the parameters' types: those that the statement implies, and otherwise text.
    async fn describe(&mut self, name: String) -> Result<()> {
        let (mut prepared, mut fields) = (self.prepared(&name)?, None);
        if let Some(mut statement) = dialect::parse(&prepared.sql)?.pop() {
            if prepared.types.contains(&None) {
                let plan = self.session.describe(statement.clone()).await.unwrap_or_default();
                let implied = plan.as_ref().map(parameters::implied_types).unwrap_or_default();
                for (number, pg_type) in (1..).zip(&mut prepared.types) {
                    pg_type.get_or_insert(
                        implied.get(&format!("${number}")).cloned().unwrap_or(Type::TEXT),
                    );
                }
            }
            let nulls = prepared
                .types
                .iter()
                .map(|it| parameters::typed(Expr::value(Value::Null), it.as_ref()));
            dialect::bind(&mut statement, &nulls.collect::<Result<Vec<_>>>()?);
            let schema = match statement {
                Statement::Fetch { name, .. } => {
                    Some(self.cursor(&dialect::folded(&name))?.schema.clone())
                }
                _ => self.session.describe(statement).await?.as_ref().map(rows::schema),
            };
            fields = schema.map(|it| rows::fields(&it, &Format::UnifiedText)).transpose()?;
        }
        let oids = prepared.types.iter().flatten().map(Type::oid).collect();
        self.statements.insert(
            name,
            Prepared { columns: fields.as_deref().map(|it| types_of(it)), ..prepared },
        );
        self.send(Backend::ParameterDescription(ParameterDescription::new(oids))).await?;
        self.send(description(fields)).await
    }

    async fn bind(&mut self, bind: Bind) -> Result<()> {
        let statement_name = bind.statement_name.as_deref().unwrap_or_default();
        let (prepared, name) =
            (self.prepared(statement_name)?, bind.portal_name.clone().unwrap_or_default());
        make_room(&mut self.portals, &name, limits::PORTALS_MAX, "open portals")?;
        self.report(Some(&prepared.sql));
        let mut portal = Portal::Empty;
        if let Some(mut statement) = dialect::parse(&prepared.sql)?.pop() {
            dialect::bind(&mut statement, &parameters::constants(&bind, &prepared.types)?);
            portal = self
                .open(statement, &parameters::format_of(&bind.result_column_format_codes))
                .await?;
        }
        let columns = portal.fields().map(|fields| types_of(&fields));
        if prepared.columns.is_some() && prepared.columns != columns {
            return Err(SqlState::NOT_SUPPORTED.error("cached plan must not change result type"));
        }
        self.statements.insert(statement_name.into(), Prepared { columns, ..prepared });
        self.portals.insert(name, portal);
        self.send(Backend::BindComplete(BindComplete::new())).await
    }

    fn prepared(&self, name: &str) -> Result<Prepared> {
        let missing = || {
            SqlState::UNDEFINED_STATEMENT
                .error(format!("prepared statement \"{name}\" does not exist"))
        };
        self.statements.get(name).cloned().ok_or_else(missing)
    }

    fn cursor(&mut self, name: &str) -> Result<&mut Rows> {
        match self.portals.get_mut(name) {
            Some(Portal::Rows(_, rows)) => Ok(rows),
            _ => Err(SqlState::UNDEFINED_PORTAL.error(format!("cursor \"{name}\" does not exist"))),
        }
    }

    async fn open(&mut self, statement: Statement, format: &Format) -> Result<Portal> {
        if let Statement::Fetch { name, direction, into: None, .. } = &statement {
            self.session.check_transaction()?;
            let cursor = dialect::folded(name);
            let fields = rows::fields(&self.cursor(&cursor)?.schema, format)?;
            return Ok(Portal::Fetch { fields, cursor, count: count_of(direction)? });
        }
        if !returns_rows(&statement) {
            return Ok(Portal::Command(Box::new(statement)));
        }
        self.session.cursors = self.portals.keys().filter(|it| !it.is_empty()).cloned().collect();
        let Outcome::Rows(batches, snapshot) = self.session.run(statement).await? else {
            return Ok(Portal::Empty);
        };
        Ok(Portal::Rows(rows::fields(&batches.schema(), format)?, Rows::new(batches, snapshot)))
    }

    async fn declare(&mut self, cursor: &Declare) -> Result<()> {
        let (Some(query), [name], None | Some(false), None | Some(false)) =
            (&cursor.for_query, &cursor.names[..], cursor.binary, cursor.scroll)
        else {
            return Err(not_supported("a cursor that is binary or scrolls"));
        };
        let (name, is_held) = (dialect::folded(name), cursor.hold == Some(true));
        if self.session.transaction.is_none() && !is_held {
            return Err(
                SqlState::NO_TRANSACTION.error("a cursor needs a transaction, or WITH HOLD")
            );
        }
        if self.portals.contains_key(&name) {
            return Err(
                SqlState::DUPLICATE_CURSOR.error(format!("cursor \"{name}\" already exists"))
            );
        }
        make_room(&mut self.portals, &name, limits::PORTALS_MAX, "open portals")?;
        let mut portal = self.open(Statement::Query(query.clone()), &Format::UnifiedText).await?;
        if let Portal::Rows(_, rows) = &mut portal {
            rows.is_held = is_held;
            rows.erasures.check().await?;
        }
        self.portals.insert(name, portal);
        Ok(())
    }

    /// Returns the number of rows.
    async fn send_rows(
        &mut self,
        rows: &mut Rows,
        fields: &Fields,
        rows_max: usize,
    ) -> Result<usize> {
        if rows_max < usize::MAX || rows.erasures.has_begun() {
            rows.erasures.check().await?;
        }
        let mut count = 0;
        while count < rows_max
            && let Some(batch) = rows.next(rows_max - count).await?
        {
            for row in rows::encode(&batch, fields)? {
                self.send(Backend::DataRow(row)).await?;
            }
            count += batch.num_rows();
        }
        Ok(count)
    }

    /// A `rows_max` of 0 is no limit.
    async fn execute(&mut self, portal: &mut Portal, rows_max: usize) -> Result<()> {
        let rows_max = if rows_max == 0 { usize::MAX } else { rows_max };
        let suspended = || Backend::PortalSuspended(PortalSuspended::new());
        let tag = match portal {
            Portal::Empty => {
                return self.send(Backend::EmptyQueryResponse(EmptyQueryResponse::new())).await;
            }
            Portal::Command(statement) => self.command(statement).await?,
            Portal::Rows(fields, rows) => match self.send_rows(rows, fields, rows_max).await? {
                sent if sent == rows_max => return self.send(suspended()).await,
                sent => format!("SELECT {sent}"),
            },
            Portal::Fetch { fields, cursor, count } => {
                // After an error the cursor stays closed, so that it skips no rows.
                let Some(Portal::Rows(own, mut rows)) = self.portals.remove(cursor) else {
                    return Err(SqlState::UNDEFINED_PORTAL.error("the cursor was closed"));
                };
                let sent = self.send_rows(&mut rows, fields, rows_max.min(*count)).await?;
                self.portals.insert(cursor.clone(), Portal::Rows(own, rows));
                *count -= sent;
                if sent == rows_max {
                    return self.send(suspended()).await;
                }
                format!("FETCH {sent}")
            }
        };
        if let Some(warning) = self.session.warning.take() {
            self.send(Backend::NoticeResponse(
                SqlState::WARNING.error(warning).info("WARNING").into(),
            ))
            .await?;
        }
        self.send(Backend::CommandComplete(CommandComplete::new(tag))).await
    }

    async fn command(&mut self, statement: &Statement) -> Result<String> {
        match statement {
            Statement::Declare { stmts } if let [cursor] = &stmts[..] => {
                return self.declare(cursor).await.map(|()| "DECLARE CURSOR".into());
            }
            Statement::Close { cursor } => {
                match cursor {
                    CloseCursor::All => self.portals.clear(),
                    CloseCursor::Specific { name } => {
                        drop(self.portals.remove(&dialect::folded(name)))
                    }
                }
                return Ok("CLOSE CURSOR".into());
            }
            _ => {}
        }
        let outcome = self.session.run(statement.clone()).await?;
        match statement {
            Statement::Deallocate { name, .. } if !name.value.eq_ignore_ascii_case("all") => {
                self.statements.remove(&name.value);
            }
            Statement::Deallocate { .. } => self.statements.clear(),
            Statement::Discard { object_type: DiscardObject::ALL } => {
                self.statements.clear();
                self.portals.clear();
            }
            _ => {}
        }
        match outcome {
            Outcome::Done(tag) => Ok(tag.into()),
            Outcome::Export(export, batches)
                if export.file.is_none() && export.format != export::Format::Parquet =>
            {
                self.copy(&export, batches).await
            }
            _ => Err(SqlState::PERMISSION_DENIED
                .error("the server writes no files; use `quipu sql`, or psql's \\copy with CSV")),
        }
    }

    async fn copy(&mut self, export: &Export, mut batches: Batches) -> Result<String> {
        let (schema, code) = (batches.schema(), i8::from(export.format == export::Format::Binary));
        let (columns, codes) =
            (export::column_count(&schema)?, vec![code.into(); schema.fields().len()]);
        self.send(Backend::CopyOutResponse(CopyOutResponse::new(code, columns, codes))).await?;
        // Drivers expect the binary header in the message of the first row.
        let (mut unsent, mut count) = (export.header(&schema), 0);
        let data = |bytes: Vec<u8>| Backend::CopyData(CopyData::new(bytes.into()));
        if code == 0 && !unsent.is_empty() {
            self.send(data(std::mem::take(&mut unsent))).await?;
        }
        while let Some(batch) = batches.try_next().await? {
            for row in export.rows(&batch, &self.session.warning)? {
                unsent.extend(row);
                self.send(data(std::mem::take(&mut unsent))).await?;
            }
            count += batch.num_rows();
        }
        unsent.extend(export.trailer());
        if !unsent.is_empty() {
            self.send(data(unsent)).await?;
        }
        self.send(Backend::CopyDone(CopyDone::new())).await?;
        Ok(format!("COPY {count}"))
    }

    async fn fail(&mut self, error: &SqlError) -> Result<()> {
        tracing::debug!(%error, "a statement has failed");
        // A pool would keep a session whose login has ended, and each read of it would fail.
        if error.state == SqlState::INVALID_LOGIN {
            return Err(error.clone());
        }
        self.session.transaction.iter_mut().for_each(|it| it.has_failed = true);
        self.session.warning.take();
        Ok(self.socket.send(Backend::ErrorResponse(error.info("ERROR").into())).await?)
    }

    fn report(&self, query: Option<&str>) {
        self.session.of_server.iter().for_each(|own| own.report(query));
    }

    async fn ready(&mut self) -> Result<()> {
        self.report(None);
        let settings = &self.session.settings;
        if self.reported.as_ref() != Some(settings) {
            for (name, value) in self.reported.insert(settings.clone()).reported() {
                self.socket
                    .feed(Backend::ParameterStatus(ParameterStatus::new(name.into(), value.into())))
                    .await?;
            }
        }
        let status = match &self.session.transaction {
            Some(transaction) if transaction.has_failed => TransactionStatus::Error,
            Some(_) => TransactionStatus::Transaction,
            None => {
                self.portals.retain(|_, it| matches!(it, Portal::Rows(_, rows) if rows.is_held));
                TransactionStatus::Idle
            }
        };
        Ok(self.socket.send(Backend::ReadyForQuery(ReadyForQuery::new(status))).await?)
    }

    async fn send(&mut self, message: Backend) -> Result<()> {
        Ok(self.socket.feed(message).await?)
    }
}

/// Runs `work` until the timeout or a cancellation. A panic in DataFusion fails only the statement.
async fn limited(
    cancel: &ConnectionHandle,
    timeout: impl Future<Output = SqlError>,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let canceled = cancel.start_query().await;
    tokio::select! {
        biased;
        _ = canceled => Err(SqlState::CANCELED.error("canceling statement due to user request")),
        error = timeout => Err(error),
        done = AssertUnwindSafe(work).catch_unwind() => {
            done.unwrap_or_else(|_| Err(SqlState::INTERNAL.error("a bug; see the server's log")))
        }
    }
}

fn make_room<T>(
    all: &mut BTreeMap<String, T>,
    name: &str,
    count_max: usize,
    what: &str,
) -> Result<()> {
    all.remove(name);
    if all.len() >= count_max && !name.is_empty() {
        return Err(
            SqlState::LIMIT_EXCEEDED.error(format!("a connection may have {count_max} {what}"))
        );
    }
    Ok(())
}

fn description(fields: Option<Fields>) -> Backend {
    match fields {
        Some(fields) => {
            Backend::RowDescription(RowDescription::new(fields.iter().map(Into::into).collect()))
        }
        None => Backend::NoData(NoData::new()),
    }
}

fn types_of(fields: &[FieldInfo]) -> Vec<Type> {
    fields.iter().map(|field| field.datatype().clone()).collect()
}
