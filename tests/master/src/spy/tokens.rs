//! Forwards the calls for the tokens of clients and of joining workers.

use super::ServiceSpy;
use async_trait::async_trait;
use quipu_api::service::{ServiceError, TokenService};
use quipu_spec::access::{IssuedJoinToken, IssuedToken, JoinTokenView, NewJoinToken, NewToken, TokenView};
use quipu_spec::ids::TokenId;

#[async_trait]
impl TokenService for ServiceSpy {
    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError> {
        self.service()?.add_token(token).await
    }

    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError> {
        self.service()?.tokens().await
    }

    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError> {
        self.service()?.revoke_token(token).await
    }

    async fn add_join_token(&self, token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
        self.service()?.add_join_token(token).await
    }

    async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
        self.service()?.join_tokens().await
    }
}
