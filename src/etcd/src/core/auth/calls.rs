//! The calls of the service `Auth`, and the checks for calls that name no keys.

use std::sync::Arc;

use bytes::Bytes;
use security::Role;

use crate::api::link::account_change::Kind as Change;
use crate::api::permission::Access;
use crate::api::{
    AuthStatusResponse, Header, Permission, PermissionsResponse, RolesResponse, UsersResponse,
};
use crate::core::error::{AuthError, Error, Result, require};
use crate::core::gateway::Gateway;
use crate::core::identity::Identity;
use crate::core::kv::request::Request;
use crate::core::state::accounts::{Accounts, ROOT};
use crate::core::state::record::Head;

impl Gateway {
    /// Whether authentication is enabled, as far as this gateway knows.
    pub fn requires_login(&self) -> bool {
        self.tail.view.borrow().accounts.stored.is_enabled
    }

    /// The accounts with all acknowledged changes.
    pub(crate) async fn accounts(&self) -> Result<(Head, Arc<Accounts>)> {
        let head = self.sync().await?;
        Ok((head, self.tail.accounts()))
    }

    /// Requires any valid login. It needs no cluster, so it may miss the latest changes.
    pub fn require_known_user(&self, caller: &Identity) -> Result {
        self.tail.position()?;
        self.tail.accounts().admit(&caller.login).map(drop)
    }

    /// Requires etcd's role `root`, and a role of the access file. Returns the newest head.
    pub async fn require_root(&self, caller: &Identity, role: Role) -> Result<Head> {
        require(caller.rights.role >= role, Error::PermissionDenied)?;
        let (head, accounts) = self.accounts().await?;
        accounts.admit(&caller.login)?.require_root()?;
        Ok(head)
    }

    /// Returns the newest revision of the keys.
    pub async fn change_accounts(&self, change: Change, caller: &Identity) -> Result<i64> {
        require(caller.rights.role >= Role::Admin, Error::PermissionDenied)?;
        let request = Arc::new(Request::ChangeAccounts(change));
        Ok(self.write_anywhere(request, caller, &None).await?.revision)
    }

    pub async fn auth_status(&self) -> Result<AuthStatusResponse> {
        let (head, accounts) = self.accounts().await?;
        Ok(AuthStatusResponse {
            header: Header::at(head.revision),
            enabled: accounts.stored.is_enabled,
            auth_revision: accounts.stored.revision(),
        })
    }

    pub async fn users(&self, caller: &Identity) -> Result<UsersResponse> {
        let head = self.require_root(caller, Role::Client).await?;
        let users = self.tail.accounts().stored.users.keys().cloned().collect();
        Ok(UsersResponse { header: Header::at(head.revision), users })
    }

    pub async fn roles(&self, caller: &Identity) -> Result<RolesResponse> {
        let head = self.require_root(caller, Role::Client).await?;
        let roles = self.tail.accounts().stored.roles.keys().cloned().collect();
        Ok(RolesResponse { header: Header::at(head.revision), roles })
    }

    /// Every user may ask for the own roles.
    pub async fn roles_of(&self, user: &str, caller: &Identity) -> Result<RolesResponse> {
        let (head, accounts) = self.accounts().await?;
        require(
            may_see_all(&accounts, caller)? || caller.login.user == user,
            Error::PermissionDenied,
        )?;
        let user = accounts.stored.users.get(user).ok_or(AuthError::UserNotFound)?;
        Ok(RolesResponse { header: Header::at(head.revision), roles: user.roles.clone() })
    }

    /// Every user may ask for the permissions of the own roles.
    pub async fn permissions_of(
        &self,
        role: &str,
        caller: &Identity,
    ) -> Result<PermissionsResponse> {
        let (head, accounts) = self.accounts().await?;
        let user = accounts.stored.users.get(&caller.login.user);
        let has_role = user.is_some_and(|user| user.roles.iter().any(|own| own == role));
        require(may_see_all(&accounts, caller)? || has_role, Error::PermissionDenied)?;
        let stored = accounts.stored.roles.get(role).ok_or(AuthError::RoleNotFound)?;
        let everything = Permission {
            perm_type: Access::Readwrite.into(),
            key: Bytes::new(),
            range_end: Bytes::from_static(b"\0"),
        };
        let perm = if role == ROOT { vec![everything] } else { stored.permissions.clone() };
        Ok(PermissionsResponse { header: Header::at(head.revision), perm })
    }
}

fn may_see_all(accounts: &Accounts, caller: &Identity) -> Result<bool> {
    Ok(accounts.admit(&caller.login)?.is_root() && caller.rights.role >= Role::Client)
}
