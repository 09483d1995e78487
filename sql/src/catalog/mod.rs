//! Finds the topics and views that one statement names, and plans it. Nothing is kept for the next
//! statement, which so sees every earlier change.
//!
//! `views` stores the views. `system` has the tables that describe the others, by their `oids`.

mod oids;
mod system;
mod views;

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::catalog::{CatalogProvider, CatalogProviderList, MemoryCatalogProvider};
use datafusion::catalog::{
    MemoryCatalogProviderList, MemorySchemaProvider, SchemaProvider, TableProvider,
};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::ViewTable;
use datafusion::execution::context::SQLOptions;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement as Planned;
use datafusion::sql::planner::object_name_to_table_reference;
use datafusion::sql::sqlparser::ast::{CreateView, Expr, ObjectName, Statement, visit_expressions};
use futures::FutureExt;
use futures::future::BoxFuture;

pub use self::oids::BUILT_IN;
pub use self::system::SystemTables;
use self::views::Views;
use crate::error::{Result, SqlError, SqlState, not_supported};
use crate::session::{Session, read_only};
use crate::topic::{OPTIONAL, Snapshot, StateFunction, TopicTable};
use crate::{dialect, limits};

pub const DATABASE: &str = "quipu";
pub const SCHEMA: &str = "public";

pub struct Catalog<'a> {
    pub state: SessionState,
    session: &'a Session,
    pub snapshot: Arc<Snapshot>,
    database: Arc<MemoryCatalogProvider>,
    tables: Arc<MemorySchemaProvider>,
    views: Option<Views>,
}

impl<'a> Catalog<'a> {
    pub fn new(session: &'a Session) -> Result<Self> {
        let snapshot = Arc::new(session.snapshot());
        let (database, tables) =
            (Arc::new(MemoryCatalogProvider::new()), Arc::new(MemorySchemaProvider::new()));
        database.register_schema(SCHEMA, tables.clone())?;
        let databases = MemoryCatalogProviderList::new();
        databases.register_catalog(DATABASE.into(), database.clone());
        let mut state = session.engine.state(&session.settings)?;
        state.register_catalog_list(Arc::new(databases));
        state.register_udtf("state", Arc::new(StateFunction(snapshot.clone())));
        if let Some(own) = &session.of_server {
            state.register_udf(Arc::new(own.pid_function()))?;
        }
        Ok(Self { state, session, snapshot, database, tables, views: None })
    }

    /// `depth` is the number of views around the statement.
    pub fn plan(
        &mut self,
        statement: Statement,
        depth: usize,
    ) -> BoxFuture<'_, Result<LogicalPlan>> {
        async move {
            let is_whole = names_optional_column(&statement);
            if depth == 0 && dialect::names_table_by_cast(&statement) {
                self.describe_tables().await?;
            }
            let statement =
                Planned::Statement(Box::new(dialect::rewrite(statement, &self.session.settings)?));
            let tables = self.state.resolve_table_references(&statement)?;
            for table in &tables {
                let is_function = table.table() == "unnest"
                    || self.state.table_functions().contains_key(table.table());
                match table.schema().unwrap_or(SCHEMA) {
                    SCHEMA if is_function => drop(self.add(table.table(), depth).await),
                    SCHEMA => self.add(table.table(), depth).await?,
                    "pg_catalog" | "information_schema" if depth > 0 => {
                        return Err(not_supported("a view of a system table"));
                    }
                    schema @ ("pg_catalog" | "information_schema") => {
                        self.add_system_table(schema, table.table()).await?;
                    }
                    _ => return Err(undefined(&table.to_string())),
                }
            }
            // AFTER its views are planned, each with the columns that it names itself.
            for name in tables.iter().map(|table| table.table()) {
                if self.snapshot.topics.lock().contains_key(name) {
                    self.tables.deregister_table(name)?;
                    self.add_topic(name, is_whole)?;
                }
            }
            let plan = self.state.statement_to_plan(statement).await?;
            let only_queries = SQLOptions::new()
                .with_allow_ddl(false)
                .with_allow_dml(false)
                .with_allow_statements(false);
            only_queries.verify_plan(&plan).map_err(|_| read_only())?;
            dialect::check_subqueries(&plan)?;
            Ok(plan)
        }
        .boxed()
    }

    pub async fn create_view(mut self, view: &CreateView) -> Result<()> {
        if view.materialized || view.temporary {
            return Err(not_supported("a materialized or temporary view"));
        }
        let (name, client) = (name_of(&view.name)?, &self.session.client);
        let is_topic = self.snapshot.topic(&name).await.is_ok();
        let columns = Vec::from_iter(view.columns.iter().map(|column| column.name.to_string()));
        let mut query = dialect::text_of(view.query.clone())?;
        if !columns.is_empty() {
            query = format!("SELECT * FROM ({query}) AS v ({})", columns.join(", "));
        }
        let replaces = self.views().await?.queries.insert(name.clone(), query.clone()).is_some();
        if is_topic || (replaces && !view.or_replace) {
            let error =
                SqlState::DUPLICATE_TABLE.error(format!("relation \"{name}\" already exists"));
            return if view.if_not_exists { Ok(()) } else { Err(error) };
        }
        let plan = self.plan_view(&query, 0).await?;
        self.state.optimize(&plan)?;
        self.views().await?.store(client, &[name]).await
    }

    pub async fn drop_views(mut self, names: &[ObjectName], if_exists: bool) -> Result<()> {
        let client = &self.session.client;
        let (views, mut dropped) = (self.views().await?, Vec::new());
        for name in names {
            let name = name_of(name)?;
            if views.queries.remove(&name).is_some() {
                dropped.push(name);
            } else if !if_exists {
                return Err(
                    SqlState::UNDEFINED_TABLE.error(format!("view \"{name}\" does not exist"))
                );
            }
        }
        if dropped.is_empty() { Ok(()) } else { views.store(client, &dropped).await }
    }

    /// A topic wins over a view, so that no user can redirect the queries of another.
    async fn add(&mut self, name: &str, depth: usize) -> Result<()> {
        if self.tables.table_exist(name) {
            return Ok(());
        }
        let is_topic_name = name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
        let missing = match self.snapshot.topic(name).await {
            Ok(_) => return self.add_topic(name, false),
            Err(error) if error.state == SqlState::UNDEFINED_TABLE || !is_topic_name => {
                undefined(name)
            }
            Err(error) if error.state == SqlState::PERMISSION_DENIED => error,
            Err(error) => return Err(error),
        };
        let views = self.views().await;
        let views =
            views.map_err(|it| it.state.error(format!("{missing}; views can't be read: {it}")))?;
        let query = views.queries.get(name).ok_or(missing)?.clone();
        let plan = self.plan_view(&query, depth).await.map_err(|error| match depth {
            0 => error.state.error(format!("view \"{name}\": {error}")),
            _ => error,
        })?;
        self.register(name, Arc::new(ViewTable::new(plan, Some(query))))
    }

    fn add_topic(&self, name: &str, is_whole: bool) -> Result<()> {
        let (snapshot, fields) = (self.snapshot.clone(), Vec::new());
        self.register(name, Arc::new(TopicTable { snapshot, name: name.into(), is_whole, fields }))
    }

    fn register(&self, name: &str, table: Arc<dyn TableProvider>) -> Result<()> {
        if !self.tables.table_exist(name) {
            self.tables.register_table(name.into(), table)?;
        }
        Ok(())
    }

    async fn plan_view(&mut self, query: &str, depth: usize) -> Result<LogicalPlan> {
        let too_large =
            || SqlState::LIMIT_EXCEEDED.error("a view names itself, or has too many levels");
        if depth >= limits::VIEW_DEPTH_MAX {
            return Err(too_large());
        }
        let Ok([statement @ Statement::Query(_)]) = <[_; 1]>::try_from(dialect::parse(query)?)
        else {
            return Err(SqlState::SYNTAX.error("a view must be one query"));
        };
        let (plan, mut nodes) = (self.plan(statement, depth + 1).await?, 0);
        plan.apply_with_subqueries(|_| {
            nodes += 1;
            if nodes > limits::VIEW_PLAN_NODES_MAX {
                Err(too_large().into())
            } else {
                Ok(TreeNodeRecursion::Continue)
            }
        })?;
        Ok(plan)
    }

    async fn views(&mut self) -> Result<&mut Views> {
        let views = match self.views.take() {
            Some(views) => views,
            None => Views::load(&self.session.client).await?,
        };
        Ok(self.views.insert(views))
    }

    async fn add_system_table(&mut self, schema: &str, name: &str) -> Result<()> {
        self.describe_tables().await?;
        let Some(tables) = self.database.schema(schema).filter(|it| !it.table_exist(name)) else {
            return Ok(());
        };
        let table = match system::view(schema, name) {
            Some(query) => {
                let plan = self.plan(Statement::Query(Box::new(query.clone())), 0).await?;
                Some(Arc::new(ViewTable::new(plan, None)) as _)
            }
            None if schema == "pg_catalog" => self.session.engine.system_tables.get(name).await?,
            None => None,
        };
        let table = table.ok_or_else(|| undefined(&format!("{schema}.{name}")))?;
        tables.register_table(name.into(), table)?;
        Ok(())
    }

    /// Lists the topics that the user may describe, and the views that can be planned for her.
    async fn describe_tables(&mut self) -> Result<()> {
        if self.database.schema("pg_catalog").is_some() {
            return Ok(());
        }
        for topic in self.session.client.admin().list_topics().await? {
            self.add_topic(&topic.name, false)?;
        }
        let names = match self.views().await {
            Err(error) if error.state == SqlState::PERMISSION_DENIED => Vec::new(),
            views => views?.queries.keys().cloned().collect(),
        };
        for name in names {
            self.add(&name, 0)
                .await
                .or_else(|it| if it.state == SqlState::CLUSTER { Err(it) } else { Ok(()) })?;
        }
        for function in system::describe(&*self.tables, self.session, &self.database).await? {
            self.state.register_udf(Arc::new(function))?;
        }
        Ok(())
    }
}

fn names_optional_column(statement: &Statement) -> bool {
    let search = visit_expressions(statement, |expression| {
        let name = match expression {
            Expr::Identifier(name) => Some(name),
            Expr::CompoundIdentifier(parts) => parts.last(),
            _ => None,
        };
        match name.is_some_and(|name| OPTIONAL.iter().any(|it| name.value.eq_ignore_ascii_case(it)))
        {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    });
    search.is_break()
}

fn name_of(name: &ObjectName) -> Result<String> {
    let table = object_name_to_table_reference(name.clone(), true)?;
    match table.schema() {
        None | Some(SCHEMA) => Ok(table.table().into()),
        Some(_) => Err(not_supported("a view outside the schema public")),
    }
}

fn undefined(name: &str) -> SqlError {
    let advice = "a name with capitals, '.' or '-' needs double quotes";
    SqlState::UNDEFINED_TABLE.error(format!("relation \"{name}\" does not exist ({advice})"))
}
