//! Reports a partition's read error to the application, after committing its progress.

use tokio::time::timeout;

use super::{GroupConsumeError, GroupConsumer};

impl GroupConsumer {
    /// Returns the pending error, if any. Commits first if the error is fatal, so that an
    /// application that exits on it does not reprocess records after a restart.
    pub(super) async fn report_stopped(&mut self) -> Result<(), GroupConsumeError> {
        let Some(error) = &self.stopped else { return Ok(()) };
        if self.commits_itself() && !error.retriable() {
            self.note_positions();
            let within = self.client.shared.config.request_timeout;
            match timeout(within, self.commits.commit(None)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "what was done stays uncommitted"),
                Err(_) => tracing::warn!(?within, "what was done is not committed yet"),
            }
        }
        self.stopped.take().map_or(Ok(()), |error| Err(error.into()))
    }
}
