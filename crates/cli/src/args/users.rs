//! The command lines of `quorate user`, `role` and `auth`. Names and flags are etcdctl's.

use clap::{Args, Subcommand, ValueEnum};

use super::{ClientArgs, Secret};

/// How a cluster gets users.
pub const FIRST_STEPS: &str = "\
Example:
  quorate user add root
  quorate auth enable
  export ETCDCTL_USER=root
  quorate role add app
  quorate role grant-permission app readwrite /app/ --prefix
  quorate user add alice
  quorate user grant-role alice app";

const PASSWORDS: &str = "\
Examples:
  quorate user add alice                    Prompt for the password
  quorate user add alice < password.txt     Read it from the first line
  quorate user add backup --no-password     Authenticate by certificate only

A password on the command line is visible to other local users, for example in ps. Prefer the prompt or \
standard input.";

/// `quorate user …`
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user
    #[command(after_help = PASSWORDS)]
    Add(UserAddArgs),
    /// Show a user's roles
    #[command(after_help = "Example:\n  quorate user get alice --detail")]
    Get(UserGetArgs),
    /// List the users
    List(ClientArgs),
    /// Delete a user
    Delete(UserArgs),
    /// Change a user's password
    #[command(after_help = "\
Examples:
  quorate user passwd alice                    Prompt for the password
  quorate user passwd alice < password.txt     Read it from the first line")]
    Passwd(PasswdArgs),
    /// Grant a role to a user
    #[command(after_help = "Example:\n  quorate user grant-role alice app")]
    GrantRole(UserRoleArgs),
    /// Revoke a role from a user
    RevokeRole(UserRoleArgs),
}

/// `quorate role …`
#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// Add a role
    Add(RoleArgs),
    /// Show a role's permissions
    Get(RoleArgs),
    /// List the roles
    List(ClientArgs),
    /// Delete a role
    Delete(RoleArgs),
    /// Grant a role access to a key or a range of keys
    #[command(after_help = "\
Examples:
  quorate role grant-permission app readwrite /app/ --prefix
  quorate role grant-permission app read /config
  quorate role grant-permission audit read '' --prefix")]
    GrantPermission(GrantArgs),
    /// Revoke a permission from a role
    #[command(after_help = "\
Example:
  quorate role revoke-permission app /app/ --prefix

Specify the key range exactly as it was granted; part of a range cannot be revoked.")]
    RevokePermission(RevokeArgs),
}

/// `quorate auth …`
#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Enable authentication and role-based access control
    #[command(after_help = "\
Example:
  quorate user add root
  quorate auth enable

The user 'root' has full access. It must exist, unless you use --create-root.")]
    Enable(EnableArgs),
    /// Disable authentication, keeping users and roles
    Disable(ClientArgs),
    /// Show whether authentication is enabled
    Status(ClientArgs),
    /// Replace a lost root password, on the host of a member
    ResetRoot(crate::client::reset_root::Args),
}

/// `quorate auth enable`
#[derive(Debug, Args)]
pub struct EnableArgs {
    /// First create root, or set its password, from the credentials of '--user root'. If authentication is
    /// already enabled, only check them
    #[arg(long)]
    pub create_root: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate user add`
#[derive(Debug, Args)]
pub struct UserAddArgs {
    /// User name, optionally with a password
    #[arg(value_name = "NAME[:PASSWORD]")]
    pub name: Secret,
    /// Password of the new user (visible to other local users)
    #[arg(long, value_name = "PASSWORD", conflicts_with = "no_password")]
    pub new_user_password: Option<Secret>,
    /// Authenticate the user only by a client certificate whose common name is the user name
    #[arg(long)]
    pub no_password: bool,
    #[command(flatten)]
    pub source: PasswordSource,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Where a new password comes from.
#[derive(Clone, Copy, Debug, Args)]
pub struct PasswordSource {
    /// Prompt for the password on a terminal; if false, read it from standard input
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_value_t = true,
        default_missing_value = "true",
        action = clap::ArgAction::Set
    )]
    pub interactive: bool,
}

/// `quorate user passwd`
#[derive(Debug, Args)]
pub struct PasswdArgs {
    #[command(flatten)]
    pub source: PasswordSource,
    #[command(flatten)]
    pub of: UserArgs,
}

/// `quorate user get`
#[derive(Debug, Args)]
pub struct UserGetArgs {
    /// Also show the permissions of each role
    #[arg(long)]
    pub detail: bool,
    #[command(flatten)]
    pub of: UserArgs,
}

/// `quorate user delete`
#[derive(Debug, Args)]
pub struct UserArgs {
    /// User name
    pub name: String,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate user grant-role` and `revoke-role`
#[derive(Debug, Args)]
pub struct UserRoleArgs {
    /// User name
    pub name: String,
    /// Role name
    pub role: String,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate role add`, `get` and `delete`
#[derive(Debug, Args)]
pub struct RoleArgs {
    /// Role name
    pub role: String,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// What a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Access {
    Read,
    Write,
    Readwrite,
}

/// `quorate role grant-permission`
#[derive(Debug, Args)]
pub struct GrantArgs {
    /// Role name
    pub role: String,
    /// Type of access
    #[arg(value_enum, ignore_case = true)]
    pub access: Access,
    #[command(flatten)]
    pub keys: super::KeyArgs,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate role revoke-permission`
#[derive(Debug, Args)]
pub struct RevokeArgs {
    /// Role name
    pub role: String,
    #[command(flatten)]
    pub keys: super::KeyArgs,
    #[command(flatten)]
    pub client: ClientArgs,
}
