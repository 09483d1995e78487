//! Calls to another node for access control: quota usage, audit records and inspection.

use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::warden_client::WardenClient;

use super::{Answer, On, PeerLink};
use node_runtime::limits::ACCESS_CALL_WITHIN;

impl PeerLink {
    pub async fn share_usage(&self, request: pb::ShareUsageRequest) -> Answer<()> {
        let mut client = WardenClient::new(self.channel(On::Control)?);
        self.within(ACCESS_CALL_WITHIN, client.share_usage(request)).await.map(drop)
    }

    pub async fn store_audit(&self, request: pb::StoreAuditRequest) -> Answer<()> {
        let mut client = WardenClient::new(self.channel(On::Bulk)?);
        self.within(ACCESS_CALL_WITHIN, client.store_audit(request)).await.map(drop)
    }

    pub async fn inspect_access(
        &self,
        request: pb::InspectAccessRequest,
    ) -> Answer<pb::InspectAccessResponse> {
        let mut client = WardenClient::new(self.channel(On::Control)?);
        self.within(ACCESS_CALL_WITHIN, client.inspect_access(request)).await
    }
}
