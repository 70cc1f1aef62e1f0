// Polls api/v1/status and shows it. Data reach the document only as text nodes and attribute
// values. Each part is built anew and merged into the document, so that focus, selected text and
// the position of a screen reader stay.
"use strict";

const TIMEOUT_MS = 3000;
const RETRY_MS = 1000;
const PLOT_MS = 120_000;
const STORE_COLOURS = 8;

const state = {
  data: null,
  // Why the last request failed: { title, detail }.
  failure: null,
  // Position of the selected region in key order.
  selected: 0,
  // The part of the key space in the band: { first, count }.
  zoom: null,
  paused: false,
  request: 0,
  timer: 0,
};

// ---- elements ----

const byId = (id) => document.getElementById(id);

function setAttribute(node, name, value) {
  // The content security policy allows styles only through this property.
  if (name === "style") node.style.cssText = value;
  else node.setAttribute(name, value);
}

function el(tag, attributes, ...children) {
  const node = ["svg", "path"].includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) setAttribute(node, name, value);
  node.append(...children.flat().filter(Boolean));
  return node;
}

function merge(target, source) {
  const children = [...source.childNodes];
  children.forEach((child, at) => {
    const old = target.childNodes[at];
    if (!old) return target.append(child);
    if (old.isEqualNode(child)) return;
    if (!child.tagName || old.tagName !== child.tagName) return old.replaceWith(child);
    for (const name of old.getAttributeNames()) {
      if (!child.hasAttribute(name)) old.removeAttribute(name);
    }
    for (const { name, value } of child.attributes) {
      if (old.getAttribute(name) !== value) setAttribute(old, name, value);
    }
    merge(old, child);
  });
  while (target.childNodes.length > children.length) target.lastChild.remove();
}

const show = (id, ...children) => merge(byId(id), el("div", {}, ...children));
const fact = (name, value) => el("div", {}, el("dt", {}, name), el("dd", {}, value));
const swatch = (fill) => el("span", { class: "swatch", style: `background:${fill}` });
const badge = (level, text) => el("span", { class: `state small ${level}` }, text);
const note = (...parts) => el("div", { class: "row muted small" }, parts.map((p) => el("p", {}, p)));

function meter(name, share, fill) {
  const percent = Math.round(100 * share) || 0;
  return el("div", { class: "meter", role: "meter", "aria-label": name, "aria-valuenow": percent },
    el("div", { style: `width:${percent}%;background:${fill}` }));
}

function colour(storeId) {
  const at = state.data.stores.findIndex((store) => store.id === Number(storeId));
  return `var(--store-${at % STORE_COLOURS})`;
}

// ---- numbers as text ----

const number = new Intl.NumberFormat("en").format;
const timeOfDay = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }).format;
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" }).format;
const time = (ms) => (day(ms) === day() ? "" : `${day(ms)} `) + timeOfDay(ms);
const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? "" : "s"}`;
const rate = (n) => `${number(n)}/s`;

function scaled(value, step, units) {
  if (value >= step && units.length > 1) return scaled(value / step, step, units.slice(1));
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${units[0]}`;
}

const bytes = (n) => scaled(n, 1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]);
const latency = (us) => (us ? scaled(us, 1000, ["µs", "ms", "s"]) : "–");
const age = (ms) => (ms < 100_000 ? `${Math.round(ms / 1000)} s` : scaled(ms / 60_000, 60, ["min", "h"]));

// ---- health ----

// The same limits as in `flotilla doctor`.
const isLowOnSpace = ({ disk_available_bytes: free, disk_capacity_bytes: capacity }) =>
  free < capacity / 20 || free < Math.min(capacity / 10, 10 * 2 ** 30);

function storeState(store) {
  if (store.is_silent) return ["bad", store.state];
  if (store.is_busy) return ["bad", "busy"];
  if (store.state !== "up") return ["warn", store.state];
  return isLowOnSpace(store) ? ["warn", "low on space"] : ["good", "up"];
}

// Level, headline and advice. The headline is announced, so it holds nothing that ticks.
function health({ data, failure, paused }) {
  const stale = data ? ` This is the state at ${time(data.time_ms)}.` : "";
  if (paused) return ["muted", "Paused", stale.trim()];
  if (failure) return ["bad", failure.title, `${failure.detail} Trying again.${stale}`];
  if (!data) return ["muted", "Connecting", ""];
  if (data.notice) return ["warn", "Not serving yet", data.notice];
  const { without_leader, lacking_copies } = data.regions;
  const problems = [
    ...data.stores.filter((store) => storeState(store)[0] !== "good")
      .map((store) => `Store ${store.id} is ${storeState(store)[1]}`),
    ...data.schedulers.filter((member) => !member.is_active)
      .map(({ name }) => `Scheduler ${name} is silent`),
    without_leader && `${count(without_leader, "region")} without a leader`,
    lacking_copies && `${count(lacking_copies, "region")} short of copies`,
  ].filter(Boolean);
  if (!problems.length) return ["good", "Healthy", ""];
  const advice = [
    without_leader ? "Regions serve no requests without a leader. " : "Every region has a leader. ",
    el("code", {}, "flotilla doctor"), " says what to do next.",
  ];
  return [without_leader ? "bad" : "warn", problems.join(" · "), advice];
}

// ---- key space ----

const load = ({ regions }) => regions.keys_read_per_second + regions.keys_written_per_second;
const selectedIndex = () => Math.max(0, state.data.band.findLastIndex((s) => s.first <= state.selected));

function segmentFacts({ id, start, end, regions, leaders, peers }) {
  const one = regions.count === 1;
  const led = Object.entries(leaders).map(([store, n]) => [`store ${store}`, n]);
  if (regions.without_leader) led.push(["no store", regions.without_leader]);
  return [
    one ? ["Region", String(id)] : ["Regions", number(regions.count)],
    ["Led by", led.map(([store, n]) => (one ? store : `${store} (${n})`)).join(", ")],
    one ? ["Copies on", peers.join(", ") + (regions.lacking_copies ? " (too few work)" : "")]
      : ["Short of copies", number(regions.lacking_copies)],
    ["Size", `${bytes(regions.bytes)}, ${count(regions.keys, "key")}`],
    ["Keys read", rate(regions.keys_read_per_second)],
    ["Written", rate(regions.keys_written_per_second)],
    ["From", start ? el("code", {}, start) : "the start"],
    ["To", end ? el("code", {}, end) : "the end"],
  ];
}

function segmentOption(segment, at, band) {
  const { regions, leaders } = segment;
  const largest = Math.max(1 << 16, ...band.map((other) => other.regions.bytes));
  const busiest = Math.max(10, ...band.map(load));
  const part = (fill, n) => n && el("div", { style: `flex:${n};background:${fill}` },
    regions.count === 1 && el("span", {}, String(segment.id)));
  const label = segmentFacts(segment).map(([name, value]) => `${name} ${value.textContent ?? value}`);
  const attributes = {
    id: `segment-${at}`, role: "option", title: label.join("\n"), "aria-label": label.join("; "),
    "aria-selected": at === selectedIndex(), style: `flex-grow:${1 + 7 * regions.bytes / largest}`,
  };
  return el("div", attributes,
    el("div", { class: "load", style: `height:${100 * load(segment) / busiest}%` }),
    el("div", { class: "block" }, part("var(--no-leader)", regions.without_leader),
      Object.entries(leaders).map(([store, n]) => part(colour(store), n))));
}

function showKeySpace({ band, regions, stores }) {
  const [selected, last] = [band[selectedIndex()], band.at(-1)];
  const part = state.zoom && last &&
    `${number(band[0].first + 1)} to ${number(last.first + last.regions.count)} of `;
  show("totals", part,
    `${count(regions.count, "region")} · ${bytes(regions.bytes)} · about ${count(regions.keys, "key")}`);
  show("band", band.map(segmentOption));
  byId("band").setAttribute("aria-activedescendant", selected ? `segment-${selectedIndex()}` : "");
  show("legend", stores.map(({ id }) => el("li", {}, swatch(colour(id)), `Store ${id}`)),
    regions.without_leader && el("li", {}, swatch("var(--no-leader)"), "No leader"));
  show("detail", selected && segmentFacts(selected).map((pair) => fact(...pair)));
  byId("zoom-in").hidden = !(selected?.regions.count > 1);
  byId("zoom-out").hidden = !state.zoom;
}

function select(at) {
  state.selected = state.data.band[at]?.first ?? state.selected;
  showKeySpace(state.data);
}

function zoomTo(zoom) {
  state.zoom = zoom;
  byId("band").focus();
  poll();
}

function zoomIn() {
  const segment = state.data.band[selectedIndex()];
  if (segment?.regions.count > 1) zoomTo({ first: segment.first, count: segment.regions.count });
}

// ---- plots, stores and lists ----

// `series`: the field of a sample, the class that colours it, and its name if there are several.
function plot(history, title, format, series) {
  const last = history.at(-1) ?? {};
  const samples = history.filter((sample) => last.time_ms - sample.time_ms <= PLOT_MS);
  const span = Math.max(10_000, last.time_ms - samples[0]?.time_ms || 0);
  const peak = Math.max(0, ...series.flatMap(([field]) => samples.map((sample) => sample[field])));
  const x = (sample) => (100 - 100 * (last.time_ms - sample.time_ms) / span).toFixed(1);
  const paths = samples.length && series.flatMap(([field, kind]) => {
    const y = (sample) => (100 - 100 * sample[field] / (peak || 1)).toFixed(1);
    const line = `M${samples.map((sample) => `${x(sample)} ${y(sample)}`).join("L")}`;
    return [
      el("path", { class: `area ${kind}`, d: `${line}V100H${x(samples[0])}Z` }),
      el("path", { class: `line ${kind}`, d: line }),
    ];
  });
  const figures = series.map(([field, kind, name]) => el("span", { class: kind },
    name && el("span", { class: "small" }, ` ${name} `), format(last[field] ?? 0)));
  const label = `${title} in the last ${age(span)}: peak ${format(peak)}`;
  return el("div", { class: "card" },
    el("h2", {}, title), el("p", { class: "figure" }, figures),
    el("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": label },
      el("path", { class: "rules", d: "M0 0H100M0 50H100M0 100H100" }), paths),
    note(`last ${age(span)}`, `peak ${format(peak)}`));
}

function storeCard(store) {
  const [level, text] = storeState(store);
  const { disk_capacity_bytes: capacity, disk_available_bytes: free } = store;
  const isReporting = store.memory_bytes && !store.is_silent;
  const live = (name, value) => fact(name, isReporting ? value : "–");
  const labels = Object.entries(store.labels).map((pair) => pair.join("="));
  return el("div", { id: `store-${store.id}`, class: `card store ${store.is_silent ? "silent" : ""}` },
    el("div", { class: "row" }, el("h2", {}, swatch(colour(store.id)), `Store ${store.id}`),
      badge(level, store.is_silent ? `${text} · ${age(store.heard_ms_ago)}` : text)),
    note([store.address, ...labels].join(" · ")),
    el("dl", {},
      fact("Leads", `${number(store.leaders)} of ${number(store.peers)}`),
      live("Memory", bytes(store.memory_bytes)),
      live("Disk sync p99", latency(store.syncs.p99_us)),
      live("Reads", rate(store.reads.per_second)),
      live("Writes", rate(store.writes.per_second)),
      live("Write p99", latency(store.writes.p99_us))),
    capacity && [
      meter("Disk in use", 1 - free / capacity, isLowOnSpace(store) ? "var(--bad)" : colour(store.id)),
      note(`Disk: ${bytes(store.disk_used_bytes)} of data`, `${bytes(free)} of ${bytes(capacity)} free`),
    ],
    store.problem && el("p", { class: "bad" }, store.problem));
}

function operatorItem({ region, description, origin, steps, step, age_ms }) {
  return el("li", {}, `Region ${region}: ${description}`,
    meter("Steps done", step / steps.length, "var(--reads)"),
    note(`${step} of ${count(steps.length, "step")} done; next: ${steps[step] ?? "none"}`,
      `${origin}, ${age(age_ms)}`));
}

function eventItem({ time_ms, kind, text }) {
  const level = { store_lost: "bad", store_back: "good", store_state: "warn" }[kind] ?? "";
  return el("li", {}, el("time", { class: "muted" }, time(time_ms)), el("p", { class: level }, text));
}

function memberItem({ name, address, is_leader, is_active }) {
  const role = is_leader ? ["good", "leader"] : is_active ? ["muted", "follower"] : ["bad", "silent"];
  return el("li", { class: "row" },
    el("p", {}, `${name} `, el("span", { class: "muted small" }, address)), badge(...role));
}

function render() {
  const { data } = state;
  const [level, headline, advice] = health(state);
  byId("health").className = level;
  show("health", headline);
  show("advice", advice);
  show("pause", state.paused ? "Resume" : "Pause");
  document.title = `Flotilla: ${headline}`;
  if (!data) return;
  const main = document.querySelector("main");
  main.hidden = false;
  main.classList.toggle("stale", Boolean(state.failure));
  showKeySpace(data);
  show("plots",
    plot(data.history, "Reads", rate, [["reads", "reads"]]),
    plot(data.history, "Writes", rate, [["writes", "writes"]]),
    plot(data.history, "Latency p99, slowest store", latency,
      [["read_p99_us", "reads", "read"], ["write_p99_us", "writes", "write"]]));
  show("stores", data.stores.map(storeCard));
  const more = data.operator_count - data.operators.length;
  show("operators", data.operators.map(operatorItem),
    more && el("li", { class: "muted" }, `and ${number(more)} more`),
    !data.operator_count && el("li", { class: "muted" }, "None"));
  show("events", data.events.filter((e) => !(e.region && byId("only-stores").checked)).map(eventItem));
  show("schedulers", data.schedulers.map(memberItem));
  show("cluster", `Cluster ${data.cluster_id} · version ${data.version}`);
}

// ---- polling and input ----

async function fetchStatus() {
  const failed = (title, detail) => ({ failure: { title, detail } });
  try {
    const url = `api/v1/status?${new URLSearchParams(state.zoom ?? {})}`;
    const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.headers.get("grpc-status") === "12") {
      return failed("No status available", "The leading scheduler runs an earlier version.");
    }
    if (response.ok) return { data: await response.json(), failure: null };
    const title = response.status === 503 ? "The schedulers have no leader" : "No status available";
    return failed(title, `${location.host} answers: ${(await response.text()).trim().slice(0, 300)}.`);
  } catch {
    return failed("The scheduler is unreachable", `${location.host} does not answer.`);
  }
}

async function poll() {
  clearTimeout(state.timer);
  const request = ++state.request;
  const outcome = await fetchStatus();
  if (request !== state.request) return;
  Object.assign(state, outcome);
  if (!state.paused && !document.hidden) {
    state.timer = setTimeout(poll, outcome.data?.refresh_ms ?? RETRY_MS);
  }
  render();
}

const KEYS = {
  ArrowLeft: () => select(selectedIndex() - 1),
  ArrowRight: () => select(selectedIndex() + 1),
  Home: () => select(0),
  End: () => select(state.data.band.length - 1),
  Enter: zoomIn,
  Escape: () => zoomTo(null),
};
Object.assign(KEYS, { ArrowUp: KEYS.ArrowLeft, ArrowDown: KEYS.ArrowRight });

byId("band").onkeydown = (event) => {
  if (!KEYS[event.key] || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  KEYS[event.key]();
};
byId("band").onclick = ({ target }) =>
  select([...byId("band").children].findIndex((option) => option.contains(target)));
byId("band").ondblclick = byId("zoom-in").onclick = zoomIn;
byId("zoom-out").onclick = KEYS.Escape;
byId("previous").onclick = KEYS.ArrowLeft;
byId("next").onclick = KEYS.ArrowRight;
byId("only-stores").onchange = render;
byId("pause").onclick = () => {
  state.paused = !state.paused;
  clearTimeout(state.timer);
  state.request++;
  if (state.paused) render();
  else poll();
};
document.onvisibilitychange = () => document.hidden || state.paused || poll();
poll();
