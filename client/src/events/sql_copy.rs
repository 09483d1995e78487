//! The call by which `quipu-sql` learns which files of its columnar copy are valid. No stable API.

use quipu_proto::v1;
#[doc(hidden)]
pub use quipu_proto::v1::DescribeSqlCopyResponse as SqlCopy;

use super::data_client;
use crate::calls::Target;
use crate::client::Client;
use crate::error::{CallError, ErrorCode};

impl Client {
    /// Returns `None` if the partition has no copy.
    #[doc(hidden)]
    pub async fn describe_sql_copy(
        &self,
        (topic, partition): (&str, u32),
    ) -> Result<Option<SqlCopy>, CallError> {
        let target = Target::Leader(topic.to_owned(), partition);
        let described = self.shared.call(&target, self.shared.call_policy(true), |connection| {
            let request = v1::DescribeSqlCopyRequest { topic: topic.to_owned(), partition };
            async move { data_client(connection).describe_sql_copy(request).await }
        });
        match described.await {
            Err(error) if error.is(ErrorCode::NotSupported) => Ok(None),
            described => Ok(Some(described?).filter(|copy| !copy.folder.is_empty())),
        }
    }
}
