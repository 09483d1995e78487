//! Administrative calls that a node forwards to the leader of a group.

use std::time::Duration;

use quipu_proto::v1;
use quipu_proto::v1::admin_client::AdminClient;

use super::{Lane, PeerLink, PeerResult};

impl PeerLink {
    /// Asks the node to transfer the leadership of a group to the node with the label `to_node`.
    pub async fn move_leader(
        &self,
        group: u32,
        to_node: u64,
        deadline: Duration,
    ) -> PeerResult<()> {
        let request = v1::MoveLeaderRequest { group, to_node, ..v1::MoveLeaderRequest::default() };
        let mut client = AdminClient::new(self.channel(Lane::Bulk)?);
        self.within(deadline, client.move_leader(request)).await.map(drop)
    }
}
