// Polls api/v1/status and api/v1/findings and shows them; only the findings judge the cluster's
// health. Data reach the document only as text nodes and attribute values. Each part is built anew
// and merged into the document, so that focus, selected text and the position of a screen reader
// stay.
"use strict";

const TIMEOUT_MS = 3000;
// Longer than an examination takes while servers hang.
const FINDINGS_TIMEOUT_MS = 60_000;
const RETRY_MS = 1000;
const ZOOM_REGIONS = 32;
const PLOT_MS = 120_000;
const STORE_COLOURS = 8;
// Less work than that of ten reads a second is not drawn: one scan would have all of it.
const WORK_MIN = 20_000;

const state = {
  data: null,
  // Why the last request failed: { title, detail }.
  failure: null,
  // The last answer for findings: { data } or { failure }, the `situation` when it was requested,
  // and the time `due` of the next request.
  doctor: null,
  isExamining: false,
  // The groups of events that are unfolded.
  unfolded: new Set(),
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

// `parts`: a share and a fill each. The first is the meter's value.
function meter(name, ...parts) {
  const value = Math.round(100 * parts[0][0]) || 0;
  return el("div", { class: "meter", role: "meter", "aria-label": name, "aria-valuenow": value },
    parts.map(([share, fill]) =>
      share > 0 && el("div", { style: `width:${(100 * share).toFixed(1)}%;background:${fill}` })));
}

function colour(storeId) {
  const at = state.data.stores.findIndex((store) => store.id === Number(storeId));
  return `var(--store-${at % STORE_COLOURS})`;
}

const nodeOf = (storeId) =>
  state.data?.machines.find(({ is_node, store }) => is_node && store === Number(storeId));

// Adds the name of its node to each "store 7" in a text. The text must not quote a key.
const withNodes = (text) =>
  text.replace(/\bstore (\d+)\b/gi, (words, id) => (nodeOf(id) ? `${words} (${nodeOf(id).name})` : words));

// A store that was replaced or given up, and has no copies left, is no machine any more.
const storesInUse = ({ stores, machines }) =>
  stores.filter(({ id }) => !machines.length || machines.some(({ store }) => store === id));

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

// When this changes, the findings are outdated.
const situation = ({ data, failure }) => JSON.stringify(failure ? failure.title : [
  data.notice, data.stores.map((store) => [store.state, store.is_silent, store.is_busy]),
  data.schedulers.map((member) => member.is_active), data.gateways,
  data.regions.without_leader > 0, data.regions.lacking_copies > 0,
]);

const confirmedFindings = () => (state.doctor?.data?.is_confirmed ? state.doctor.data.findings : []);
const severity = (finding) => (finding.is_outage ? "bad" : "warn");

// Level, headline and advice. The headline is announced, so it holds nothing that ticks.
function health({ data, failure, paused, doctor }) {
  const stale = data ? ` This is the state at ${time(data.time_ms)}.` : "";
  if (paused) return ["muted", "Paused", stale.trim()];
  if (failure) return ["bad", failure.title, `${failure.detail} Trying again.${stale}`];
  if (!data) return ["muted", "Connecting", ""];
  if (doctor?.failure) return ["warn", "Not checked", doctor.failure.detail];
  const findings = doctor?.data.findings ?? [];
  if (!findings.length) {
    return doctor?.situation === situation(state) ? ["good", "Healthy", ""] : ["muted", "Checking", ""];
  }
  const titles = [...new Set(findings.map(({ title }) => withNodes(title)))].join(" · ");
  if (!doctor.data.is_confirmed) return ["warn", `Checking: ${titles}`, data.notice];
  return [severity(findings[0]), titles, ""];
}

// Doctor's advice has its commands in backticks.
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? el("code", {}, part) : part));

function findingItem(finding) {
  const { rule, what, since, why, remedy, next } = finding;
  return el("li", {},
    el("p", {}, badge(severity(finding), rule), " ", el("strong", {}, finding.store ? withNodes(what) : what)),
    el("dl", {}, since && fact("Since", time(Date.parse(since))), fact("Why", why),
      fact("Remedy", withCode(remedy)), fact("Next", el("code", { class: "command" }, next))));
}

function showFindings() {
  const { notes = [], not_checked = [] } = state.doctor?.data ?? {};
  const remark = (label) => (text) => el("li", { class: "muted" }, `${label}: ${text.replace(/^store \d+/, withNodes)}`);
  const items = [
    ...confirmedFindings().map(findingItem),
    ...notes.map(remark("Note")), ...not_checked.map(remark("Not checked")),
  ];
  byId("doctor").hidden = !items.length;
  show("findings", items);
}

// ---- machines ----

const failureCell = (needed_for) => el("td", {},
  needed_for ? [badge("warn", "needed"), " ", withNodes(needed_for)] : badge("good", "may fail"));

function machineRow({ name, address, is_node, state: condition, store, scheduler, needed_for }) {
  const gateway = is_node && state.data.gateways.find((one) => one.address === address);
  const roles = [
    store && `store ${store}`, scheduler && `scheduler (${scheduler})`,
    gateway && (gateway.is_silent ? "gateway (silent)" : "gateway"),
  ];
  const isAway = ["silent", "disconnected", "down", "lost"].includes(condition);
  return el("tr", {},
    el("th", { scope: "row" }, el("bdi", {}, name), " ", el("span", { class: "muted small" }, address)),
    el("td", {}, badge(isAway ? "bad" : condition === "up" ? "good" : "warn", condition)),
    el("td", {}, roles.filter(Boolean).join(" · ")),
    isAway && !needed_for ? el("td", { class: "muted" }, "The others serve without it.") : failureCell(needed_for));
}

function domainRow({ label, value, needed_for }) {
  return el("tr", {},
    el("th", { scope: "row", colspan: 3 }, `${label}=${value} `, el("span", { class: "muted small" }, "as a whole")),
    failureCell(needed_for));
}

// Each answer is for one failure, so the summary never says that several may fail.
function tolerance(noun, all) {
  const needed = all.filter(({ needed_for }) => needed_for).length;
  const text = !needed ? `Any one ${noun} may fail`
    : needed === all.length ? `No ${noun} may fail` : `${number(needed)} of ${count(all.length, noun)} may not fail`;
  return el("span", { class: needed ? "warn" : "good" }, text);
}

function showMachines({ machines, domains }) {
  const labels = [...new Set(domains.map(({ label }) => label))];
  show("tolerance", machines.length && tolerance("machine", machines),
    labels.flatMap((label) => [" · ", tolerance(label, domains.filter((domain) => domain.label === label))]));
  show("machines", machines.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true })).map(machineRow));
  show("domains", domains.map(domainRow));
}

// ---- key space ----

const load = ({ regions }) => regions.keys_read_per_second + regions.keys_written_per_second;
const percent = (share) => `${Math.round(100 * share)} %`;
const sum = (values) => values.reduce((total, value) => total + value, 0);
const selectedIndex = () => Math.max(0, state.data.band.findLastIndex((s) => s.first <= state.selected));
const isBeyondKeys = ({ start }) => start === state.data.end_of_keys;

function rangeFacts(start, end) {
  if (isBeyondKeys({ start })) {
    return [["Range", "the end: above sixteen \\xff bytes, so that every scan meets a boundary"]];
  }
  return [
    ["From", start ? el("code", {}, start) : "the start"],
    ["To", end && end !== state.data.end_of_keys ? el("code", {}, end) : "the end"],
  ];
}

function segmentFacts({ id, start, end, regions, leaders, peers }) {
  const one = regions.count === 1;
  const led = Object.entries(leaders).map(([store, n]) => [withNodes(`store ${store}`), n]);
  if (regions.without_leader) led.push(["no store", regions.without_leader]);
  return [
    one ? ["Region", String(id)] : ["Regions", number(regions.count)],
    ["Led by", led.map(([store, n]) => (one ? store : `${store} (${n})`)).join(", ")],
    one ? ["Copies on", peers.map((id) => nodeOf(id)?.name ?? id).join(", ") + (regions.lacking_copies ? " (too few work)" : "")]
      : ["Short of copies", number(regions.lacking_copies)],
    ["Size", `${bytes(regions.bytes)}, about ${count(regions.keys, "key")}`],
    ["Keys read", rate(regions.keys_read_per_second)],
    ["Written", rate(regions.keys_written_per_second)],
    ...rangeFacts(start, end),
  ];
}

// The band and the map of the work below it give a segment the same width.
function segmentWidth({ regions }, band) {
  const largest = Math.max(1 << 16, ...band.map((other) => other.regions.bytes));
  return `flex-grow:${1 + 7 * regions.bytes / largest}`;
}

function segmentOption(segment, at, band) {
  const { regions, leaders } = segment;
  const busiest = Math.max(10, ...band.map(load));
  const part = (fill, n) => n && el("div", { style: `flex:${n};background:${fill}` },
    regions.count === 1 && el("span", {}, isBeyondKeys(segment) ? "end" : String(segment.id)));
  const label = segmentFacts(segment).map(([name, value]) => `${name} ${value.textContent ?? value}`);
  const attributes = {
    id: `segment-${at}`, role: "option", title: label.join("\n"), "aria-label": label.join("; "),
    class: isBeyondKeys(segment) ? "end" : "", "aria-selected": at === selectedIndex(),
    style: segmentWidth(segment, band),
  };
  return el("div", attributes,
    el("div", { class: "load", style: `height:${100 * load(segment) / busiest}%` }),
    el("div", { class: "block" }, part("var(--no-leader)", regions.without_leader),
      Object.entries(leaders).map(([store, n]) => part(colour(store), n))));
}

// A column for each segment, with the newest work at its top. The root keeps little work visible.
function showWorkMap({ band, work_history: history = [], time_ms }) {
  const rows = [...history].reverse();
  const peak = Math.max(0, ...rows.flatMap((row) => row.work));
  byId("heat").hidden = byId("heat-help").hidden = peak < WORK_MIN;
  if (peak < WORK_MIN) return;
  const stripe = (work, at) => {
    const shade = `color-mix(in srgb, var(--heat) ${Math.round(100 * Math.sqrt(work / peak))}%, var(--page))`;
    return `${shade} ${100 * at / rows.length}% ${100 * (at + 1) / rows.length}%`;
  };
  const columns = band.map((_, at) => sum(rows.map((row) => row.work[at])));
  const shareText = (at) => {
    const { start, end } = band[at];
    return `${percent(columns[at] / sum(columns))} of the work, from ${start || "the start"} to ${end || "the end"}`;
  };
  show("heat", band.map((segment, at) => {
    const stripes = rows.map((row, age) => stripe(row.work[at], age));
    const style = `${segmentWidth(segment, band)};background:linear-gradient(${stripes.join(",")})`;
    return el("div", { class: isBeyondKeys(segment) ? "end" : "", style, title: shareText(at) });
  }));
  const busiest = columns.indexOf(Math.max(...columns));
  byId("heat").setAttribute("aria-label", `Work by key range and time. The busiest range has ${shareText(busiest)}`);
  show("heat-help",
    el("p", {}, `Work by key range: now at the top, ${age(time_ms - rows.at(-1).time_ms)} ago at the bottom.`),
    el("ul", { class: "legend", "aria-label": "Colours of the work" },
      el("li", {}, swatch("var(--page)"), "None"), el("li", {}, swatch("var(--heat)"), "Most")));
}

function showKeySpace({ band, regions }) {
  const stores = storesInUse(state.data);
  const [selected, last] = [band[selectedIndex()], band.at(-1)];
  const part = state.zoom && last &&
    `${number(band[0].first + 1)} to ${number(last.first + last.regions.count)} of `;
  show("totals", part,
    `${count(regions.count, "region")} · ${bytes(regions.bytes)} · about ${count(regions.keys, "key")}`);
  show("band", band.map(segmentOption));
  byId("band").setAttribute("aria-activedescendant", selected ? `segment-${selectedIndex()}` : "");
  show("legend", stores.map(({ id }) => el("li", {}, swatch(colour(id)), withNodes(`Store ${id}`))),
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

// Selects the region at a position, and zooms so that it has a segment of its own.
function reveal(position) {
  state.selected = position;
  if (state.data.band.some(({ first, regions }) => first === position && regions.count === 1)) {
    return showKeySpace(state.data);
  }
  state.zoom = { first: Math.max(0, position - ZOOM_REGIONS / 2), count: ZOOM_REGIONS };
  poll();
}

async function findKey() {
  const key = byId("key").value;
  const { data, failure } = await fetchStatus({ key, count: 0 });
  if (key !== byId("key").value) return;
  if (!data?.raw_key || !data.txn_key) {
    const reason = failure?.reason ?? failure?.detail ?? "The scheduler knows no region for this key.";
    return show("found", el("span", { class: "bad" }, reason));
  }
  const { raw_key: raw, txn_key: txn } = data;
  const link = ({ region, position }) =>
    el("button", { type: "button", class: "link", value: position }, `region ${region}`);
  show("found", raw.region === txn.region ? ["Raw and transactional: ", link(raw)]
    : ["Raw: ", link(raw), " · Transactional: ", link(txn)]);
  reveal(raw.position);
}

// ---- plots, stores and lists ----

// The first of 2, 4, 6, 10, 20, 40, … that is not below `peak`: half of each is a whole number.
function axisTop(peak, scale = 1) {
  return [2, 4, 6, 10].map((step) => step * scale).find((top) => top >= peak) ?? axisTop(peak, 10 * scale);
}

const axis = (kind, labels) =>
  el("div", { class: `axis ${kind} muted small` }, labels.map((label) => el("span", {}, label)));

// `series`: the field of a sample, the class that colours it, and its name if there are several.
function plot({ history, time_ms }, title, format, series) {
  const last = history.at(-1) ?? { time_ms };
  const samples = history.filter((sample) => last.time_ms - sample.time_ms <= PLOT_MS);
  const span = Math.max(10_000, last.time_ms - samples[0]?.time_ms || 0);
  const peak = Math.max(0, ...series.flatMap(([field]) => samples.map((sample) => sample[field])));
  const top = axisTop(peak);
  const x = (sample) => (100 - 100 * (last.time_ms - sample.time_ms) / span).toFixed(1);
  const paths = samples.length && series.flatMap(([field, kind]) => {
    const y = (sample) => (100 - 100 * sample[field] / top).toFixed(1);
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
    el("div", { class: "row" }, el("h2", {}, title), el("p", { class: "muted small" }, `peak ${format(peak)}`)),
    el("p", { class: "figure" }, figures),
    el("div", { class: "plot" },
      axis("y", [format(top), format(top / 2), "0"]),
      el("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": label },
        el("path", { class: "rules", d: "M0 0H100M0 50H100M0 100H100M0 100v6M50 100v6M100 100v6" }), paths),
      axis("x", [1, 0.5, 0].map((share) => timeOfDay(last.time_ms - share * span)))));
}

function diskBar({ id, disk_capacity_bytes: capacity, disk_available_bytes: free, disk_used_bytes: own }) {
  const other = Math.max(0, capacity - free - own);
  const entry = (fill, text) => el("li", {}, swatch(fill), text);
  return el("div", {},
    meter(`Share of store ${id} in its disk`, [own / capacity, colour(id)], [other / capacity, "var(--other)"]),
    el("ul", { class: "legend muted small", "aria-label": `Disk of ${bytes(capacity)}` },
      entry(colour(id), `${bytes(own)} own`), entry("var(--other)", `${bytes(other)} other`),
      entry("var(--line)", `${bytes(free)} free`)));
}

function workBar({ id, work }, stores) {
  const total = sum(stores.map((store) => store.work));
  return total >= WORK_MIN && el("div", {},
    meter(`Share of store ${id} in the work`, [work / total, colour(id)]),
    note(`${percent(work / total)} of the work`, `an even share is ${percent(1 / stores.length)}`));
}

function storeCard(store, _, stores) {
  const text = store.is_busy ? "busy" : store.state;
  const level = store.is_silent || store.is_busy ? "bad" : text === "up" ? "good" : "warn";
  const findings = confirmedFindings().filter((finding) => finding.store === String(store.id));
  const isReporting = store.memory_bytes && !store.is_silent;
  const live = (name, value) => fact(name, isReporting ? value : "–");
  const labels = Object.entries(store.labels).map((pair) => pair.join("="));
  return el("div", { id: `store-${store.id}`, class: `card store ${store.is_silent ? "silent" : ""}` },
    el("div", { class: "row" }, el("h2", {}, swatch(colour(store.id)), withNodes(`Store ${store.id}`)),
      el("p", {}, !store.is_silent && findings.flatMap((one) => [badge(severity(one), one.rule), " "]),
        badge(level, store.is_silent ? `${text} · ${age(store.heard_ms_ago)}` : text))),
    note([store.address, ...labels].join(" · ")),
    el("dl", {},
      fact("Leads", `${number(store.leaders)} of ${number(store.peers)}`),
      live("Memory", bytes(store.memory_bytes)),
      live("Disk sync p99", latency(store.syncs.p99_us)),
      live("Reads", rate(store.reads.per_second)),
      live("Writes", rate(store.writes.per_second)),
      live("Write p99", latency(store.writes.p99_us))),
    workBar(store, stores),
    store.disk_capacity_bytes && diskBar(store),
    store.problem && el("p", { class: "bad" }, store.problem));
}

function operatorItem({ region, description, origin, steps, step, age_ms }) {
  return el("li", {}, `Region ${region}: ${withNodes(description)}`,
    meter("Steps done", [step / steps.length, "var(--reads)"]),
    note(`${step} of ${count(steps.length, "step")} done; next: ${withNodes(steps[step] ?? "none")}`,
      `${origin}, ${age(age_ms)}`));
}

function eventItem({ time_ms, kind, text }) {
  const level = { store_lost: "bad", store_back: "good", store_state: "warn" }[kind] ?? "";
  return el("li", {}, el("time", { class: "muted" }, time(time_ms)), el("p", { class: level }, withNodes(text)));
}

const EVENT_NAMES = {
  election: "elections", transfer: "leader transfers", split: "splits", merge: "merges",
  move: "copies moved", peer_added: "copies added", peer_removed: "copies dropped",
  store_joined: "stores joined",
};

function groupItem({ count: all, since_ms, events }) {
  const [{ time_ms, kind }] = events;
  if (all === 1) return eventItem(events[0]);
  const name = `${kind} ${since_ms}`;
  const earlier = all - events.length;
  return el("li", {}, el("time", { class: "muted" }, time(time_ms)),
    el("details", state.unfolded.has(name) ? { open: "" } : {},
      el("summary", { "data-group": name }, `${number(all)} ${EVENT_NAMES[kind] ?? kind}`,
        time(since_ms) !== time(time_ms) && el("span", { class: "muted" }, ` since ${time(since_ms)}`)),
      el("ol", {}, events.map(eventItem),
        earlier && el("li", { class: "muted" }, `and ${number(earlier)} earlier`))));
}

function gatewayItem({ address, is_silent }) {
  return el("li", { class: "row" },
    el("p", {}, address), is_silent ? badge("bad", "silent") : badge("good", "running"));
}

// The gateway of a node is in the row of its machine.
function showGateways({ gateways, machines }) {
  const separate = gateways.filter(({ address }) => !machines.some((one) => one.is_node && one.address === address));
  byId("gateways-card").hidden = !separate.length;
  show("gateways", separate.map(gatewayItem));
}

function render() {
  const { data } = state;
  const [level, headline, advice] = health(state);
  byId("health").className = level;
  show("health", headline);
  show("advice", advice);
  show("pause", state.paused ? "Resume" : "Pause");
  document.title = `Flotilla: ${headline}`;
  showFindings();
  if (!data) return;
  const main = document.querySelector("main");
  main.hidden = false;
  main.classList.toggle("stale", Boolean(state.failure));
  showMachines(data);
  showKeySpace(data);
  showWorkMap(data);
  show("plots",
    plot(data, "Reads", rate, [["reads", "reads"]]),
    plot(data, "Writes", rate, [["writes", "writes"]]),
    plot(data, "p99, slowest store", latency,
      [["read_p99_us", "reads", "read"], ["write_p99_us", "writes", "write"]]));
  show("stores", storesInUse(data).map(storeCard));
  showProblemRequests(data);
  const more = data.operator_count - data.operators.length;
  show("operators", data.operators.map(operatorItem),
    more && el("li", { class: "muted" }, `and ${number(more)} more`),
    !data.operator_count && el("li", { class: "muted" }, "None"));
  const isShown = ({ events }) => !(events[0].region && byId("only-stores").checked);
  show("events", data.event_groups.filter(isShown).map(groupItem));
  showGateways(data);
  show("cluster", `Cluster ${data.cluster_id} · version ${data.version}`);
}

// ---- polling and input ----

async function fetchJson(url, timeoutMs) {
  const failed = (title, detail, reason) => ({ failure: { title, detail, reason } });
  try {
    const response = await fetch(url, { signal: AbortSignal.timeout(timeoutMs) });
    if (response.ok) return { data: await response.json(), failure: null };
    const title = response.status === 503 ? "The schedulers have no leader" : "No status available";
    const reason = [414, 431].includes(response.status) ? "the request is too long"
      : (await response.text()).trim().slice(0, 300);
    return failed(title, `${location.host} answers: ${reason}.`, reason);
  } catch {
    return failed("The scheduler is unreachable", `${location.host} does not answer.`);
  }
}

const fetchStatus = (query) => fetchJson(`api/v1/status?${new URLSearchParams(query)}`, TIMEOUT_MS);

// Runs beside the polls, because it waits for servers that hang.
async function examine() {
  const [now, last] = [situation(state), state.doctor];
  const isOutdated = last && last.situation !== now;
  if (state.isExamining || (last && !isOutdated && performance.now() < last.due)) return;
  state.isExamining = true;
  const outcome = await fetchJson(`api/v1/findings${isOutdated ? "?fresh" : ""}`, FINDINGS_TIMEOUT_MS);
  state.isExamining = false;
  if (state.paused) return;
  state.doctor = { ...outcome, situation: now, due: performance.now() + (outcome.data?.refresh_ms ?? RETRY_MS) };
  render();
}

async function poll() {
  clearTimeout(state.timer);
  const request = ++state.request;
  const outcome = await fetchStatus(state.zoom ?? {});
  if (request !== state.request) return;
  Object.assign(state, outcome);
  examine();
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
byId("find").onsubmit = (event) => {
  event.preventDefault();
  findKey();
};
byId("key").oninput = () => show("found");
byId("found").onclick = ({ target }) => target.value && reveal(Number(target.value));
byId("events").onclick = (event) => {
  const name = event.target.closest("summary")?.dataset.group;
  if (!name) return;
  event.preventDefault();
  if (!state.unfolded.delete(name)) state.unfolded.add(name);
  render();
};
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
