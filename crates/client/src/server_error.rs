//! The errors of an etcd server that a client acts on. etcd gives many of them the same status code, so their texts are
//! part of its protocol, and its Go client compares them too. Only this file knows these texts.

use tonic::Status;

macro_rules! server_errors {
    ($($name:ident = $text:literal,)*) => {
        /// An error that etcd's protocol identifies by its text.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ServerError {
            $(#[doc = concat!("`etcdserver: ", $text, "`")] $name,)*
        }

        impl ServerError {
            /// The error with exactly this text, if there is one.
            pub fn from_message(message: &str) -> Option<ServerError> {
                match message.strip_prefix("etcdserver: ")? {
                    $($text => Some(ServerError::$name),)*
                    _ => None,
                }
            }
        }
    };
}

server_errors! {
    NoLeader = "no leader",
    LeaderChanged = "leader changed",
    NotCaughtUp = "member has not caught up with the cluster yet",
    Learner = "rpc not supported for learner",
    BadTransferee = "bad leader transferee",

    RequestTooLarge = "request is too large",
    TooManyOps = "too many operations in txn request",
    NoSpace = "mvcc: database space exceeded",
    Compacted = "mvcc: required revision has been compacted",
    FutureRevision = "mvcc: required revision is a future revision",
    LeaseNotFound = "requested lease not found",

    Unhealthy = "unhealthy cluster",
    ChangeInProgress = "another membership change is under way",
    NotEnoughStarted = "re-configuration failed due to not enough started members",
    MemberExists = "member ID already exist",
    MemberNotFound = "member not found",
    PeerUrlExists = "Peer URLs already exists",
    MemberNotLearner = "can only promote a learner member",
    LearnerNotReady = "can only promote a learner member which is in sync with leader",

    AuthNotEnabled = "authentication is not enabled",
    AuthFailed = "authentication failed, invalid user ID or password",
    InvalidToken = "invalid auth token",
    AuthOldRevision = "revision of auth store is old",
    InvalidAuthManagement = "invalid auth management",
    PermissionDenied = "permission denied",
    PermissionNotGranted = "permission is not granted to the role",
    RootUserNotFound = "root user does not exist",
    RootRoleNotGranted = "root user does not have root role",
    UserEmpty = "user name is empty",
    UserExists = "user name already exists",
    UserNotFound = "user name not found",
    RoleExists = "role name already exists",
    RoleNotFound = "role name not found",
}

impl ServerError {
    /// The error that a status reports, if it is one of these.
    pub fn of(status: &Status) -> Option<ServerError> {
        ServerError::from_message(status.message())
    }
}

/// The member and the kind of an alarm, which a member's status lists among its errors as
/// `memberID:6234764781676093978 alarm:NOSPACE`. An alarm for the whole cluster has no member.
pub fn parse_alarm(error: &str) -> Option<(Option<u64>, &str)> {
    let (member, kind) = error.trim().split_once("alarm:")?;
    let id = member.trim_end().strip_prefix("memberID:");
    Some((id.and_then(|id| id.parse().ok()), kind))
}
