//! The paths of the JSON gateway.

const PATHS: &[(&str, &str)] = &[
    ("KV/Range", "/v3/kv/range"),
    ("KV/Put", "/v3/kv/put"),
    ("KV/DeleteRange", "/v3/kv/deleterange"),
    ("KV/Txn", "/v3/kv/txn"),
    ("KV/Compact", "/v3/kv/compaction"),
    ("Lease/LeaseGrant", "/v3/lease/grant"),
    ("Lease/LeaseRevoke", "/v3/lease/revoke"),
    ("Lease/LeaseTimeToLive", "/v3/lease/timetolive"),
    ("Lease/LeaseLeases", "/v3/lease/leases"),
    ("Cluster/MemberAdd", "/v3/cluster/member/add"),
    ("Cluster/MemberRemove", "/v3/cluster/member/remove"),
    ("Cluster/MemberUpdate", "/v3/cluster/member/update"),
    ("Cluster/MemberList", "/v3/cluster/member/list"),
    ("Cluster/MemberPromote", "/v3/cluster/member/promote"),
    ("Maintenance/Alarm", "/v3/maintenance/alarm"),
    ("Maintenance/Status", "/v3/maintenance/status"),
    ("Maintenance/Defragment", "/v3/maintenance/defragment"),
    ("Maintenance/Hash", "/v3/maintenance/hash"),
    ("Maintenance/HashKV", "/v3/maintenance/hashkv"),
    ("Maintenance/MoveLeader", "/v3/maintenance/transfer-leadership"),
    ("Maintenance/Downgrade", "/v3/maintenance/downgrade"),
    ("Auth/AuthEnable", "/v3/auth/enable"),
    ("Auth/AuthDisable", "/v3/auth/disable"),
    ("Auth/AuthStatus", "/v3/auth/status"),
    ("Auth/Authenticate", "/v3/auth/authenticate"),
    ("Auth/UserAdd", "/v3/auth/user/add"),
    ("Auth/UserGet", "/v3/auth/user/get"),
    ("Auth/UserList", "/v3/auth/user/list"),
    ("Auth/UserDelete", "/v3/auth/user/delete"),
    ("Auth/UserChangePassword", "/v3/auth/user/changepw"),
    ("Auth/UserGrantRole", "/v3/auth/user/grant"),
    ("Auth/UserRevokeRole", "/v3/auth/user/revoke"),
    ("Auth/RoleAdd", "/v3/auth/role/add"),
    ("Auth/RoleGet", "/v3/auth/role/get"),
    ("Auth/RoleList", "/v3/auth/role/list"),
    ("Auth/RoleDelete", "/v3/auth/role/delete"),
    ("Auth/RoleGrantPermission", "/v3/auth/role/grant"),
    ("Auth/RoleRevokePermission", "/v3/auth/role/revoke"),
    ("Lock/Lock", "/v3/lock/lock"),
    ("Lock/Unlock", "/v3/lock/unlock"),
    ("Election/Campaign", "/v3/election/campaign"),
    ("Election/Proclaim", "/v3/election/proclaim"),
    ("Election/Leader", "/v3/election/leader"),
    ("Election/Resign", "/v3/election/resign"),
];

/// Where the gateway takes a unary method.
pub fn of(method: &str) -> Option<&'static str> {
    PATHS
        .iter()
        .find(|(name, _)| *name == method)
        .map(|(_, path)| *path)
}

/// The method behind a path. Some methods of leases have two.
pub fn method(path: &str) -> Option<&'static str> {
    let path = path.replace("/v3/kv/lease/", "/v3/lease/");
    PATHS
        .iter()
        .find(|(_, known)| *known == path)
        .map(|(name, _)| *name)
}
