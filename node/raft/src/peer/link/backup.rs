//! The call of backups and restores.

use std::time::Duration;

use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::peer_client::PeerClient;

use super::{Lane, PeerLink, PeerResult};
use node_runtime::limits::PEER_MESSAGE_BYTES_MAX;

impl PeerLink {
    pub async fn backup(
        &self,
        request: pb::BackupRequest,
        within: Duration,
    ) -> PeerResult<pb::BackupResponse> {
        let client = PeerClient::new(self.channel(Lane::Bulk)?);
        let mut client = client.max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        self.within(within, client.backup(request)).await
    }
}
