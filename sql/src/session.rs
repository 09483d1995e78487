//! Runs one user's statements, for the server and the command line alike.

use std::sync::Arc;
use std::time::Duration;

use datafusion::execution::SendableRecordBatchStream;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast::{ContextModifier, Expr, ObjectType, Reset, Set, Statement};
use datafusion::sql::sqlparser::ast::{TransactionIsolationLevel as Level, TransactionMode};
use quipu_client::Client;
use tokio::runtime::Handle;

use crate::catalog::Catalog;
use crate::engine::Engine;
use crate::error::{Result, SqlError, SqlState, not_supported};
use crate::export::Export;
use crate::server::ServerSession;
use crate::settings::{DEFAULT_ISOLATION, ISOLATION, REPEATABLE_READ, Settings};
use crate::topic::{CopyAccess, Snapshot, Topics, Warning};
use crate::{dialect, rows};

pub struct Session {
    pub engine: Arc<Engine>,
    pub client: Client,
    /// Only a server's sessions have these two.
    pub copy: Option<CopyAccess>,
    pub of_server: Option<ServerSession>,
    pub settings: Settings,
    pub warning: Arc<Warning>,
    pub transaction: Option<Transaction>,
    /// The names of the connection's open cursors, for `pg_cursors`.
    pub cursors: Vec<String>,
    /// Those of the login, for `RESET`.
    initial: Settings,
    /// Keeps the time of statements, also while they occupy all of the session's own threads.
    timers: Handle,
}

pub struct Transaction {
    pub has_failed: bool,
    /// In `REPEATABLE READ`: the topics with the ends that they had when they were first read.
    topics: Arc<Topics>,
    after_commit: Settings,
    after_rollback: Settings,
}

pub enum Outcome {
    Rows(SendableRecordBatchStream, Arc<Snapshot>),
    Export(Export, SendableRecordBatchStream),
    /// With the command's tag.
    Done(&'static str),
}

impl Session {
    pub fn new(engine: Arc<Engine>, client: Client, settings: Settings) -> Self {
        let warning = Arc::<Warning>::default();
        let of_filters = warning.clone();
        client.on_left_out(move |left_out| {
            if let Some((offset, why)) = &left_out.first_unreadable {
                of_filters.note(&left_out.topic, left_out.partition, *offset, why);
            }
        });
        let (initial, cursors, timers) = (settings.clone(), Vec::new(), Handle::current());
        let (copy, of_server, transaction) = (None, None, None);
        Self {
            engine,
            client,
            copy,
            of_server,
            settings,
            warning,
            transaction,
            cursors,
            initial,
            timers,
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            client: self.client.clone(),
            warning: self.warning.clone(),
            time_zone: self.settings.time_zone().into(),
            pushes_down: self.settings.is_on("enable_pushdown"),
            copy: self.copy.clone().filter(|_| self.settings.is_on("enable_copy")),
            topics: <_>::default(),
            earlier: (self.transaction.as_ref().map(|it| it.topics.clone()))
                .filter(|_| self.settings.get(ISOLATION).is_ok_and(|it| it == REPEATABLE_READ)),
        }
    }

    /// Completes when a statement that begins now has used its time.
    pub fn timeout(&self) -> impl Future<Output = SqlError> + use<> {
        let most = self.engine.limits.query_seconds.map(|it| Duration::from_secs(it.into()));
        let limits = most.into_iter().chain(self.settings.statement_timeout());
        let limit = limits.filter(|limit| !limit.is_zero()).min().unwrap_or(Duration::MAX);
        let _entered = self.timers.enter();
        let used_up = tokio::time::sleep(limit);
        async move {
            used_up.await;
            SqlState::CANCELED
                .error(format!("canceling statement due to statement timeout of {limit:?}"))
        }
    }

    /// The plan of a statement that returns rows.
    pub async fn describe(&self, statement: Statement) -> Result<Option<LogicalPlan>> {
        match returns_rows(&statement) {
            true => Catalog::new(self)?.plan(statement, 0).await.map(Some),
            false => Ok(None),
        }
    }

    pub fn check_transaction(&self) -> Result<()> {
        if self.transaction.as_ref().is_some_and(|it| it.has_failed) {
            let why = "current transaction is aborted, commands ignored until its end";
            return Err(SqlState::FAILED_TRANSACTION.error(why));
        }
        Ok(())
    }

    pub async fn run(&mut self, statement: Statement) -> Result<Outcome> {
        let has_failed = self.check_transaction().is_err();
        Ok(Outcome::Done(match &statement {
            Statement::Commit { chain: false, .. } => self.end_transaction(!has_failed),
            Statement::Rollback { savepoint: None, chain: false } => self.end_transaction(false),
            Statement::Rollback { savepoint: Some(_), .. } => {
                self.transaction.iter_mut().for_each(|it| it.has_failed = false);
                "ROLLBACK"
            }
            _ if let Err(error) = self.check_transaction() => return Err(error),
            _ if returns_rows(&statement) => {
                let (batches, snapshot) = self.query(statement).await?;
                return Ok(Outcome::Rows(batches, snapshot));
            }
            Statement::Copy { to: true, source, target, options, legacy_options, .. } => {
                let export = Export::new(target, options, legacy_options)?;
                let (batches, _) = self.query(dialect::copied(source)?).await?;
                return Ok(Outcome::Export(export, batches));
            }
            Statement::StartTransaction { modes, .. } => {
                self.begin(isolation_of(modes)?).map(|()| "BEGIN")?
            }
            Statement::Savepoint { .. } => "SAVEPOINT",
            Statement::ReleaseSavepoint { .. } => "RELEASE",
            Statement::Deallocate { .. } => "DEALLOCATE",
            Statement::Set(set) => self.set(set).map(|()| "SET")?,
            Statement::Reset(reset) => self.reset(&reset.reset).map(|()| "RESET")?,
            Statement::Discard { .. } => self.reset(&Reset::ALL).map(|()| "DISCARD ALL")?,
            Statement::CreateView(view) => {
                Catalog::new(self)?.create_view(view).await.map(|()| "CREATE VIEW")?
            }
            Statement::Drop { object_type: ObjectType::View, names, if_exists, .. } => {
                Catalog::new(self)?.drop_views(names, *if_exists).await.map(|()| "DROP VIEW")?
            }
            _ => return Err(refusal(&statement)),
        }))
    }

    async fn query(
        &self,
        statement: Statement,
    ) -> Result<(SendableRecordBatchStream, Arc<Snapshot>)> {
        let mut catalog = Catalog::new(self)?;
        let plan = catalog.plan(statement, 0).await?;
        let batches = self.engine.execute(&catalog.state, &plan).await?;
        Ok((rows::of_plan(&plan, batches), catalog.snapshot))
    }

    fn begin(&mut self, isolation: Option<&str>) -> Result<()> {
        if self.transaction.is_some() {
            return Ok(());
        }
        let default = self.settings.get(DEFAULT_ISOLATION)?.to_owned();
        self.transaction = Some(Transaction {
            has_failed: false,
            topics: Arc::default(),
            after_commit: self.settings.clone(),
            after_rollback: self.settings.clone(),
        });
        self.change(ISOLATION, isolation.unwrap_or(&default), true)
    }

    fn end_transaction(&mut self, commits: bool) -> &'static str {
        if let Some(ended) = self.transaction.take() {
            self.settings = if commits { ended.after_commit } else { ended.after_rollback };
        }
        if commits { "COMMIT" } else { "ROLLBACK" }
    }

    fn set(&mut self, set: &Set) -> Result<()> {
        let text = |value: &Expr| value.to_string().trim_matches(['\'', '"']).to_owned();
        match set {
            Set::SingleAssignment { scope, variable, values, .. } => {
                let value = Vec::from_iter(values.iter().map(text)).join(", ");
                self.change(&variable.to_string(), &value, *scope == Some(ContextModifier::Local))
            }
            Set::SetTimeZone { local, value } => self.change("TimeZone", &text(value), *local),
            Set::SetNames { charset_name, .. } => {
                self.change("client_encoding", &charset_name.value, false)
            }
            Set::SetTransaction { modes, snapshot: None, session } => {
                let name = if *session { DEFAULT_ISOLATION } else { ISOLATION };
                isolation_of(modes)?.map_or(Ok(()), |level| self.change(name, level, !session))
            }
            _ => Err(not_supported(set)),
        }
    }

    fn change(&mut self, name: &str, value: &str, is_local: bool) -> Result<()> {
        match &mut self.transaction {
            Some(transaction) if !is_local => transaction.after_commit.set(name, value)?,
            None if is_local => return Ok(()),
            _ => {}
        }
        self.settings.set(name, value)
    }

    fn reset(&mut self, reset: &Reset) -> Result<()> {
        let initial = self.initial.clone();
        if let Reset::ConfigurationParameter(name) = reset {
            return self.change(&name.to_string(), initial.get(&name.to_string())?, false);
        }
        self.transaction.iter_mut().for_each(|it| it.after_commit = initial.clone());
        self.settings = initial;
        Ok(())
    }
}

pub fn returns_rows(statement: &Statement) -> bool {
    match statement {
        Statement::Explain { statement, .. } => matches!(**statement, Statement::Query(_)),
        _ => matches!(statement, Statement::Query(_) | Statement::ShowVariable { .. }),
    }
}

pub fn read_only() -> SqlError {
    SqlState::READ_ONLY
        .error("SQL is read-only here; append events with a client of Quipu or Kafka")
}

fn refusal(statement: &Statement) -> SqlError {
    let text = statement.to_string();
    match text.split(' ').next().unwrap_or_default() {
        "ALTER" | "COPY" | "CREATE" | "DELETE" | "DROP" | "INSERT" | "MERGE" | "TRUNCATE"
        | "UPDATE" => read_only(),
        _ => not_supported(format!("{text:.40}")),
    }
}

fn isolation_of(modes: &[TransactionMode]) -> Result<Option<&'static str>> {
    modes.iter().try_fold(None, |level, mode| match mode {
        TransactionMode::AccessMode(_) => Ok(level),
        TransactionMode::IsolationLevel(Level::ReadCommitted | Level::ReadUncommitted) => {
            Ok(Some("default"))
        }
        TransactionMode::IsolationLevel(Level::RepeatableRead) => Ok(Some(REPEATABLE_READ)),
        TransactionMode::IsolationLevel(_) => Err(not_supported(mode)),
    })
}
