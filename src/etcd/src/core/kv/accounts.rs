//! What each change of users and roles does to a draft.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::api::link::account_change::Kind as Change;
use crate::api::{PermissionGrant, PermissionRevocation, Role, RoleGrant, RoleRevocation, User};
use crate::core::error::{AuthError, Error, Result, require};
use crate::core::keys::{ACCOUNTS, RequestedKeys};
use crate::core::state::accounts::{Accounts, ROOT, StoredAccounts};
use crate::core::state::draft::Draft;

/// The row is one value of a store. This is enough for some 20,000 users with a role each.
const ACCOUNTS_BYTES_MAX: usize = 4 << 20;

pub(crate) fn change(draft: &mut Draft, change: &Change) -> Result {
    let before = &draft.view.accounts.stored;
    let mut accounts = before.clone();
    if accounts.apply(change)? == Effect::NewRevision {
        accounts.changes = accounts.changes.saturating_add(1);
    }
    if accounts == *before { Ok(()) } else { store(draft, accounts) }
}

/// Replaces all accounts. Their revision never falls.
pub(crate) fn import(draft: &mut Draft, imported: &StoredAccounts) -> Result {
    let present = &draft.view.accounts.stored;
    let changes = imported.changes.max(present.revision());
    store(draft, StoredAccounts { changes, ..imported.clone() })
}

fn store(draft: &mut Draft, accounts: StoredAccounts) -> Result {
    accounts.check_size()?;
    draft.set((ACCOUNTS, Some(accounts.encode_to_vec().into())));
    draft.view.head.mark_accounts();
    draft.view.accounts = Arc::new(Accounts::new(accounts));
    Ok(())
}

#[derive(PartialEq, Eq)]
enum Effect {
    NewRevision,
    SameRevision,
}

impl StoredAccounts {
    pub(crate) fn check_size(&self) -> Result {
        let reason = format!("users and roles have at most {ACCOUNTS_BYTES_MAX} bytes together");
        require(self.encoded_len() <= ACCOUNTS_BYTES_MAX, Error::Limit(reason))
    }

    fn apply(&mut self, change: &Change) -> Result<Effect> {
        match change {
            Change::Enable(secret) => return self.enable(secret).map(|()| Effect::SameRevision),
            Change::Disable(_) if !self.is_enabled => return Ok(Effect::SameRevision),
            Change::Disable(_) => self.is_enabled = false,
            Change::AddUser(user) => self.add_user(user)?,
            Change::DeleteUser(name) => {
                self.keep_root(name == ROOT)?;
                self.users.remove(name).ok_or(AuthError::UserNotFound)?;
            }
            Change::ChangePassword(changed) => {
                let user = self.user(&changed.name)?;
                if !user.options.is_some_and(|options| options.no_password) {
                    user.password_hash = changed.password_hash.clone();
                }
            }
            Change::GrantRole(grant) => return self.grant_role(grant),
            Change::RevokeRole(revocation) => self.revoke_role(revocation)?,
            Change::AddRole(name) => self.add_role(name)?,
            Change::DeleteRole(name) => self.delete_role(name)?,
            Change::GrantPermission(grant) => self.grant_permission(grant)?,
            Change::RevokePermission(revocation) => self.revoke_permission(revocation)?,
        }
        Ok(Effect::NewRevision)
    }

    fn user(&mut self, name: &str) -> Result<&mut User> {
        self.users.get_mut(name).ok_or(AuthError::UserNotFound.into())
    }

    fn role(&mut self, name: &str) -> Result<&mut Role> {
        self.roles.get_mut(name).ok_or(AuthError::RoleNotFound.into())
    }

    /// Refuses a change after which nobody might be allowed to undo it.
    fn keep_root(&self, removes_root: bool) -> Result {
        require(!(self.is_enabled && removes_root), AuthError::InvalidManagement.into())
    }

    fn enable(&mut self, secret: &Bytes) -> Result {
        if self.is_enabled {
            return Ok(());
        }
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        require(root.roles.iter().any(|role| role == ROOT), AuthError::NoRootRole.into())?;
        self.is_enabled = true;
        self.secret = secret.clone();
        Ok(())
    }

    fn add_user(&mut self, user: &User) -> Result {
        require(!user.name.is_empty(), AuthError::NoUser.into())?;
        let earlier = self.users.insert(user.name.clone(), user.clone());
        require(earlier.is_none(), AuthError::UserExists.into())
    }

    fn grant_role(&mut self, RoleGrant { user, role }: &RoleGrant) -> Result<Effect> {
        let is_known = role == ROOT || self.roles.contains_key(role);
        let roles = &mut self.user(user)?.roles;
        require(is_known, AuthError::RoleNotFound.into())?;
        let Err(place) = roles.binary_search(role) else { return Ok(Effect::SameRevision) };
        roles.insert(place, role.clone());
        Ok(Effect::NewRevision)
    }

    fn revoke_role(&mut self, RoleRevocation { name, role }: &RoleRevocation) -> Result {
        self.keep_root(name == ROOT && role == ROOT)?;
        let revoked = self.user(name)?.roles.extract_if(.., |own| own == role).count();
        require(revoked > 0, AuthError::RoleNotGranted.into())
    }

    fn add_role(&mut self, name: &str) -> Result {
        require(!name.is_empty(), AuthError::NoRole.into())?;
        let role = Role { name: name.to_owned(), permissions: Vec::new() };
        require(self.roles.insert(name.to_owned(), role).is_none(), AuthError::RoleExists.into())
    }

    fn delete_role(&mut self, name: &str) -> Result {
        self.keep_root(name == ROOT)?;
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        for user in self.users.values_mut() {
            user.roles.retain(|role| role != name);
        }
        Ok(())
    }

    fn grant_permission(&mut self, grant: &PermissionGrant) -> Result {
        let new = grant.perm.as_ref().ok_or(AuthError::NoPermission)?;
        let has_keys =
            !new.key.is_empty() && RequestedKeys::new(&new.key, &new.range_end).contains(&new.key);
        require(has_keys, AuthError::InvalidManagement.into())?;
        let permissions = &mut self.role(&grant.name)?.permissions;
        match permissions
            .iter_mut()
            .find(|own| own.key == new.key && own.range_end == new.range_end)
        {
            Some(earlier) => earlier.perm_type = new.perm_type,
            None => permissions.push(new.clone()),
        }
        permissions.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(())
    }

    fn revoke_permission(&mut self, revocation: &PermissionRevocation) -> Result {
        let PermissionRevocation { role, key, range_end } = revocation;
        let permissions = &mut self.role(role)?.permissions;
        let revoked =
            permissions.extract_if(.., |own| own.key == key && own.range_end == range_end);
        require(revoked.count() > 0, AuthError::PermissionNotGranted.into())
    }
}
