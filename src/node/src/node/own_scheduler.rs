//! The scheduler of a node: how it starts from its directory, founds or joins a group, and is
//! discarded.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use admission::{NodeRole, Port};
use engine::Engine;
use scheduler::server::Error::{Foreign, Removed};
use scheduler::server::{Config, Environment, StoredMember, stored_member};
use slog::{Logger, info, warn};
use tokio::time::{Instant, sleep};

use super::identity;
use super::part::Part;
use super::shared::Node;
use super::state::Origin;
use crate::error::Error;

/// A scheduler that has not been accepted after this time is given up. The leader may ask again.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the calls of a stopped scheduler to let go of its engine.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(20);

type Outcome = Result<(), scheduler::server::Error>;

pub(super) struct OwnScheduler {
    node: Arc<Node>,
    log: Logger,
    /// The engine in its directory, even after a removal; `None` if the node has no scheduler.
    engine: Option<Arc<dyn Engine>>,
    /// The directory is opened before the node decides how it starts.
    opened: Option<Environment>,
    running: Option<Part<Outcome>>,
    /// When it has begun to join, if it has not had an id before this start.
    joining_since: Option<Instant>,
}

impl OwnScheduler {
    /// Opens the directory of the scheduler. One that has no member, or a lost one, is deleted.
    pub(super) async fn open(node: Arc<Node>, log: Logger) -> Result<OwnScheduler, Error> {
        let dir = node.options.node.scheduler_dir();
        let mut own = OwnScheduler {
            node,
            log,
            engine: None,
            opened: None,
            running: None,
            joining_since: None,
        };
        if let Origin::LostGroup(next) = own.node.state.get().origin {
            delete(&dir)?;
            let origin = next.map_or(Origin::Joined, Origin::ToldToFound);
            own.node.state.change(|state| state.origin = origin)?;
        }
        if dir.exists() && !is_empty(&dir) {
            own.opened = Some(own.environment()?);
            if own.member()?.is_none() {
                own.close().await?;
                delete(&dir)?;
            }
        }
        Ok(own)
    }

    fn environment(&mut self) -> Result<Environment, Error> {
        if let Some(opened) = self.opened.take() {
            return Ok(opened);
        }
        let options = &self.node.options;
        let dir = options.node.scheduler_dir();
        let port = Port::Shared(self.node.port.clone());
        let opened = crate::scheduler::environment(
            &options.scheduler,
            options.restarts,
            &dir,
            port,
            self.log.clone(),
        )?;
        self.engine = Some(opened.engine.clone());
        Ok(opened)
    }

    /// The member in the directory.
    pub(super) fn member(&self) -> Result<Option<StoredMember>, Error> {
        let Some(engine) = &self.engine else { return Ok(None) };
        // The running scheduler may write its identity between two reads of the first attempt,
        // which then finds data without an identity.
        stored_member(&**engine).or_else(|_| stored_member(&**engine)).map_err(Error::failed)
    }

    /// Whether the node has a directory for a scheduler, with or without an id.
    pub(super) fn exists(&self) -> bool {
        self.engine.is_some()
    }

    pub(super) fn is_joining_too_long(&self) -> Result<bool, Error> {
        let is_late = self.joining_since.is_some_and(|since| since.elapsed() >= JOIN_TIMEOUT);
        Ok(is_late && self.member()?.is_none())
    }

    /// Starts the member in the directory.
    pub(super) fn resume(&mut self, member: StoredMember) -> Result<(), Error> {
        let options = &self.node.options;
        let is_founder = self.node.state.get().origin.founding().is_some();
        let config = match member.name {
            // The stored list tells who the others are, and the command line where they may be.
            Some(name) if member.has_list => {
                Config { join: options.store.schedulers.clone(), ..self.alone(name) }
            }
            Some(name) if is_founder => self.alone(name),
            Some(name) if options.first_members.len() == 1 => {
                Config { join: options.scheduler.join.clone(), ..self.alone(name) }
            }
            _ => options.scheduler.clone(),
        };
        self.start(config)
    }

    /// Begins a group with the first members of the command line, which may be only this node.
    pub(super) fn found_unasked(&mut self) -> Result<(), Error> {
        let address = self.node.options.address().to_owned();
        self.node.state.change(|state| state.origin = Origin::FoundedUnasked(address))?;
        self.start(self.node.options.scheduler.clone())
    }

    /// Begins the group that the node's state describes.
    pub(super) fn found_as_told(&mut self) -> Result<(), Error> {
        self.start(self.alone(self.node.options.name.clone()))
    }

    /// Joins the group of the members at these addresses.
    pub(super) fn join(&mut self, name: String, members: Vec<String>) -> Result<(), Error> {
        info!(self.log, "the cluster needs a scheduler on this node");
        self.joining_since = Some(Instant::now());
        self.start(Config { join: members, ..self.alone(name) })
    }

    fn alone(&self, name: String) -> Config {
        let options = &self.node.options;
        let peers = vec![format!("{name}={}", options.address())];
        let mut config = Config { name, peers, join: Vec::new(), ..options.scheduler.clone() };
        if let Some(founding) = self.node.state.get().origin.founding() {
            config.opening = founding.opening();
            config.initial_stores = founding.nodes;
            config.replicas = config.replicas.min(founding.nodes);
        }
        config
    }

    fn start(&mut self, config: Config) -> Result<(), Error> {
        identity::keep_name(&self.node.options.node, &config.name)?;
        let environment = self.environment()?;
        self.running =
            Some(Part::start(|stop| scheduler::server::serve(config, environment, stop)));
        Ok(())
    }

    /// Lets the port pass the calls for a scheduler on to other nodes.
    pub(super) fn go_without(&self) -> Result<(), Error> {
        self.node.port.go_without(NodeRole::Scheduler);
        self.node.state.change(|state| state.origin.on_no_scheduler())
    }

    /// Waits until a running scheduler has ended by itself. Call [`Self::handle_end`] then.
    pub(super) async fn ended(&mut self) {
        match &mut self.running {
            Some(running) => running.ended().await,
            None => std::future::pending().await,
        }
    }

    /// Fails if the node cannot go on after the end of its scheduler.
    pub(super) async fn handle_end(&mut self) -> Result<(), Error> {
        let Some(running) = self.running.take() else { return Ok(()) };
        // A directory with a member holds votes, so no failure may discard it.
        let has_no_member = matches!(self.member(), Ok(None));
        let is_new = has_no_member && self.node.state.get().is_new;
        match running.stop().await? {
            Err(Removed(_)) => {
                info!(self.log, "the scheduler was removed, and the node goes on without it");
                self.go_without()
            }
            // A new member is refused only if the others know that it has had data.
            Err(Foreign(_)) if is_new && self.node.options.first_members.len() > 1 => {
                warn!(self.log, "this node has lost its data, and joins its cluster anew");
                self.discard().await
            }
            Err(error) if self.joining_since.is_some() && has_no_member => {
                warn!(self.log, "the scheduler has not joined"; "reason" => %error);
                self.discard().await
            }
            outcome => outcome.map_err(Error::failed),
        }
    }

    /// Stops the scheduler, and deletes its directory.
    pub(super) async fn discard(&mut self) -> Result<(), Error> {
        if let Some(running) = self.running.take() {
            // It is no member, so it does not matter how it ends.
            let _ = running.stop().await;
        }
        self.joining_since = None;
        self.go_without()?;
        self.close().await?;
        delete(&self.node.options.node.scheduler_dir())
    }

    async fn close(&mut self) -> Result<(), Error> {
        self.opened = None;
        let Some(engine) = self.engine.take() else { return Ok(()) };
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while Arc::strong_count(&engine) > 1 {
            if Instant::now() >= deadline {
                return Err(Error::failed("the database of the stopped scheduler stays in use"));
            }
            sleep(CLOSE_POLL_INTERVAL).await;
        }
        tokio::task::spawn_blocking(move || drop(engine)).await.map_err(Error::failed)
    }

    /// Hands the leadership over, and stops.
    pub(super) async fn stop(mut self) -> Result<(), Error> {
        let Some(running) = self.running.take() else { return Ok(()) };
        match running.stop().await? {
            Err(Removed(_)) => Ok(()),
            outcome => outcome.map_err(Error::failed),
        }
    }
}

pub(super) fn is_empty(dir: &Path) -> bool {
    dir.read_dir().is_ok_and(|mut entries| entries.next().is_none())
}

/// Renames the directory first, so that no start finds a part of it.
fn delete(dir: &Path) -> Result<(), Error> {
    let discarded = dir.with_extension("discarded");
    if discarded.exists() {
        std::fs::remove_dir_all(&discarded).map_err(Error::file(&discarded))?;
    }
    if !dir.exists() {
        return Ok(());
    }
    std::fs::rename(dir, &discarded).map_err(Error::file(dir))?;
    std::fs::remove_dir_all(&discarded).map_err(Error::file(&discarded))
}
