//! Calls to another node for access control: quota usage, audit records and inspection.

use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::warden_client::WardenClient;

use super::{Lane, PeerLink, PeerResult};
use node_runtime::limits::ACCESS_CALL_WITHIN;

impl PeerLink {
    pub async fn share_usage(&self, request: pb::ShareUsageRequest) -> PeerResult<()> {
        let mut client = WardenClient::new(self.channel(Lane::Control)?);
        self.within(ACCESS_CALL_WITHIN, client.share_usage(request)).await.map(drop)
    }

    pub async fn store_audit(&self, request: pb::StoreAuditRequest) -> PeerResult<()> {
        let mut client = WardenClient::new(self.channel(Lane::Bulk)?);
        self.within(ACCESS_CALL_WITHIN, client.store_audit(request)).await.map(drop)
    }

    pub async fn store_repairs(&self, request: pb::StoreAuditRequest) -> PeerResult<()> {
        let mut client = WardenClient::new(self.channel(Lane::Bulk)?);
        self.within(ACCESS_CALL_WITHIN, client.store_repairs(request)).await.map(drop)
    }

    pub async fn inspect_access(
        &self,
        request: pb::InspectAccessRequest,
    ) -> PeerResult<pb::InspectAccessResponse> {
        let mut client = WardenClient::new(self.channel(Lane::Control)?);
        self.within(ACCESS_CALL_WITHIN, client.inspect_access(request)).await
    }
}
