//! `flotilla playground --ephemeral --exec 'cargo run --example with_flotilla_client'`
#![expect(clippy::print_stdout, reason = "the example shows what it reads")]

use client::Database;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::var("FLOTILLA_ENDPOINTS")?;
    let db = Database::connect(endpoints.split(',')).await?;

    db.raw().put("greeting", "hello").await?;
    let greeting = db.raw().get("greeting").await?.unwrap_or_default();
    println!("{}", str::from_utf8(&greeting)?);

    db.transact(async |txn| {
        txn.put("order/17", "apples").await?;
        txn.put("stock/apples", "3").await
    })
    .await?;

    db.close().await?;
    Ok(())
}
