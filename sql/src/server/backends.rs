//! The sessions of a server, which `pg_stat_activity` lists and `pg_cancel_backend` cancels. A
//! session sees only those with its own login.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

use datafusion::arrow::array::{AsArray, BooleanArray};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};
use parking_lot::Mutex;
use pgwire::api::ConnectionHandle;
use tokio_util::sync::CancellationToken;

/// As PostgreSQL's `track_activity_query_size`.
const QUERY_BYTES_MAX: usize = 1_024;

#[derive(Default)]
pub struct Backends {
    hasher: RandomState,
    all: Mutex<BTreeMap<i32, Activity>>,
}

#[derive(Clone)]
pub struct Activity {
    pub pid: i32,
    pub is_active: bool,
    /// The running statement, or else the last one.
    pub query: String,
    login: u64,
    cancel: Arc<ConnectionHandle>,
    terminated: CancellationToken,
}

/// One session. It is listed until this is dropped.
pub struct ServerSession {
    backends: Arc<Backends>,
    pub pid: i32,
    login: u64,
    pub terminated: CancellationToken,
}

impl Backends {
    /// Random, so that an id from another server or an earlier process names no session here.
    pub fn pid(&self, number: i32) -> i32 {
        i32::try_from(self.hasher.hash_one(number) >> 33).expect("it has 31 bits")
    }

    /// `login` has the secret too, because nothing checks the name that comes with a token.
    pub fn add(
        self: &Arc<Self>,
        pid: i32,
        login: impl Hash,
        cancel: Arc<ConnectionHandle>,
    ) -> ServerSession {
        let (login, terminated) = (self.hasher.hash_one(login), CancellationToken::new());
        let backend =
            ServerSession { backends: self.clone(), pid, login, terminated: terminated.clone() };
        let (is_active, query) = (false, String::new());
        self.all.lock().insert(pid, Activity { pid, is_active, query, login, cancel, terminated });
        backend
    }
}

impl ServerSession {
    /// Notes the statement that begins, or with `None` that the session is idle.
    pub fn report(&self, query: Option<&str>) {
        if let Some(own) = self.backends.all.lock().get_mut(&self.pid) {
            own.is_active = query.is_some();
            if let Some(query) = query {
                query[..query.floor_char_boundary(QUERY_BYTES_MAX)].clone_into(&mut own.query);
            }
        }
    }

    pub fn activities(&self) -> Vec<Activity> {
        self.backends.all.lock().values().filter(|it| it.login == self.login).cloned().collect()
    }

    pub fn pid_function(&self) -> ScalarUDF {
        let pid = self.pid;
        let kernel = Arc::new(move |_: &[_]| Ok(ColumnarValue::Scalar(pid.into())));
        create_udf("pg_backend_pid", Vec::new(), DataType::Int32, Volatility::Stable, kernel)
    }

    pub fn signal_functions(&self) -> [ScalarUDF; 2] {
        [
            self.signal("pg_cancel_backend", |it| {
                futures::executor::block_on(it.cancel.cancel());
            }),
            self.signal("pg_terminate_backend", |it| it.terminated.cancel()),
        ]
    }

    fn signal(&self, name: &str, send: fn(&Activity)) -> ScalarUDF {
        let activities = self.activities();
        let kernel = move |arguments: &[ColumnarValue]| {
            let pids = ColumnarValue::values_to_arrays(arguments)?.remove(0);
            let found = pids.as_primitive::<Int64Type>().iter().map(|pid| {
                let pid = pid?;
                let found = activities.iter().find(|it| i64::from(it.pid) == pid);
                Some(found.map(send).is_some())
            });
            Ok(ColumnarValue::Array(Arc::new(BooleanArray::from_iter(found))))
        };
        let (takes, kernel) = (vec![DataType::Int64], Arc::new(kernel));
        create_udf(name, takes, DataType::Boolean, Volatility::Volatile, kernel)
    }
}

impl Drop for ServerSession {
    fn drop(&mut self) {
        self.backends.all.lock().remove(&self.pid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_sees_the_open_ones_of_its_login() {
        let backends = Arc::<Backends>::default();
        let [first, second, _other] = [(1, "ann"), (2, "ann"), (3, "bob")]
            .map(|(pid, login)| backends.add(pid, login, Arc::default()));
        second.report(Some(&"€".repeat(1_000)));
        let listed =
            || Vec::from_iter(first.activities().iter().map(|it| (it.pid, it.query.len())));
        assert_eq!(listed(), [(1, 0), (2, 1_023)]);
        drop(second);
        assert_eq!(listed(), [(1, 0)]);
    }
}
