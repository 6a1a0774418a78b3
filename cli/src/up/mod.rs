//! The implementation of `quipu up`, apart from its command line. It starts a master and workers as processes, locally
//! or over ssh, restarts those that die, and stops all of them together.
//!
//! The pure modules are [`policy`] (when to restart and when to give up), [`hosts`] (the hosts file) and [`launch`]
//! (arguments). The others do I/O: [`node`] owns one process at a time, [`fleet`] owns the nodes, and [`logs`] forwards
//! their output.
//!
//! Two invariants hold. The secret reaches a node only through its standard input: never in an argument, the
//! environment, or a file on another machine. And a node's standard input stays open exactly as long as `up` wants the
//! node to run, so that nodes exit even if `up` is killed.

pub(crate) mod fleet;
pub(crate) mod hosts;
pub(crate) mod launch;
pub(crate) mod logs;
pub(crate) mod node;
pub(crate) mod policy;
pub(crate) mod ready;
pub(crate) mod scaling;
