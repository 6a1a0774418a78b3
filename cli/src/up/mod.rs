//! Everything of `quipu up` except its command line: starts a master and workers as processes, here or over ssh,
//! restarts those that die, and stops all of them together.
//!
//! Pure parts: [`policy`] (when to restart and when to give up), [`hosts`] (the hosts file), [`launch`] (arguments).
//! Shell: [`node`] owns one process at a time, [`fleet`] owns the nodes, [`logs`] has their output.
//!
//! Two rules always hold. The secret goes through a node's standard input and nowhere else: no argument, no
//! environment, no file of another machine. And a node's standard input stays open exactly as long as `up` wants the
//! node to live, so that nodes leave even if `up` is killed.

pub(crate) mod fleet;
pub(crate) mod hosts;
pub(crate) mod launch;
pub(crate) mod logs;
pub(crate) mod node;
pub(crate) mod policy;
pub(crate) mod ready;
pub(crate) mod scaling;
