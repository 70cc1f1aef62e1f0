//! Takes each write to the writer: the end of the client's gateway (`route`), that of the writer
//! (`serve`), and the rule by which the role moves (`takeover`).

pub(super) mod route;
pub(super) mod serve;
pub(super) mod takeover;
mod time_limit;
