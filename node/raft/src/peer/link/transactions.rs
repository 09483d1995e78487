//! The calls of two-phase commit.

use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::transactions_client::TransactionsClient;

use super::{Lane, PeerLink, PeerResult};
use node_runtime::limits::TRANSACTION_CALL_WITHIN;

impl PeerLink {
    pub async fn execute(&self, request: pb::ExecuteRequest) -> PeerResult<pb::ExecuteResponse> {
        let mut client = TransactionsClient::new(self.channel(Lane::Appends)?);
        self.within(TRANSACTION_CALL_WITHIN, client.execute(request)).await
    }

    pub async fn prepare(&self, request: pb::PrepareRequest) -> PeerResult<pb::PrepareResponse> {
        let mut client = TransactionsClient::new(self.channel(Lane::Appends)?);
        self.within(TRANSACTION_CALL_WITHIN, client.prepare(request)).await
    }
}
