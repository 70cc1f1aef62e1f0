//! How much attention this peer needs: whether it is hibernated, and how often the store visits it
//! otherwise.

mod hibernation;
mod tick_rate;

pub(crate) use self::hibernation::{Hibernation, Progress};
pub(crate) use self::tick_rate::{
    TickRate, quiet_heartbeat_ticks, reading_heartbeat_ticks, waiting_heartbeat_ticks,
};

#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) hibernation: Hibernation,
    pub(crate) tick_rate: TickRate,
}
