//! Examples of the requests about settings, log directories and the cluster.

use kafka_protocol::messages::alter_configs_request::{
    AlterConfigsResource as ReplacedResource, AlterableConfig as ReplacedConfig,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    AlterConfigsRequest, DescribeClusterRequest, DescribeConfigsRequest, DescribeLogDirsRequest,
    IncrementalAlterConfigsRequest, ListConfigResourcesRequest,
};

use super::*;

pub(super) fn example(key: ApiKey, version: i16) -> Bytes {
    let setting = text("retention.ms");
    let value = Some(text("1"));
    match key {
        ApiKey::DescribeConfigs => {
            let resource = DescribeConfigsResource::default().with_resource_name(text("orders"));
            let resource = resource.with_configuration_keys(Some(vec![setting; 2]));
            let resources = vec![resource, Default::default()];
            encoded(&DescribeConfigsRequest::default().with_resources(resources), version)
        }
        ApiKey::IncrementalAlterConfigs => {
            let config = AlterableConfig::default().with_name(setting).with_value(value);
            let resource = AlterConfigsResource::default().with_resource_name(text("orders"));
            let resources = vec![resource.with_configs(vec![config; 2]), Default::default()];
            encoded(&IncrementalAlterConfigsRequest::default().with_resources(resources), version)
        }
        ApiKey::AlterConfigs => {
            let config = ReplacedConfig::default().with_name(setting).with_value(value);
            let resource = ReplacedResource::default().with_resource_name(text("orders"));
            let resources = vec![resource.with_configs(vec![config; 2]), Default::default()];
            encoded(&AlterConfigsRequest::default().with_resources(resources), version)
        }
        ApiKey::ListConfigResources => {
            let kinds = if version >= 1 { vec![2, 4] } else { Vec::new() };
            encoded(&ListConfigResourcesRequest::default().with_resource_types(kinds), version)
        }
        ApiKey::DescribeLogDirs => {
            let topic = DescribableLogDirTopic::default().with_topic(name());
            let topics = Some(vec![topic.with_partitions(vec![0, 1]); 2]);
            encoded(&DescribeLogDirsRequest::default().with_topics(topics), version)
        }
        ApiKey::DescribeCluster => encoded(&DescribeClusterRequest::default(), version),
        other => tools::example(other, version),
    }
}
