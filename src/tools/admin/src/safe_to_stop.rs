//! Waits until the cluster would go on serving without the machine of a store.

use client::Client;

use crate::clock::Deadline;
use crate::error::Error;
use crate::nodes::machines::absences;
use crate::schedulers::Admin;

/// Waits until the store is safe to stop. If it does not become so, returns what prevents it.
pub async fn wait(
    client: &Client,
    admin: &Admin,
    store: u64,
    deadline: Deadline<'_>,
) -> Result<Option<String>, Error> {
    loop {
        let status = match client.status().await {
            Ok(status) => status,
            Err(_) if deadline.next_poll(String::new).await.is_ok() => continue,
            Err(error) => return Err(error.into()),
        };
        if status.stores.iter().all(|row| row.store.id != store) {
            return Err(Error::NotFound(format!("there is no store {store}")));
        }
        let obstacle = match admin.machines(absences(&status)).await {
            Ok(listed) => {
                let machine = listed.machines.into_iter().find(|one| one.store_id == store);
                machine.map(|machine| machine.needed_for).filter(|need| !need.is_empty())
            }
            Err(_) if deadline.next_poll(String::new).await.is_ok() => continue,
            Err(error) => return Err(error),
        };
        // With fewer than three stores, no majority ever does without one of them.
        let may_pass = obstacle.is_some() && status.stores.len() >= 3;
        let state = || format!("not safe yet: {}", obstacle.as_deref().unwrap_or_default());
        if !may_pass || deadline.next_poll(state).await.is_err() {
            return Ok(obstacle);
        }
    }
}
