//! Who may use the cluster: the tokens of clients, and the membership of workers. `quipu-master-server` applies it to HTTP
//! requests.

pub mod tokens;
pub mod workers;
