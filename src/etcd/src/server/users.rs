//! The service `Auth`.

use std::pin::pin;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use security::Role;
use slog::warn;
use tonic::{Request, Response, Status};

use super::service::{Call, PortKind, Service};
use crate::api::auth_server::Auth;
use crate::api::link::account_change::Kind as Change;
use crate::api::{
    Acknowledgement, AuthStatusResponse, Empty, LoginRequest, LoginResponse, Name, NewPassword,
    NewUser, PermissionGrant, PermissionRevocation, PermissionsResponse, RoleGrant, RoleName,
    RoleRevocation, RolesResponse, User, UsersResponse,
};
use crate::cluster::secret;
use crate::core::{self, Error};

type Answered<T = Acknowledgement> = Result<Response<T>, Status>;

impl Service {
    /// A password would protect nothing on a port that serves the same data in other ways.
    fn require_port_for_passwords(&self, call: &Call) -> core::Result {
        if self.port != PortKind::Node && call.caller.relayed().is_none() {
            return Ok(());
        }
        let reason = "this port takes no passwords, because it also serves all data without one, \
                      through TiKV's protocol: use a port of the setting listen_client_urls, or \
                      that of a separate gateway";
        Err(Error::Refused(reason.to_owned()))
    }

    async fn log_in(&self, call: &Call, request: LoginRequest) -> core::Result<LoginResponse> {
        let LoginRequest { name, password } = request;
        let challenge = self.tokens.challenge(&name).await?;
        self.require_port_for_passwords(call)?;
        let hash = challenge.password_hash();
        if let Err(error) = self.passwords.compare(call.caller.ip(), &name, password, hash).await {
            // The log leaves the name out, because people type passwords in its place.
            call.caller.refuse("Authenticate", &error.to_string());
            return Err(error);
        }
        let token = match &self.web_tokens {
            Some(tokens) => tokens.issue(&name, challenge.accounts_revision())?,
            None => self.tokens.issue(&challenge)?,
        };
        Ok(LoginResponse { header: self.header(challenge.revision), token })
    }

    /// Only somebody who may change users can make the gateway hash.
    async fn hash_for(&self, call: &Call, password: String) -> Result<Bytes, Status> {
        let hashing = async {
            self.gateway.require_root(&call.identity, Role::Admin).await?;
            self.passwords.hash(password).await
        };
        hashing.await.map_err(|error| call.status(&error))
    }

    async fn change_accounts(&self, call: &Call, change: Change) -> Answered {
        let changing = pin!(self.gateway.change_accounts(change, &call.identity));
        let revision = self.finish(call, self.propose(changing).await)?;
        Ok(Response::new(Acknowledgement { header: self.header(revision) }))
    }
}

#[tonic::async_trait]
impl Auth for Service {
    async fn authenticate(&self, request: Request<LoginRequest>) -> Answered<LoginResponse> {
        let (call, request) = self.admit("Authenticate", request).await?;
        self.finish(&call, self.log_in(&call, request).await).map(Response::new)
    }

    async fn auth_enable(&self, request: Request<Empty>) -> Answered {
        let (call, _) = self.admit("AuthEnable", request).await?;
        // Client URLs that wait for passwords may have no caller who could switch them on.
        if self.config.serves_everybody || self.config.listen_client_urls.is_empty() {
            self.require_port_for_passwords(&call).map_err(|error| call.status(&error))?;
        }
        let enabled = self.change_accounts(&call, Change::Enable(secret())).await?;
        let security = &self.config.security;
        let admits_anybody = security.accepts_plaintext() || security.admits_every_name();
        if admits_anybody && security.peer_secret().is_none() {
            warn!(
                self.log,
                "authentication is enabled, but stores and schedulers ask for no \
                 password: keep clients from their ports; `flotilla doctor` names them"
            );
        }
        Ok(enabled)
    }

    async fn user_add(&self, request: Request<NewUser>) -> Answered {
        let (call, NewUser { name, password, options }) = self.admit("UserAdd", request).await?;
        let options = options.unwrap_or_default();
        let password_hash = match options.no_password {
            true => Bytes::new(),
            false => self.hash_for(&call, password).await?,
        };
        let user = User { name, password_hash, roles: Vec::new(), options: Some(options) };
        self.change_accounts(&call, Change::AddUser(user)).await
    }

    async fn user_change_password(&self, request: Request<NewPassword>) -> Answered {
        let (call, request) = self.admit("UserChangePassword", request).await?;
        let password_hash = if request.password.is_empty() {
            let hash = BASE64_STANDARD.decode(request.hashed_password);
            hash.map_err(|_| Status::invalid_argument("hashedPassword is not in base64"))?.into()
        } else {
            self.hash_for(&call, request.password).await?
        };
        let user = User { name: request.name, password_hash, ..User::default() };
        self.change_accounts(&call, Change::ChangePassword(user)).await
    }

    async fn auth_disable(&self, request: Request<Empty>) -> Answered {
        let (call, empty) = self.admit("AuthDisable", request).await?;
        self.change_accounts(&call, Change::Disable(empty)).await
    }

    async fn user_delete(&self, request: Request<Name>) -> Answered {
        let (call, Name { name }) = self.admit("UserDelete", request).await?;
        self.change_accounts(&call, Change::DeleteUser(name)).await
    }

    async fn user_grant_role(&self, request: Request<RoleGrant>) -> Answered {
        let (call, grant) = self.admit("UserGrantRole", request).await?;
        self.change_accounts(&call, Change::GrantRole(grant)).await
    }

    async fn user_revoke_role(&self, request: Request<RoleRevocation>) -> Answered {
        let (call, revocation) = self.admit("UserRevokeRole", request).await?;
        self.change_accounts(&call, Change::RevokeRole(revocation)).await
    }

    async fn role_add(&self, request: Request<Name>) -> Answered {
        let (call, Name { name }) = self.admit("RoleAdd", request).await?;
        self.change_accounts(&call, Change::AddRole(name)).await
    }

    async fn role_delete(&self, request: Request<RoleName>) -> Answered {
        let (call, RoleName { role }) = self.admit("RoleDelete", request).await?;
        self.change_accounts(&call, Change::DeleteRole(role)).await
    }

    async fn role_grant_permission(&self, request: Request<PermissionGrant>) -> Answered {
        let (call, grant) = self.admit("RoleGrantPermission", request).await?;
        self.change_accounts(&call, Change::GrantPermission(grant)).await
    }

    async fn role_revoke_permission(&self, request: Request<PermissionRevocation>) -> Answered {
        let (call, revocation) = self.admit("RoleRevokePermission", request).await?;
        self.change_accounts(&call, Change::RevokePermission(revocation)).await
    }

    async fn auth_status(&self, request: Request<Empty>) -> Answered<AuthStatusResponse> {
        let (call, _) = self.admit("AuthStatus", request).await?;
        let mut response = self.finish(&call, self.gateway.auth_status().await)?;
        // Most callers need no login to ask, but a client learns here too that its token has ended.
        if call.identity.login.proof.is_some() || call.identity.login.is_required {
            self.gateway.require_known_user(&call.identity).map_err(|error| call.status(&error))?;
        }
        self.sign(&mut response.header);
        Ok(Response::new(response))
    }

    async fn user_list(&self, request: Request<Empty>) -> Answered<UsersResponse> {
        let (call, _) = self.admit("UserList", request).await?;
        let mut response = self.finish(&call, self.gateway.users(&call.identity).await)?;
        self.sign(&mut response.header);
        Ok(Response::new(response))
    }

    async fn user_get(&self, request: Request<Name>) -> Answered<RolesResponse> {
        let (call, Name { name }) = self.admit("UserGet", request).await?;
        let mut response =
            self.finish(&call, self.gateway.roles_of(&name, &call.identity).await)?;
        self.sign(&mut response.header);
        Ok(Response::new(response))
    }

    async fn role_list(&self, request: Request<Empty>) -> Answered<RolesResponse> {
        let (call, _) = self.admit("RoleList", request).await?;
        let mut response = self.finish(&call, self.gateway.roles(&call.identity).await)?;
        self.sign(&mut response.header);
        Ok(Response::new(response))
    }

    async fn role_get(&self, request: Request<RoleName>) -> Answered<PermissionsResponse> {
        let (call, RoleName { role }) = self.admit("RoleGet", request).await?;
        let mut response =
            self.finish(&call, self.gateway.permissions_of(&role, &call.identity).await)?;
        self.sign(&mut response.header);
        Ok(Response::new(response))
    }
}
