//! Helpers of this crate's tests.

use hepto_lab::testing::TIMEOUT;

pub(crate) async fn with_timeout<T>(description: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("not within {TIMEOUT:?}: {description}"),
    }
}
