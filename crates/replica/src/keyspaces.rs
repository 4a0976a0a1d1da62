//! The requests of etcd's, ZooKeeper's and Consul's clients. The three keyspaces do not know each other.

pub(crate) mod consul;
pub(crate) mod etcd;
pub(crate) mod lag;
pub(crate) mod zookeeper;
