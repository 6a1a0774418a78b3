//! `quipu up`, locally and over ssh, and the systemd service files.

mod local;
mod ssh;
mod systemd;
