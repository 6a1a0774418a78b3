//! The service trait for the tokens of clients and of joining workers.

use async_trait::async_trait;
use quipu_spec::access::{IssuedJoinToken, IssuedToken, JoinTokenView, NewJoinToken, NewToken, TokenView};
use quipu_spec::error::ServiceError;
use quipu_spec::ids::TokenId;

/// Issues and revokes the tokens of clients and of joining workers.
#[async_trait]
pub trait TokenService: Send + Sync + 'static {
    /// Creates a token. Only its digest is stored.
    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError>;
    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError>;
    /// Revokes a token immediately.
    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError>;
    /// Creates a token with which workers join without the cluster's secret. Only its digest is stored.
    async fn add_join_token(&self, token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError>;
    /// Returns the join tokens that are neither used up nor expired.
    async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError>;
}
