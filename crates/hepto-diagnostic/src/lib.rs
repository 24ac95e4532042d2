//! Errors, warnings and notices: one [`Diagnostic`] type, and one catalog of their texts.
//!
//! The files in `catalog/` hold every message, by its stable [`Code`]; `catalog/README.md`
//! describes the format. The build script validates them and generates the codes, a constructor for
//! each message and `docs/reference/messages.md`. An unknown message, or a missing or surplus
//! argument, is a compile error.
//!
//! Programs never read a message. They use its code, its [`Details`] and its [`Rules`].
//!
//! ```
//! use hepto_diagnostic::{Code, diagnostic};
//!
//! let error = diagnostic!(E_NET_GW_TWO, address = "10.0.0.2", family = "IPv4", first = "10.0.0.1");
//! assert_eq!(error.code(), Code::E_NET_GW_TWO);
//! assert_eq!(error.message(), "10.0.0.2 is a second IPv4 gateway");
//! ```

mod code;
mod details;
mod diagnostic;
pub mod duration;
mod exit;
mod macros;
mod role;
mod rules;
mod template;
mod text;

/// The constructors behind [`diagnostic!`] and [`text!`].
#[doc(hidden)]
#[allow(non_snake_case, non_camel_case_types, missing_docs)]
pub mod generated {
    include!(concat!(env!("OUT_DIR"), "/messages.rs"));
}

pub use code::{Code, Severity};
pub use details::{Details, Subjects};
pub use diagnostic::Diagnostic;
pub use exit::Exit;
pub use role::Role;
pub use rules::{CausedBy, Rules, Scope};
pub use text::{Text, Translation};
#[doc(hidden)]
pub use tracing;
