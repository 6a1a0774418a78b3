//! Adapts clap flags to the option structs of `quipu-run`, a crate that does not depend on clap.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

/// Declares `$args`, a newtype around the option struct `$options`. clap parses the flags of `$flags`, and the listed
/// fields are moved into `$options`. A field written as `field = function` passes through that function.
macro_rules! options_from_flags {
    ($args:ident($options:ident) from $flags:ident { $($field:ident $(= $convert:path)?),+ $(,)? }) => {
        #[derive(Clone, Debug, Default)]
        #[allow(unreachable_pub, reason = "only some of these types are exported")]
        pub struct $args(pub $options);

        impl std::ops::Deref for $args {
            type Target = $options;

            fn deref(&self) -> &$options {
                &self.0
            }
        }

        impl clap::FromArgMatches for $args {
            fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
                Self::from_arg_matches_mut(&mut matches.clone())
            }

            fn from_arg_matches_mut(matches: &mut clap::ArgMatches) -> Result<Self, clap::Error> {
                let $flags { $($field),+ } = $flags::from_arg_matches_mut(matches)?;
                $($(let $field = $convert($field);)?)+
                #[allow(clippy::needless_update, reason = "some options have fields that are no flags")]
                Ok(Self($options { $($field,)+ ..Default::default() }))
            }

            fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
                Self::from_arg_matches(matches).map(|new| *self = new)
            }
        }

        impl clap::Args for $args {
            fn augment_args(command: clap::Command) -> clap::Command {
                $flags::augment_args(command)
            }

            fn augment_args_for_update(command: clap::Command) -> clap::Command {
                $flags::augment_args_for_update(command)
            }
        }
    };
}

pub(crate) use options_from_flags;

/// Returns a clap value parser that accepts the name of one of `choices`. Each choice is `(name, value, help text)`.
pub fn choice<T: Copy + Send + Sync>(
    choices: &'static [(&'static str, T, &'static str)],
) -> impl TypedValueParser<Value = T> {
    let possible = |(name, _, help): &(&'static str, T, &'static str)| match *help {
        "" => PossibleValue::new(*name),
        help => PossibleValue::new(*name).help(help),
    };
    PossibleValuesParser::new(choices.iter().map(possible)).try_map(|name| quipu_run::parse::choice(choices, &name))
}
