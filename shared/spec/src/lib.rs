//! Jobs as plain data that clients, master and workers share.
//!
//! Reading order: [`ids`], [`access`] (roles and tokens), [`query`] and [`job`] (descriptions of jobs), [`evaluation`]
//! (limits and tiers), [`block`] (rows in the engine), [`calendar`] (dates), [`decimal`], [`error`], [`trace`].
//!
//! Belongs here: serialisable types, and their simple accessors. Does not belong here: parsing or evaluating formulas
//! (`quipu-calc`), messages between nodes (`quipu-net`), requests of clients (`quipu-api`), settings of a process
//! (`quipu-node`), or anything that uses a file, a socket or a clock.

#![warn(missing_docs)]

/// Names the variants of a fieldless enum: defines `ALL`, `name` and `Display`.
#[macro_export]
macro_rules! named {
    ($type:ident { $($variant:ident = $name:literal),+ $(,)? }) => {
        impl $type {
            /// Every variant, in declaration order.
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];

            /// Returns the variant's name.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name),+
                }
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

/// Implements `Send` and `Sync` for a struct, after checking that each of its fields has both.
///
/// This only shortens the build. The compiler derives these traits again for each `async` function that holds the struct,
/// from every type that it contains; an explicit implementation ends that search.
#[doc(hidden)]
#[macro_export]
macro_rules! impl_send_sync {
    ($type:ident { $($field:ident),+ $(,)? }) => {
        #[allow(unsafe_code, reason = "the same implementations that the compiler derives")]
        const _: fn(&$type) = {
            // SAFETY: the closure compiles only if it names every field, and each of them is `Send` and `Sync`.
            unsafe impl Send for $type {}
            // SAFETY: as above.
            unsafe impl Sync for $type {}
            fn check<T: Send + Sync>(_: &T) {}
            |$type { $($field),+ }| { $(check($field);)+ }
        };
    };
}

pub mod access;
pub mod block;
pub mod calendar;
pub mod dataset;
pub mod decimal;
#[doc(hidden)]
pub mod digits;
pub mod error;
pub mod evaluation;
pub mod ids;
pub mod job;
pub mod lookup;
pub mod query;
pub mod scheduling;
mod shorthand;
pub mod stage;
pub mod storage;
mod table_input;
mod table_source;
pub mod trace;

/// Rows of a block: the unit of evaluation, of reduction and of cancellation. Shard boundaries are multiples of it.
pub const BLOCK_ROWS: u64 = 4096;
