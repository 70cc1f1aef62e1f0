//! Declares each setting once, in the crate that uses it.
//!
//! [`declare!`] makes a struct, its `Default` and its [`Declared`]. The crate `input` derives
//! flags, environment variables and the configuration file from that list.

pub mod units;

use std::fmt::Display;

use serde::Serialize;
use serde::de::DeserializeOwned;
pub use toml::{Table, Value};

/// A setting as operators see it.
#[derive(Clone, Debug)]
pub struct Setting {
    pub name: &'static str,
    /// `None` if the setting is unset.
    pub value: Option<Value>,
    /// The help text: one line, without a period.
    pub description: &'static str,
    /// Whether it is a test switch. Help and `flotilla config default` list those apart.
    pub is_for_tests: bool,
}

impl Setting {
    /// Takes the description from `doc`, the joined lines of a documentation comment.
    pub fn new(name: &'static str, value: impl Serialize, doc: &'static str) -> Setting {
        let description = doc.trim_start().trim_end_matches('.');
        Setting { name, value: Value::try_from(value).ok(), description, is_for_tests: false }
    }
}

/// A value that a setting must not have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("setting `{field}` {reason}")]
pub struct ConfigError {
    pub field: &'static str,
    pub reason: String,
}

/// A struct that [`declare!`] has made.
pub trait Declared: Default {
    /// Returns the settings with their present values.
    fn settings(&self) -> Vec<Setting>;

    /// Reads the struct's settings from `table` and ignores other names. A missing one gets its
    /// default. The error names the setting.
    fn from_table(table: &Table) -> Result<Self, String> {
        let mut all = Self::default();
        all.update(table)?;
        Ok(all)
    }

    /// Like [`Declared::from_table`], but a missing setting keeps its present value.
    fn update(&mut self, table: &Table) -> Result<(), String>;

    /// Checks every `min` and `max` of the declaration.
    fn check_limits(&self) -> Result<(), ConfigError>;
}

/// Declares a struct of settings; the test below has an example.
///
/// A field is written `field: type = default;`, and its documentation comment is the help text.
/// `field as name` gives the setting another name than the field. After the default may follow, in
/// this order, `min = 1`, `max = 64` and `for_tests = true`.
///
/// The fields in the block `internal` are not settings: only programs and tests set them.
#[macro_export]
macro_rules! declare {
    (
        $(#[$attribute:meta])*
        $vis:vis struct $struct:ident {$(
            $(#[doc = $doc:literal])+
            $field:ident $(as $name:ident)?: $type:ty = $default:expr
                $(, min = $min:expr)? $(, max = $max:expr)? $(, for_tests = $for_tests:literal)?;
        )*}
        $(internal {$(
            $(#[$internal_doc:meta])*
            $internal:ident: $internal_type:ty = $internal_default:expr $(, min = $least:expr)?;
        )*})?
    ) => {
        $(#[$attribute])*
        $vis struct $struct {
            $($(#[doc = $doc])+ $vis $field: $type,)*
            $($($(#[$internal_doc])* $vis $internal: $internal_type,)*)?
        }

        impl Default for $struct {
            fn default() -> Self {
                Self { $($field: $default,)* $($($internal: $internal_default,)*)? }
            }
        }

        impl $crate::Declared for $struct {
            fn settings(&self) -> Vec<$crate::Setting> {
                vec![$($crate::Setting {
                    $(is_for_tests: $for_tests,)?
                    ..$crate::Setting::new(
                        $crate::declare!(@name $field $($name)?),
                        &self.$field,
                        concat!($($doc),+),
                    )
                },)*]
            }

            fn update(&mut self, table: &$crate::Table) -> Result<(), String> {
                $($crate::read(table, $crate::declare!(@name $field $($name)?), &mut self.$field)?;)*
                Ok(())
            }

            fn check_limits(&self) -> Result<(), $crate::ConfigError> {
                $(
                    let _name = $crate::declare!(@name $field $($name)?);
                    $($crate::check_min(_name, self.$field, $min)?;)?
                    $($crate::check_max(_name, self.$field, $max)?;)?
                )*
                $($($($crate::check_min(stringify!($internal), self.$internal, $least)?;)?)*)?
                Ok(())
            }
        }
    };
    (@name $field:ident) => { stringify!($field) };
    (@name $field:ident $name:ident) => { stringify!($name) };
}

/// Sets `field` to the value of `name`, if the table has one.
pub fn read<T: DeserializeOwned>(table: &Table, name: &str, field: &mut T) -> Result<(), String> {
    if let Some(value) = table.get(name) {
        *field = value.clone().try_into().map_err(|error: toml::de::Error| {
            format!("invalid settings: {} in `{name}`", error.message())
        })?;
    }
    Ok(())
}

pub fn check_min<T>(field: &'static str, value: T, min: T) -> Result<(), ConfigError>
where
    T: PartialOrd + Display,
{
    if value < min {
        return Err(ConfigError { field, reason: format!("must be at least {min}") });
    }
    Ok(())
}

pub fn check_max<T>(field: &'static str, value: T, max: T) -> Result<(), ConfigError>
where
    T: PartialOrd + Display,
{
    if value > max {
        return Err(ConfigError { field, reason: format!("must be at most {max}") });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    declare! {
        #[derive(Debug)]
        struct Example {
            /// Threads that serve
            /// clients.
            thread_count as threads: u32 = 2, min = 1, max = 8;
            /// Seed for tests.
            seed: Option<u64> = None, for_tests = true;
        }
        internal {
            retries: u32 = 3, min = 1;
        }
    }

    #[test]
    fn one_declaration_gives_the_list_the_parser_and_the_limits() {
        let [threads, seed] = &Example::default().settings()[..] else { panic!("two settings") };
        assert_eq!((threads.name, threads.description), ("threads", "Threads that serve clients"));
        assert_eq!((&threads.value, threads.is_for_tests), (&Some(2.into()), false));
        assert_eq!((&seed.value, seed.is_for_tests), (&None, true));

        let read = |text: &str| Example::from_table(&text.parse().unwrap());
        let given = read("seed = 7\nretries = 0").unwrap();
        assert_eq!((given.thread_count, given.seed, given.retries), (2, Some(7), 3));
        assert!(read("threads = 'many'").unwrap_err().ends_with("in `threads`"));

        let refusal = |example: Example| example.check_limits().unwrap_err().to_string();
        assert_eq!(refusal(read("threads = 0").unwrap()), "setting `threads` must be at least 1");
        assert_eq!(refusal(read("threads = 9").unwrap()), "setting `threads` must be at most 8");
        assert_eq!(given.check_limits(), Ok(()));
        assert!(refusal(Example { retries: 0, ..given }).contains("`retries`"));
    }
}
