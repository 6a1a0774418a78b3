//! The API from outside: real sockets, a service that does as told.

mod access;
mod batch;
mod compress;
mod docs;
mod eval;
mod events;
mod grpc;
mod h2;
mod limits;
mod metrics;
mod numbers;
mod proxy;
mod queue;
mod raw;
mod relay;
mod routes;
mod shares;
mod streams;

use super::{HttpConfig, serve};
use futures_util::FutureExt;
use quipu_api::fake::{self, Fake};
use quipu_master_core::access::tokens::TokenTable;
use quipu_master_core::eval::Payer;
use raw::{Answer, TOKEN, exchange, request};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A running server over a [`Fake`].
struct Server {
    fake: Arc<Fake>,
    address: SocketAddr,
    task: JoinHandle<()>,
    stop: oneshot::Sender<()>,
}

async fn start(configure: impl FnOnce(&mut HttpConfig)) -> Server {
    let fake = Arc::new(Fake::default());
    let mut config = HttpConfig::new("127.0.0.1:0".parse().unwrap(), Arc::new(|token| token == TOKEN));
    configure(&mut config);
    let engine = Arc::clone(&config.eval);
    let evaluate = move |request| {
        let engine = Arc::clone(&engine);
        async move { engine.evaluate(Payer { token: None, tokens: &TokenTable::default() }, request).await }.boxed()
    };
    assert!(fake.engine.set(Box::new(evaluate)).is_ok());
    let (stop, stopped) = oneshot::channel();
    let shutdown = async {
        // Dropped is told, too.
        let _ = stopped.await;
    };
    let (address, task) = serve(config, fake.clone(), shutdown).await.unwrap();
    Server { fake, address, task, stop }
}

impl Server {
    async fn ask(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        exchange(self.address, &request(method, path, headers, body)).await
    }

    async fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, &[], "").await
    }

    async fn submit(&self, body: &str) -> Answer {
        self.ask("POST", "/v1/jobs", &[("Content-Type", "application/json")], body).await
    }
}
