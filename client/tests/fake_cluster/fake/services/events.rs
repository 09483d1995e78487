//! The events service of the fake cluster: searches, in which every event matches.

use super::*;

const PAGE_EVENTS_MAX: u64 = 256;

#[tonic::async_trait]
impl Events for Node {
    type FollowSelectedStream = ReceiverStream<Result<v1::SelectResponse, Status>>;

    async fn select(&self, _: Request<v1::SelectRequest>) -> RpcResult<v1::SelectResponse> {
        Err(Status::unimplemented("the fake cluster has no filters"))
    }

    async fn follow_selected(
        &self,
        _: Request<v1::SelectRequest>,
    ) -> RpcResult<Self::FollowSelectedStream> {
        Err(Status::unimplemented("the fake cluster has no filters"))
    }

    async fn find(&self, request: Request<v1::FindRequest>) -> RpcResult<v1::FindResponse> {
        let start = request.into_inner().offset;
        let high_watermark = self.cluster.state().events_found;
        let next_offset = high_watermark.min(start + PAGE_EVENTS_MAX);
        let event = |offset| v1::Event { offset, ..Default::default() };
        let events = (start..next_offset).map(event).collect();
        response(Ok(v1::FindResponse { events, next_offset, high_watermark, ..Default::default() }))
    }
}
