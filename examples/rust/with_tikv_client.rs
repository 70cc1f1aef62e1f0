//! In `tests/clients/rust`:
//! `flotilla playground --ephemeral --exec 'cargo run --example with_tikv_client'`

use tikv_client::{RawClient, TransactionClient};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::var("FLOTILLA_ENDPOINTS")?;
    let endpoints: Vec<&str> = endpoints.split(',').collect();

    let raw = RawClient::new(endpoints.clone()).await?;
    raw.put("greeting".to_owned(), "hello").await?;
    println!("{}", String::from_utf8(raw.get("greeting".to_owned()).await?.unwrap_or_default())?);

    let client = TransactionClient::new(endpoints).await?;
    let mut transaction = client.begin_optimistic().await?;
    transaction.put("order/17".to_owned(), "apples").await?;
    transaction.put("stock/apples".to_owned(), "3").await?;
    transaction.commit().await?;
    Ok(())
}
