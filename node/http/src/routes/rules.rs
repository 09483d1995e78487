//! The flow of a file of rules that has run on this cluster.

use futures::FutureExt as _;
use quipu_rules::Flow;

use super::Caller;
use crate::extract::{GroupPath, Json, Path};
use crate::problem::Reply;

/// Measure the rules whose runners have this group, for a second.
#[utoipa::path(get, path = "/v1/groups/{group}/rules", tag = "groups", params(GroupPath),
    responses((status = 200, body = Object,
        description = "What `quipu run --mermaid -o json` prints.")))]
pub(super) async fn measure_rules(
    session: Caller,
    Path(path): Path<GroupPath>,
) -> Reply<Json<Flow>> {
    Ok(Json(session.rules(&path.group).boxed().await?))
}
