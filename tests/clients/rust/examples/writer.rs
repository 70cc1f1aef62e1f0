//! Writes through TiKV's Rust client, as `tests/bench/zones_clients.py` describes.

use std::env;
use std::error::Error;
use std::time::Duration;

use tikv_client::{RawClient, TransactionClient};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let prefix = env::var("KEY_PREFIX")?;
    let endpoints = env::var("FLOTILLA_ENDPOINTS")?;
    let endpoints: Vec<&str> = endpoints.split(',').collect();
    if env::args().nth(1).as_deref() == Some("raw") {
        let client = RawClient::new(endpoints).await?;
        keep_writing(&prefix, async |key| client.put(key, "value").await).await;
    } else {
        let client = TransactionClient::new(endpoints).await?;
        keep_writing(&prefix, async |key| commit(&client, key).await).await;
    }
    Ok(())
}

async fn commit(client: &TransactionClient, key: String) -> tikv_client::Result<()> {
    let mut transaction = client.begin_optimistic().await?;
    transaction.put(key, "value").await?;
    transaction.commit().await?;
    Ok(())
}

async fn keep_writing(prefix: &str, write: impl AsyncFn(String) -> tikv_client::Result<()>) {
    for number in 0_u64.. {
        match write(format!("{prefix}{number}")).await {
            Ok(()) => println!("written"),
            Err(error) => eprintln!("{error}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
