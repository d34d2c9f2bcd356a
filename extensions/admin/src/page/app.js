// Polls the API, renders the state and runs the actions.

const POLL_MS = 1000;
const LETTERS_MS = 30000;
const LETTERS_LIMIT = 50;
const TAB_ROWS_MAX = 20;
// The page is served with or without a trailing slash, under any prefix.
const API = `${location.origin}${location.pathname.replace(/\/?$/, "/")}api/`;

let token = sessionStorage.getItem(API);
let consumer;
// The view of all replicas, or null until the selected consumer has answered.
let status = null;
let samples = [];
let tab = "attention";
let letters = { total: 0, groups: [] };
// The searched text as `key`, its `groups`, and the `tenant` of that name; or null.
let explained = null;

// Requests

async function request(method, route, params = {}, bearer = token) {
  const query = new URLSearchParams(Object.entries({ consumer, ...params }).filter(([, value]) => value !== undefined));
  const headers = bearer ? { Authorization: `Bearer ${bearer}` } : {};
  const signal = AbortSignal.timeout(["status", "subscription"].includes(route) ? 10000 : 35000);
  const response = await fetch(`${API}${route}?${query}`, { method, headers, signal });
  const body = await response.json().catch(() => ({}));
  if (response.ok) return body;
  // The server may have restarted with another token.
  if (response.status === 401 && bearer === token) setToken(null);
  throw Object.assign(new Error(body.error ?? `HTTP status ${response.status}`), { status: response.status, body });
}

function setToken(value) {
  token = value;
  if (token) sessionStorage.setItem(API, token);
  else sessionStorage.removeItem(API);
}

// Resolves to whether the dialog was confirmed.
function ask(dialog) {
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true }));
}

// Asks until the server accepts the token. Resolves to false if the operator cancels.
async function askForToken(reason) {
  for (;;) {
    byId("token-reason").textContent = reason;
    byId("token").value = "";
    if (!(await ask(byId("token-dialog")))) return false;
    const given = byId("token").value.trim();
    if (await request("GET", "status", {}, given).then(() => true, (error) => error.status !== 401)) {
      setToken(given);
      return true;
    }
    reason = "The token is wrong. Try again.";
  }
}

let toastTimer;
function toast(text, tone = "") {
  Object.assign(byId("toast"), { textContent: visible(text), className: tone, hidden: false });
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (byId("toast").hidden = true), tone ? 12000 : 5000);
}

// Actions

// Asks for the token, and for a confirmation if there is a warning. Resolves to whether to go on.
async function confirmAction(label, warning) {
  if (!token && !(await askForToken("Actions need the token. It is kept until you close this tab."))) return false;
  if (!warning) return true;
  byId("confirm-title").textContent = `${label}?`;
  byId("confirm-text").textContent = warning;
  byId("confirm").textContent = label;
  return ask(byId("confirm-dialog"));
}

async function act(label, route, params, warning) {
  if (!(await confirmAction(label, warning))) return;
  try {
    const answer = await request("POST", route, params);
    const notes = (answer.notes ?? []).map((note) => ` Note: ${note}.`).join("");
    if (answer.warning) toast(`${label}: ${answer.warning}.${notes}`, "warn");
    else if ("changed" in answer) toast(`${label}: ${answer.changed ? "done" : "nothing changed"}${answer.stored ? "; it is stored for all replicas" : ""}.${notes}`, notes && "warn");
    else toast(`${label}: requested for ${plural(answer.dead_letters, "record")}.`);
  } catch (error) {
    toast(`${label} ${error.body?.complete === false ? "is incomplete" : "failed"}: ${error.message}`, "bad");
  }
  letters.signature = null;
}

function actionButton(label, route, params, { warning, style } = {}) {
  const disabled = status.actions === "disabled";
  const title = disabled && "The server has no token, so it is read-only";
  const target = { consumer: status.consumer, ...params };
  const run = () => act(label, route, target, warning);
  return button(label, [route, target], run, { class: style, disabled, title, "data-action": route });
}

const pauseButton = (isPaused, what, params) =>
  isPaused ? actionButton(`Resume${what}`, "resume", params) : actionButton(`Pause${what}`, "pause", params);

const isPausedKey = (key) => status.paused_groups.some((it) => keyHex(it) === keyHex(key));

// The table offers only the usual remedy; the explanation offers all.
function groupActions(group, all) {
  const [key, name] = [keyParams(group.key), keyText(group.key)];
  const [style, buttons] = [all && "primary", []];
  if (group.state === "blocked" && group.key !== null) buttons.push(actionButton("Release", "release", key, { style }));
  if (group.dead_letters > 0) {
    const params = { ...key, partition: group.partition };
    const warning = `The parked and dead-lettered records of ${name} will never be processed. This cannot be undone.`;
    buttons.push(actionButton("Redrive", "redrive", params, { style }));
    buttons.push(actionButton("Discard", "discard", params, { warning, style: "destructive" }));
  }
  if (group.key === null) return buttons;
  if (all && ["parked", "cascading"].includes(group.state)) {
    const dropped = `Only the newest dead letter of ${name} will run. The older ones will never be processed, and this cannot be undone.`;
    if (group.dead_letters > 1) buttons.push(actionButton("Redrive newest only", "redrive", { ...key, partition: group.partition, newest: true }, { warning: dropped }));
    const warning = `The newer records of ${name} will run before its dead letters, which stay in their log. This breaks the order of this key.`;
    buttons.push(actionButton("Release out of order", "release", { ...key, reorder: true }, { warning }));
  }
  if (all || isPausedKey(group.key)) buttons.push(pauseButton(isPausedKey(group.key), " key", key));
  // Text that is not found as a key may be meant as a tenant, which is not the tenant of that key.
  if (all && group.tenant != null && isFound(group)) buttons.push(pauseTenantButton(group.tenant));
  return buttons;
}

// Rendering

function keyLink(key) {
  if (key === null) return html("span", { class: "muted" }, keyText(key));
  return button(keyText(key), key, () => search(key), { class: "key", title: "Explain this key" });
}

function renderHeader() {
  const { live, problems } = status.health;
  renderVerdict(status.consumer, verdict(status));
  const isPaused = problems.some((problem) => problem.kind === "paused");
  const partial = status.warning && html("p", { class: "problem warn" }, `Keys and figures may be missing: ${visible(status.warning)}.`);
  show(byId("consumer-actions"), status.actions === "disabled" ? badge("Read-only") : pauseButton(isPaused, status.peers ? " all replicas" : " consumer", {}));
  show(byId("problems"), partial, retryingNote(), problems.map(({ kind, error, cause, remedy, member }) => {
    const lastError = kind === "circuit_open" ? status.circuit_error : error;
    return html("p", { class: `problem ${live ? "warn" : "bad"}` }, hasSeveralReplicas() && `${visible(member)}: `, PROBLEMS[kind] ?? kind, remedy && ` Remedy: ${remedy}.`, cause && ` Cause: ${visible(cause)}.`, lastError && ` Last error: ${visible(lastError)}`);
  }), status.slowdowns.map((it) => html("p", { class: "problem warn" }, `Slowed: ${visible(it)}`)));
}

// Names the most frequent error among the keys that failed last.
function retryingNote() {
  const errors = status.retrying.map((it) => it.last_error);
  if (errors.length === 0) return null;
  const times = (error) => errors.filter((it) => it === error).length;
  const error = errors.reduce((best, it) => (times(it) > times(best) ? it : best));
  const text = `Retrying ${plural(status.groups.retrying, "key")}. The error of ${times(error)} of the last ${errors.length}: ${visible(error)}`;
  return html("p", { id: "retrying", class: "problem warn" }, text);
}

function renderWithoutConsumer() {
  Object.assign(byId("health"), { textContent: "No consumer", className: "badge" });
  byId("unlock").hidden = true;
  show(byId("consumer-actions"), status.actions === "disabled" && badge("Read-only"));
  show(byId("problems"));
  for (const render of panels) render();
}

function renderTiles() {
  const { groups, usage, counters, partitions } = status;
  const [sample, held] = [samples.at(-1), groups.parked + groups.blocked];
  const oldest = Math.max(0, ...partitions.map((it) => it.oldest_age ?? 0));
  const budget = Math.max(usage.records / usage.records_max, usage.bytes / usage.bytes_max) || 0;
  const perCall = counters.bulk_calls > 0 ? `, ${count(Math.round(counters.bulk_turns / counters.bulk_calls))} keys per call` : "";
  const tile = (label, value, note, tone) =>
    html("div", { class: "card" }, html("small", {}, label), html("strong", { class: tone }, value), html("small", {}, note));
  show(
    byId("tiles"),
    tile("Records per second", count(sample.done), `${count(counters.records_done)} since the start${perCall}`),
    tile("Unfinished records", count(sample.unfinished), `${Math.round(budget * 100)} % of the budget in use`),
    tile("Oldest unfinished", duration(oldest), `in ${plural(partitions.filter((it) => it.known).length, "partition")}`, oldest >= SLOW_SECONDS && "warn"),
    tile("Running turns", `${count(usage.turns)} / ${count(usage.turns_max)}`, `${plural(groups.active, "key")}, ${count(groups.isolated)} isolated`),
    tile("Stuck keys", count(held + groups.retrying) + (status.complete ? "" : "+"), `${count(groups.parked)} parked, ${count(groups.blocked)} blocked, ${count(groups.retrying)} retrying`, held > 0 ? "bad" : groups.retrying > 0 && "warn"),
    tile("Dead letters", count(sum(partitions, "dead_letters")), `${count(counters.records_redriven)} redriven since the start`),
  );
}

function renderCharts() {
  drawChart("throughput", [["done", "Records finished", "accent"], ["failed", "Turns failed", "bad"]], samples);
  drawChart("lag", [["unfinished", "Unfinished", "accent"], ["lag", "Committed lag", "warn"]], samples);
}

// Parked and blocked groups first, then those that are paused, failing, slow or behind.
function groupsNeedingAttention() {
  const states = { parked: "parked", cascaded: "cascading", dead: "dead" };
  const withLetters = letters.groups.map((it) => ({
    ...it,
    state: it.redrive_requested ? "redriving" : states[it.kind],
    head: { offset: it.offset, age: it.age + (Date.now() - letters.at) / 1000 },
  }));
  const isFailing = (group) => group.last_error || isHanging(group) || isBehind(group) || group.isolated;
  const others = [...status.retrying, ...status.slowest, ...status.oldest, ...status.most_backlogged].filter(isFailing);
  const id = (group) => `${group.partition} ${keyHex(group.key)}`;
  const all = [...withLetters.filter((it) => it.kind !== "dead"), ...status.blocked, ...status.handed_over, ...others, ...status.at_barrier, ...withLetters];
  const groups = all.filter((group, at) => all.findIndex((it) => id(it) === id(group)) === at);
  const paused = status.paused_groups.filter((key) => !groups.some((group) => keyHex(group.key) === keyHex(key)));
  return [...groups, ...paused.map((key) => ({ key, state: "paused" }))];
}

function noAttentionNote() {
  if (!status.complete) return "None in the members that answered. Search for a key to find its owner.";
  if (status.groups.parked > 0 && !letters.error) return "Listing the parked keys…";
  return status.health.problems.length === 0 ? "No key is parked, blocked, failing or behind." : "No single key is at fault. See the problem at the top of the page.";
}

function renderGroups() {
  if (!status) return;
  const selected = selectedTenant();
  const isShown = (group) => selected === undefined || isSame(group.tenant, selected);
  const attention = groupsNeedingAttention().filter(isShown);
  byId("groups-of").textContent = selected === undefined ? "" : `of ${tenantText(selected)}`;
  const tabs = { attention: `Need attention (${attention.length})`, hottest: "Hottest", most_backlogged: "Most backlogged", slowest: "Slowest", oldest: "Oldest" };
  const select = (name) => () => {
    tab = name;
    renderGroups();
  };
  show(byId("tabs"), Object.entries(tabs).map(([name, label]) => button(label, name, select(name), { "aria-pressed": `${name === tab}` })));
  show(byId("group-actions"), selected === undefined && letters.total > 1 && actionButton("Redrive all", "redrive", { all: true }));
  const isGrouped = tab === "attention" && status.has_tenants && selected === undefined;
  const rows = isGrouped ? groupedByTenant(attention) : tab === "attention" ? attention : status[tab].filter(isShown).slice(0, TAB_ROWS_MAX);
  const rate = (group) => status.hottest.find((it) => it.partition === group.partition && keyHex(it.key) === keyHex(group.key))?.records_per_second;
  // The errors sum up the keys, so they are needed only if the table cannot show them all.
  const errors = tab === "attention" && (isGrouped || letters.total > letters.groups.length) ? (letters.errors ?? []) : [];
  showTable(byId("errors"), [
    ["Keys", "number", (it) => count(it.groups)],
    ["Dead letters", "number", (it) => count(it.dead_letters)],
    ["Newest", "number", (it) => `${duration(it.age + (Date.now() - letters.at) / 1000)} ago`],
    ["Errors of parked keys and dead letters, newest first", "error", (it) => visible(it.error)],
  ], errors);
  const hasSeveralLogs = new Set(status.partitions.map((it) => it.log)).size > 1;
  showTable(byId("groups"), [
    ["Key", "", (it) => keyLink(it.key)],
    ...(tab !== "attention" && status.has_tenants ? [["Tenant", "name", (it) => it.tenant != null && tenantLink(it.tenant)]] : []),
    ["State", "", (it) => [badge(...describeGroup(it)), it.isolated && badge("Isolated")]],
    ["Partition", "number", (it) => count(it.partition) + (hasSeveralLogs && it.log ? ` of ${it.log}` : "")],
    ...(hasSeveralReplicas() ? [["Owner", "name", (it) => memberName(it.owner ?? ownerOf(it.partition))]] : []),
    tab === "slowest"
      ? ["Running for", "number", (it) => duration(it.state_age)]
      : ["Waiting for", "number", (it) => duration(it.head?.age), "The age of its first unfinished record"],
    ["Records", "number", (it) => count((it.records ?? 0) + (it.dead_letters ?? 0)) + (it.isolated ? "+" : ""), "Unfinished records that have been read, and dead letters"],
    ["Rate", "number", (it) => (rate(it) ? `${compact(rate(it))}/s` : UNKNOWN), "Estimated records per second, for the hottest keys"],
    ["Attempts", "number", (it) => count(it.attempts)],
    ["Last error", "wide", (it) => it.last_error && html("span", { title: visible(it.last_error) }, visible(it.last_error))],
    ["", "", (it) => groupActions(it, false)],
  ], rows);
  const notes = [
    rows.length === 0 && (tab === "attention" && selected === undefined ? noAttentionNote() : "No keys."),
    letters.error && `Cannot list the dead letters: ${letters.error}.`,
    tab === "attention" && !isGrouped && letters.total > letters.groups.length && `Showing the newest ${letters.groups.length} of ${count(letters.total)} keys with dead letters.`,
    tab === "attention" && status.groups.retrying > status.retrying.length && `Showing ${status.retrying.length} of ${count(status.groups.retrying)} retrying keys.`,
    tab === "attention" && status.groups.blocked > status.blocked.length && `Showing ${status.blocked.length} of ${count(status.groups.blocked)} blocked keys.`,
    tab === "attention" && status.groups.at_barrier > status.at_barrier.length && `Showing ${status.at_barrier.length} of ${count(status.groups.at_barrier)} keys at a barrier.`,
  ];
  byId("groups-note").textContent = notes.filter(Boolean).join(" ");
}

function renderPartitions() {
  const age = (it) => html("span", { class: it.oldest_age >= SLOW_SECONDS && "toned warn" }, duration(it.oldest_age));
  const flags = (it) => [
    !it.known && badge("Unknown", "warn"),
    it.paused && badge("Paused", "warn"),
    it.blocked && badge("Blocked by lagging keys", "bad"),
    it.draining && badge("Draining"),
    it.stall && badge(it.stall === "budget" ? "Budget full" : "Progress full", "warn"),
    it.isolated > 0 && badge(`${it.isolated} isolated`),
    it.at_barrier > 0 && badge(`${count(it.at_barrier)} at a barrier`, "warn"),
    it.dead_letters > 0 && badge(plural(it.dead_letters, "dead letter"), "bad"),
  ];
  showTable(byId("partitions"), [
    ["Log", "name", (it) => html("span", { title: it.log }, it.log)],
    ["Partition", "number", (it) => count(it.partition)],
    ["Owner", "name", (it) => memberName(it.owner)],
    ["Committed", "number", (it) => count(it.committed)],
    ["End", "number", (it) => count(it.end)],
    ["Committed lag", "number", (it) => count(it.lag), "From the committed offset to the end. One stuck record makes it grow"],
    ["Unfinished", "number", (it) => count(it.unfinished), "Records that have not finished, without the backlog of isolated keys"],
    ["Oldest unfinished", "number", age],
    ["Last commit", "number", (it) => (it.known ? `${duration(it.commit_age)} ago` : UNKNOWN)],
    ["", "wide", flags],
    ["", "", (it) => it.known && pauseButton(it.paused, "", { log: it.log, partition: it.partition })],
  ], status.partitions);
  byId("partitions-note").textContent = status.partitions.length ? "" : "No partition has an owner.";
}

function renderWorkers() {
  byId("workers-card").hidden = status.workers.length === 0;
  showTable(byId("workers"), [
    ["Worker", "name", (it) => html("span", { title: it.name }, it.name)],
    ["Leases granted", "number", (it) => count(it.leases_granted), "Since it connected"],
    ["Leases held", "number", (it) => count(it.leases_held)],
    ["Oldest lease", "number", (it) => duration(it.leases[0]?.age)],
    ["Keys", "wide", (it) => it.leases.flatMap((lease) => [keyLink(lease.key), " "]), "Up to ten, oldest first"],
  ], status.workers);
}

function renderExplained() {
  byId("explained").hidden = !explained;
  if (!explained || !status) return;
  const { key, groups, error, warning } = explained;
  const tenant = explained.tenant.answer;
  const message = html("p", { class: error ? "toned bad" : "muted" }, error ? `Cannot explain ${keyText(key)}: ${visible(error)}` : "Searching…");
  const ofKey = groups && !error ? [warning && html("p", { class: "toned warn" }, `Not fully known: ${visible(warning)}.`), ...groups.map(explanation)] : [message];
  const isKey = groups?.some(isFound);
  // The text may name a key, a tenant, or neither. An idle tenant is unknown, and can still be paused.
  if (!status.has_tenants) show(byId("explanation"), ofKey);
  else if (!tenant) show(byId("explanation"), isKey ? ofKey : html("p", { class: "muted" }, "Searching…"));
  else if (tenant.known || (!isKey && groups?.every((it) => it.tenant === ""))) show(byId("explanation"), tenantExplanation(key, tenant), (isKey || !tenant.known) && ofKey);
  else show(byId("explanation"), ofKey, !isKey && tenantExplanation(key, tenant));
}

const fact = ([name, value]) => html("div", {}, html("dt", {}, name), html("dd", {}, value));

function barrierText({ partition, offset, all_below, parked }) {
  return `${all_below ? "Everything below offset" : "Offset"} ${count(offset)} of partition ${count(partition)}${parked ? ", where it is parked" : ""}`;
}

function explanation(group) {
  const [label, tone, advice] = describeGroup(group);
  const facts = [
    group.tenant != null && ["Tenant", tenantLink(group.tenant)],
    ["Log", group.log],
    ["Partition", count(group.partition)],
    group.owner != null && ["Owner", visible(group.owner)],
    group.runs_on != null && ["Still runs on", visible(group.runs_on)],
    group.head && ["First unfinished offset", count(group.head.offset)],
    group.head && ["Age of that record", duration(group.head.age)],
    group.state_age != null && ["In this state for", duration(group.state_age)],
    group.worker && ["Leased to", group.worker],
    group.head && ["Attempts", count(group.attempts)],
    group.records > 0 && ["Unfinished records", count(group.records) + (group.isolated ? "+ (isolated)" : "")],
    group.dead_letters > 0 && [group.state === "parked" ? "Parked records" : "Dead letters", count(group.dead_letters)],
    group.barrier && ["Waits for", barrierText(group.barrier)],
    group.waits_for && ["Waits for the key", keyLink(group.waits_for.key)],
  ];
  const record = group.head?.record;
  const form = record && [plural(record.payload_bytes, "byte"), record.payload_encoding === "base64" && "Base64", record.truncated && "truncated"];
  const details = [
    group.slowdown && ["Slowed", visible(group.slowdown)],
    group.last_error && ["Last error", html("pre", { class: "bad" }, visible(group.last_error))],
    record && [`Payload (${form.filter(Boolean).join(", ")})`, html("pre", {}, visible(record.payload ?? "(tombstone)"))],
  ].filter(Boolean);
  return html(
    "div",
    { class: "group", "data-state": group.state },
    html("h2", {}, html("span", { class: "key" }, keyText(group.key)), badge(label, tone)),
    html("p", {}, advice),
    html("dl", { class: "facts" }, facts.filter(Boolean).map(fact)),
    details.length > 0 && html("dl", { class: "details" }, details.map(fact)),
    html("div", { class: "buttons" }, groupActions(group, true)),
  );
}

// Polling

function addSample(previous) {
  const [at, last] = [Date.now() / 1000, samples.at(-1)];
  // Only a replica that answered twice has a rate. Its counters decrease when its process restarts.
  const rate = (field) => {
    const before = (replica) => previous?.replicas.find((it) => it.address === replica.address && it.member === replica.member);
    const growths = status.replicas.map((it) => it.counters?.[field] - before(it)?.counters?.[field]).filter((growth) => growth >= 0);
    return growths.length > 0 && at > last?.at ? growths.reduce((a, b) => a + b) / (at - last.at) : null;
  };
  const lag = status.partitions.some((it) => it.lag == null) ? null : sum(status.partitions, "lag");
  const sample = { at, done: rate("records_done"), failed: rate("turns_failed"), lag, unfinished: sum(status.partitions, "unfinished") };
  samples = [...samples.filter((it) => at - it.at <= HISTORY_SECONDS), sample];
}

// Listing reads the whole dead-letter log, so it is repeated only if the status suggests a change, or rarely.
async function refreshLetters() {
  const mine = letters;
  const isLive = status.replicas[0].health.live;
  const selected = selectedTenant();
  const signature = JSON.stringify([status.groups.parked, sum(status.partitions, "dead_letters"), selected]);
  const isRedriving = mine.groups.some((group) => group.redrive_requested);
  const isCurrent = mine.signature === signature && !mine.error && !isRedriving && Date.now() - mine.at < LETTERS_MS;
  if (isCurrent || !isLive) return;
  mine.signature = signature;
  const params = { limit: LETTERS_LIMIT, ...(selected !== undefined && tenantParams(selected)) };
  if (!(await load(mine, "dead-letters", params))) mine.signature = null;
  else if (mine === letters) for (const render of [renderTenants, renderGroups]) render();
}

async function refreshExplained() {
  if (!status || !explained || isOverview()) return;
  const { key, tenant } = explained;
  const render = (hasAsked) => hasAsked && renderExplained();
  await Promise.all([
    load(explained, "explain", { ...keyParams(key), payload: token ? true : undefined }).then(render),
    status.has_tenants && load(tenant, "tenant", tenantParams(key)).then(render),
  ]);
}

// Stores an answer or its `error` in `target`, and returns whether it asked. These requests can read a log, so
// each is followed by a pause of nine times its duration.
async function load(target, route, params) {
  if (Date.now() < target.next || document.hidden) return false;
  const started = Date.now();
  target.next = Infinity;
  const answer = await request("GET", route, params).catch((error) => ({ error: error.message }));
  const at = Date.now();
  Object.assign(target, { error: null, warning: null, at, next: at + Math.min(9 * (at - started), LETTERS_MS) }, answer);
  target.answer = answer;
  return true;
}

// The fragment makes a search a link: #key=case-7, #key_hex=ff00, #tenant=acme or #consumer=NAME&key=case-7.
function search(key) {
  explained = key === null ? null : { key, tenant: {} };
  byId("key").value = key?.hex ?? key ?? "";
  byId("hex").checked = key?.hex !== undefined;
  writeFragment();
  renderExplained();
  if (explained) byId("explained").scrollIntoView({ block: "nearest" });
  refreshExplained();
}

function writeFragment() {
  const fragment = new URLSearchParams({ ...(consumer && { consumer }), ...(explained && keyParams(explained.key)) });
  history.replaceState(null, "", `#${fragment}`);
}

// Nothing of the previous consumer stays, so that no button acts on it.
function selectConsumer(name) {
  if (name === consumer) return;
  [consumer, status, samples, letters] = [name, null, [], { total: 0, groups: [] }];
  document.body.classList.add("unloaded");
  show(byId("consumer-actions"));
}

function searchFromFragment() {
  const fragment = new URLSearchParams(location.hash.slice(1));
  const hex = fragment.get("key_hex") ?? fragment.get("tenant_hex");
  const key = hex === null ? (fragment.get("key") ?? fragment.get("tenant")) : { hex };
  selectConsumer(fragment.get("consumer") ?? (key === null ? undefined : consumer));
  search(key);
}

async function refresh() {
  const [asked, previous] = [consumer, status];
  const answer = await request("GET", "subscription");
  if (asked !== consumer || previous !== status) return;
  if (consumer === undefined && answer.consumers.length > 1) return refreshOverview(answer);
  status = answer;
  document.body.className = status.consumers.length === 0 ? "no-consumer" : "";
  if (status.consumers.length === 0) return renderWithoutConsumer();
  addSample(previous);
  for (const render of [renderHeader, renderTiles, renderCharts, renderGroups, renderTenants, renderPartitions, renderMembers, renderWorkers, renderExplained, ...panels]) render();
  refreshLetters();
  refreshExplained();
}

async function poll() {
  try {
    await refresh();
    document.body.classList.remove("stale");
  } catch (error) {
    const isLocked = error.status === 401;
    document.body.classList.add("stale");
    Object.assign(byId("health"), { textContent: isLocked ? "Locked" : "Unreachable", className: "badge bad" });
    show(byId("problems"), html("p", { class: "problem bad" }, isLocked ? "This page needs the admin token. Choose Enter token." : `Cannot get the status; retrying. ${error.message}`));
    // The consumer in the link does not exist.
    if (error.status === 404 && consumer !== undefined) {
      toast(error.message, "bad");
      selectConsumer(undefined);
      search(null);
    }
    if (isLocked) byId("unlock").hidden = false;
  }
  setTimeout(poll, POLL_MS);
}

byId("search").onsubmit = (event) => {
  event.preventDefault();
  const text = byId("key").value;
  search(text === "" ? null : byId("hex").checked ? { hex: text.trim().replace(/^0x/, "") } : text);
};
byId("close-explained").onclick = () => search(null);
byId("consumer").onchange = (event) => {
  const name = event.target.value || undefined;
  openConsumer(name, name && explained ? explained.key : null);
};
byId("unlock").onclick = () => askForToken("It is kept until you close this tab.");
byId("token-form").onsubmit = (event) => {
  event.preventDefault();
  byId("token-dialog").close("yes");
};
byId("token-cancel").onclick = () => byId("token-dialog").close();
byId("confirm").onclick = () => byId("confirm-dialog").close("yes");
byId("confirm-cancel").onclick = () => byId("confirm-dialog").close();
addEventListener("resize", renderCharts);
addEventListener("hashchange", searchFromFragment);
document.body.classList.add("unloaded");
searchFromFragment();
poll();
