//! A forwarded port on loopback, as `ssh -L` makes one.

use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

/// Returns another address that leads to `target`, as long as the test's runtime lives.
pub(crate) async fn forward(target: &str) -> String {
    forward_after(Duration::ZERO, target).await
}

/// Like [`forward`], but the first bytes of each connection are delayed.
pub(crate) async fn forward_after(delay: Duration, target: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let target = target.to_owned();
    tokio::spawn(async move {
        while let Ok((mut outer, _)) = listener.accept().await {
            let target = target.clone();
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                let mut inner = TcpStream::connect(target).await?;
                outer.set_nodelay(true)?;
                inner.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut outer, &mut inner).await
            });
        }
    });
    address
}
