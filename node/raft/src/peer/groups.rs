//! Names of consumer groups, asked of another node. That is the call of quipu.v1 that clients have
//! too, since nodes of every release answer it.

use node_core::ids::{GroupId, GroupName, TopicName};
use quipu_proto::v1;

/// Which groups are wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupsPage {
    /// Only those of these coordinators, as the asked node has them; none means all, from any node.
    pub coordinators: Vec<GroupId>,
    /// Only those behind it.
    pub after: Option<GroupName>,
    /// At most so many.
    pub limit: u32,
    /// Only those that read it.
    pub topic: Option<TopicName>,
}

/// A page of names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupNames {
    /// Ascending.
    pub names: Vec<String>,
    /// There are others after the last one.
    pub more: bool,
    /// These are only groups that read the topic asked for; a node of 0.2 does not know that
    /// question and lists all groups.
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
    fn from(told: v1::ListGroupsResponse) -> Self {
        Self { names: told.groups, more: told.more, of_topic: told.of_topic }
    }
}
