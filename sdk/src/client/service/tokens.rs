//! The client's methods that manage client tokens and join tokens.

use crate::client::{Busy, HttpClient};
use async_trait::async_trait;
use quipu_api::api::{JOIN_TOKENS_PATH, JoinTokenList, TOKENS_PATH, TokenList};
use quipu_api::service::{ServiceError, TokenService};
use quipu_spec::access::{IssuedJoinToken, IssuedToken, JoinTokenView, NewJoinToken, NewToken, TokenView};
use quipu_spec::ids::TokenId;
use reqwest::Method;

#[async_trait]
impl TokenService for HttpClient {
    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError> {
        self.make_token(TOKENS_PATH, &token).await
    }

    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError> {
        Ok(self.get::<TokenList>(TOKENS_PATH).await?.tokens)
    }

    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError> {
        let path = format!("{TOKENS_PATH}/{token}");
        self.send(&|| self.request(Method::DELETE, &path), Busy::Wait).await.map(drop)
    }

    async fn add_join_token(&self, token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
        self.make_token(JOIN_TOKENS_PATH, &token).await
    }

    async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
        Ok(self.get::<JoinTokenList>(JOIN_TOKENS_PATH).await?.tokens)
    }
}
