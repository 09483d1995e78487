//! The calls of erasure and scrubbing.

use bytes::Bytes;
use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::peer_client::PeerClient;

use super::{Lane, PeerLink, PeerResult};
use node_runtime::limits::{PEER_MESSAGE_BYTES_MAX, REPAIR_REQUEST_TIMEOUT, REPORT_TIMEOUT};

impl PeerLink {
    pub async fn integrity(
        &self,
        request: pb::SurveyIntegrityRequest,
    ) -> PeerResult<pb::SurveyIntegrityResponse> {
        self.within(REPORT_TIMEOUT, self.peer()?.survey_integrity(request)).await
    }

    pub async fn read_block(&self, request: pb::OffsetRequest) -> PeerResult<Option<Bytes>> {
        let client = PeerClient::new(self.channel(Lane::Bulk)?);
        let mut client = client.max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        Ok(self.within(REPAIR_REQUEST_TIMEOUT, client.read_block(request)).await?.found)
    }

    pub async fn read_chain_hash(&self, request: pb::OffsetRequest) -> PeerResult<Option<Bytes>> {
        Ok(self.within(REPORT_TIMEOUT, self.peer()?.read_chain_hash(request)).await?.found)
    }
}
