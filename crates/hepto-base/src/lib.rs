//! Mechanisms that several crates share, one for each job. Look here before you write a retry rule,
//! a state file or a clock.

pub mod atomic_file;
mod backoff;
mod byte_reader;
pub mod deletion;
pub mod helper_process;
pub mod mountinfo;
pub mod name;
pub mod parallel;
mod persistent_clock;
mod plain_text;
pub mod process;
mod seconds;
pub mod secret_patterns;
pub mod shared_dir;
pub mod shell;
mod spelling;
pub mod state_file;
pub mod sync;
mod table;
#[cfg(feature = "testing")]
pub mod testing;
mod timestamp;
mod token_bucket;
pub mod units;

pub use backoff::Backoff;
pub use byte_reader::ByteReader;
pub use persistent_clock::PersistentClock;
pub use plain_text::plain_text;
pub use seconds::Seconds;
pub use spelling::nearest;
pub use state_file::StateFile;
pub use table::table;
pub use timestamp::Timestamp;
pub use token_bucket::TokenBucket;
