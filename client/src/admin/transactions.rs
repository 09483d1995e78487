//! Lists and aborts transactions.

use quipu_proto::v1;
use quipu_proto::v1::transactions_client::TransactionsClient;

use super::Admin;
use crate::CallError;
use crate::calls::Target;

impl Admin {
    /// The transactions that are open or have undelivered markers, the oldest first.
    ///
    /// # Errors
    /// Fails if any coordinator can't be reached.
    pub async fn transactions(&self) -> Result<Vec<v1::TransactionInfo>, CallError> {
        let shared = &self.client.shared;
        let mut all = Vec::new();
        for coordinator in 0.. {
            // No group has this name, so it only remembers the redirects.
            let target = Target::Coordinator(format!("\0{coordinator}"));
            let listed = shared.call(&target, shared.call_policy(true), |connection| async move {
                let client = TransactionsClient::new(connection.channel);
                let mut client = client.max_decoding_message_size(quipu_proto::MESSAGE_BYTES_MAX);
                client.list_transactions(v1::ListTransactionsRequest { coordinator }).await
            });
            let listed = listed.await?;
            all.extend(listed.transactions);
            if coordinator + 1 >= listed.coordinator_count {
                break;
            }
        }
        all.sort_by_key(|transaction| std::cmp::Reverse(transaction.age_ms));
        Ok(all)
    }

    /// Aborts a Kafka producer's open transaction, as its timeout would.
    ///
    /// # Errors
    /// Fails if the id has no open transaction.
    pub async fn abort_transaction(&self, transactional_id: &str) -> Result<(), CallError> {
        let shared = &self.client.shared;
        let aborted =
            shared.call(&Target::Any, shared.call_policy(false), |connection| async move {
                let request =
                    v1::AbortTransactionRequest { transactional_id: transactional_id.into() };
                TransactionsClient::new(connection.channel).abort_transaction(request).await
            });
        aborted.await.map(drop)
    }
}
