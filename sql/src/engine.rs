//! DataFusion, configured once for all sessions, and the memory and disk of each query.

use std::sync::Arc;

use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::execution::{FunctionRegistry, SendableRecordBatchStream, SessionState};
use datafusion::execution::{SessionStateBuilder, TaskContext};
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::execute_stream;
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use datafusion_pg_catalog::pg_catalog::setup_pg_catalog;

use crate::catalog::{DATABASE, SCHEMA, SystemTables};
use crate::error::Result;
use crate::json::{Function, Operators};
use crate::limits::QueryLimits;
use crate::memory::QueryMemory;
use crate::settings::Settings;
use crate::{dialect, functions, operators, topic};

/// The least memory for each thread of a query. With less, sorts fail where they could spill.
const THREAD_MEMORY_MIB: usize = 64;
/// A sort merges one spilled run at a time for this much of its thread's memory. Without a limit it
/// takes the memory that another sort of the query needs. A run of 1 kB rows needs 32 MiB.
const RUN_MEMORY_MIB: usize = 64;

pub struct Engine {
    pub limits: QueryLimits,
    pub system_tables: SystemTables,
    state: SessionState,
}

impl Engine {
    pub fn new(limits: QueryLimits) -> Result<Self> {
        let mut config = SessionConfig::new()
            .with_default_catalog_and_schema(DATABASE, SCHEMA)
            .set_str("datafusion.sql_parser.dialect", "postgresql")
            .set_bool("datafusion.sql_parser.map_string_types_to_utf8view", false)
            .set_bool("datafusion.sql_parser.support_varchar_with_length", false)
            .set_bool("datafusion.sql_parser.enable_subquery_sort_elimination", false)
            // The check fails where only the logical plan can prove that a CASE is never NULL.
            .set_bool("datafusion.execution.skip_physical_aggregate_schema_check", true)
            .set_bool("datafusion.explain.physical_plan_only", true);
        let (options, memory_mib) =
            (&mut config.options_mut().execution, limits.query_memory_mib as usize);
        options.target_partitions =
            options.target_partitions.min(memory_mib.div_ceil(THREAD_MEMORY_MIB));
        options.sort_spill_reservation_bytes =
            options.sort_spill_reservation_bytes.min((memory_mib << 20) / 32);
        let context = SessionContext::new_with_config(config);
        setup_pg_catalog(&context, DATABASE, EmptyContextProvider).map_err(|error| *error)?;
        context.register_udf(Function::TypeOf.udf().with_aliases(["json_typeof"]));
        context.register_udf(Function::ArrayLength.udf().with_aliases(["json_array_length"]));
        context.register_udf(dialect::timezone());
        context.register_udf(Function::Exists.udf());
        let mut builder =
            SessionStateBuilder::from(context.state()).with_type_planner(Arc::new(dialect::Types));
        builder
            .expr_planners()
            .get_or_insert_default()
            .splice(..0, [Arc::new(Operators) as _, Arc::new(dialect::Typed) as _]);
        builder.relation_planners().get_or_insert_default().push(Arc::new(dialect::Unions));
        let mut state = builder.build();
        state.register_function_rewrite(Arc::new(dialect::Types))?;
        datafusion_pg_functions::register_all(&mut state);
        functions::register(&mut state)?;
        Ok(Self { limits, system_tables: SystemTables::new()?, state })
    }

    pub fn threads_per_query(&self) -> usize {
        self.state.config().target_partitions()
    }

    /// The state for one statement.
    pub fn state(&self, settings: &Settings) -> Result<SessionState> {
        let mut state = self.state.clone();
        let options = state.config_mut().options_mut();
        options.execution.time_zone = Some(settings.time_zone());
        options.optimizer.prefer_hash_join = settings.is_on("enable_hashjoin");
        if !options.optimizer.prefer_hash_join {
            // DataFusion plans no merge join for one thread.
            options.execution.target_partitions = options.execution.target_partitions.max(2);
        }
        let functions = state.scalar_functions().values();
        let zoned =
            functions.filter_map(|it| it.inner().with_updated_config(state.config_options()));
        for function in Vec::from_iter(zoned) {
            state.register_udf(Arc::new(function))?;
        }
        state.mark_start_execution();
        Ok(state)
    }

    pub async fn execute(
        &self,
        state: &SessionState,
        plan: &LogicalPlan,
    ) -> Result<SendableRecordBatchStream> {
        let memory_mib = self.limits.query_memory_mib as usize;
        let run_count = memory_mib / state.config().target_partitions() / RUN_MEMORY_MIB;
        let runtime = RuntimeEnvBuilder::new()
            .with_memory_pool(Arc::new(QueryMemory::new(memory_mib << 20)))
            .with_max_spill_merge_fan_in(run_count.max(2))
            .with_max_temp_directory_size(u64::from(self.limits.query_disk_mib) << 20);
        let task = TaskContext::from(state).with_runtime(runtime.build_arc()?);
        let plan = topic::push_into_scans(state.optimize(plan)?)?;
        let plan = state.query_planner().create_physical_plan(&plan, state).await?;
        let plan = operators::limited(plan)?;
        Ok(execute_stream(plan, Arc::new(task))?)
    }
}
