//! Types for listing consumer groups on another node. This uses the public call of quipu.v1,
//! because nodes of every release serve it.

use node_core::ids::{GroupId, GroupName, TopicName};
use quipu_proto::v1;

/// A request for one page of consumer group names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupsPage {
    /// List only the groups of these coordinators, from the node's local replicas. If it is empty,
    /// the node lists all groups of the cluster.
    pub coordinators: Vec<GroupId>,
    /// List only names that sort after this one.
    pub after: Option<GroupName>,
    /// The maximum number of names.
    pub limit: u32,
    /// List only groups that consume this topic.
    pub topic: Option<TopicName>,
}

/// A page of names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupNames {
    /// The names, in ascending order.
    pub names: Vec<String>,
    /// More names follow the last one.
    pub more: bool,
    /// The node applied the topic filter. Release 0.2 ignores the filter and lists all groups.
    pub of_topic: bool,
}

impl From<GroupsPage> for v1::ListGroupsRequest {
    fn from(page: GroupsPage) -> Self {
        Self {
            coordinators: page.coordinators.iter().map(|id| id.0).collect(),
            after: page.after.map(|name| name.to_string()).unwrap_or_default(),
            limit: page.limit,
            topic: page.topic.map(|name| name.to_string()).unwrap_or_default(),
        }
    }
}

impl From<v1::ListGroupsResponse> for GroupNames {
    fn from(response: v1::ListGroupsResponse) -> Self {
        Self { names: response.groups, more: response.more, of_topic: response.of_topic }
    }
}
