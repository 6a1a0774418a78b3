//! Black-box tests of the API: real sockets, and a real master with a scripted worker.

mod access;
mod batch;
mod compress;
mod dispatch;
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
mod workbooks;

use super::{HttpConfig, serve};
use quipu_test_master::{JobLog, TestMaster};
use raw::{Answer, TOKEN, exchange, request};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A running server over a [`TestMaster`].
struct Server {
    master: TestMaster,
    address: SocketAddr,
    task: JoinHandle<()>,
    stop: oneshot::Sender<()>,
}

async fn start(configure: impl FnOnce(&mut HttpConfig)) -> Server {
    start_on(JobLog::Memory, configure).await
}

async fn start_on(log: JobLog, configure: impl FnOnce(&mut HttpConfig)) -> Server {
    let mut config = HttpConfig::new("127.0.0.1:0".parse().unwrap(), Arc::new(|token| token == TOKEN));
    configure(&mut config);
    let master = TestMaster::start_with(log, Arc::clone(&config.eval)).await;
    let (stop, stopped) = oneshot::channel();
    let shutdown = async {
        // Dropping the sender also stops the server.
        let _ = stopped.await;
    };
    let (address, task) = serve(config, master.spy.clone(), shutdown).await.unwrap();
    Server { master, address, task, stop }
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
