// The table of slow, waiting and conflicting requests. `page.js` calls it, and has the functions
// that build elements and format numbers.
"use strict";

const PROBLEM_NOUNS = { conflict: "conflict", wait: "wait", slow: "slow request" };

function problemRow({ kind, key, caller, method, holder, store, count: requests, longest_us, last_ms }) {
  // A narrow window has no header, so the cells show their labels there.
  const labelled = (label, content) => el("td", { "data-label": label }, content);
  return el("tr", {},
    el("td", {}, badge(kind === "conflict" ? "bad" : "warn", count(requests, PROBLEM_NOUNS[kind] ?? "request"))),
    el("th", { scope: "row", title: withNodes(`In store ${store}`) }, key ? el("code", {}, key) : "–"),
    labelled("caller", el("bdi", {}, caller)),
    el("td", {}, method),
    labelled("lock held by", holder && el("bdi", {}, holder)),
    labelled("longest", latency(longest_us)),
    labelled("last", `${age(state.data.time_ms - last_ms)} ago`));
}

function showProblemRequests({ problem_requests: rows = [] }) {
  byId("problems-list").hidden = !rows.length;
  show("problems-summary", `${rows.length ? "The worst of" : "None in"} the last five minutes`);
  show("problems", rows.map(problemRow));
}
