//! The master's service for the tokens of clients and of joining workers.

use super::MasterService;
use async_trait::async_trait;
use quipu_api::service::{ServiceError, TokenService};
use quipu_spec::access::{IssuedJoinToken, IssuedToken, JoinTokenView, NewJoinToken, NewToken, TokenView};
use quipu_spec::ids::TokenId;

#[async_trait]
impl TokenService for MasterService {
    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError> {
        self.tokens.issue(self.store(), token).await
    }

    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError> {
        Ok(self.tokens.all())
    }

    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError> {
        self.tokens.revoke(self.store(), token).await
    }

    async fn add_join_token(&self, token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
        self.joined_workers()?.issue(token).await
    }

    async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
        self.joined_workers().map_or(Ok(Vec::new()), |workers| workers.tokens())
    }
}
