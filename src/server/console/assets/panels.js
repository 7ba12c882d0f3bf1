// Turns the state into the content of each section of the page.

import { slotMap, timeChart } from "./charts.js";
import {
  bar, bytes, capitalized, count, date, duration, element, exact, figures, muted, name, nanos, span, sum, table, time, title,
} from "./format.js";

/** The work of a move besides its copy, as a number of bytes. */
const MOVE_BYTES = 1 << 20;
const FINISHED_JOBS_SHOWN_MAX = 3;
const NODE_COLORS = { up: "good", down: "bad", suspect: "bad", lost: "bad" };

const scope = (state) => (state.about.cluster ? "whole cluster" : "this server");
/** A cluster's load is the average that its balancer keeps. */
const sampled = (state) => `${scope(state)}, ${state.about.cluster ? "average of the last minutes" : "last seconds"}`;
const addresses = (status) => new Map(status.nodes.map((node) => [node.id, node.address]));

/** Why a part of the state has no content, if it has none. */
function absence(part) {
  if (part.denied) return `This user has no permission for ${part.denied}.`;
  if (part.error) return `Not available: ${part.error}.`;
  if (part.cluster === null) return part.removed ? "This node was removed from its cluster." : "This node is not in a cluster yet.";
}

const panel = (heading, part, content) => (state, view) => {
  const why = absence(state[part]);
  return why ? [title(heading), muted(why)] : content(state[part], state, view);
};

function reasons(problems, notes = []) {
  const item = (className) => (text) => element("li", className, capitalized(text));
  const items = [...problems.map(item("problem")), ...notes.map(item("muted"))];
  return items.length > 0 && element("ul", "", items);
}

/** The verdict's word and color. */
export function health({ status }) {
  if (absence(status)) return ["Unknown", "muted"];
  return status.healthy ? ["Healthy", "good"] : ["Degraded", "bad"];
}

function rebootAdvice(status) {
  if (!status.nodes) return "Standalone server, without replicas.";
  if (status.may_reboot) return "Any one machine may be rebooted now.";
  if (status.must_stay.length === status.nodes.filter((node) => node.up).length) return "Do not reboot any machine now.";
  const address = addresses(status);
  return `Do not reboot ${status.must_stay.map((id) => address.get(id)).join(" or ")} now.`;
}

function verdict(state) {
  const { status, node, about } = state;
  const [word, color] = health(state);
  const of = (all, test) => `${all.filter(test).length} of ${all.length}`;
  const isComplete = status.shards && (!about.cluster || status.shards.every((it) => it.leader || !it.slots));
  const rates = status.nodes?.filter((it) => it.up).map((it) => it.commands_per_second);
  const own = about.cluster ? ", this node" : "";
  const limit = node.memory_max_bytes ? ` of ${bytes(node.memory_max_bytes)}` : "";
  const summary = figures({
    "Nodes up": status.nodes && of(status.nodes, (it) => it.up),
    "Shards led": status.nodes && of(status.shards, (it) => it.leader),
    Keys: isComplete && count(sum(status.shards.map((it) => it.keys))),
    Data: isComplete && bytes(sum(status.shards.map((it) => it.bytes))),
    "Commands/s, cluster": rates?.every((it) => it !== null) && count(sum(rates)),
    [`Memory${own}`]: node.history && bytes(node.memory_bytes) + limit,
    [`Uptime${own}`]: node.history && duration(about.now_ms - node.started_ms),
  });
  const head = element("div", "", element("h2", `dot ${color}`, word), muted(absence(status) ?? rebootAdvice(status)));
  const paused = status.paused ? ["paused: nothing moves or is repaired until you run 'kvorum cluster resume'"] : [];
  const problems = (status.problem_list ?? []).map((it) => `${it.cause}; ${it.next_step} [${it.severity}: ${it.code}]`);
  return [element("div", "summary", head, summary), reasons(problems, [...paused, ...(status.notes ?? [])])];
}

/** The history has a point every few seconds, so the present rate is added to it. */
function throughput({ history, commands_per_second: rate }, { about }, view) {
  return timeChart({
    ...view,
    name: "Throughput",
    history: { ...history, points: [...history.points, [about.now_ms, rate]] },
    nowMs: about.now_ms,
    format: count,
    series: [{ column: 1, color: "accent", label: (value) => `${value} commands/s` }],
  });
}

function latency({ history, tracks_latency: isTracked }, { about }, view) {
  const series = [
    { column: 2, color: "muted", label: (value) => `execution p50 ${value}` },
    { column: 3, color: "accent", label: (value) => `p99 ${value}` },
    { column: 4, color: "second", label: (value) => `waits p99 ${value}` },
  ];
  return [
    ...timeChart({ ...view, name: "Latency", history, nowMs: about.now_ms, format: nanos, isLogarithmic: true, series }),
    !isTracked && muted("Execution is not timed while latency-tracking is off."),
  ];
}

const share = (part, whole) => [bytes(part), span("muted", ` of ${bytes(whole)}`)];

function nodes(status) {
  const sorted = status.nodes.toSorted((one, other) => one.address.localeCompare(other.address));
  const rows = sorted.map((node) => {
    const held = status.shards.filter((shard) => shard.replicas.some((replica) => replica.node === node.id));
    return [
      [node.address, node.id === status.node && span("muted", " (this)")],
      span(`dot ${NODE_COLORS[node.state] ?? "warn"}`, node.state),
      node.zone || "–",
      node.metadata_leader ? "leader" : span("muted", node.metadata_voter ? "voter" : "learner"),
      held.filter((shard) => shard.leader === node.id).length,
      held.length,
      bytes(sum(held.map((shard) => shard.bytes))),
      node.memory ? share(node.memory.used_bytes, node.memory.limit_bytes) : "–",
      node.disk ? share(node.disk.free_bytes, node.disk.total_bytes) : "–",
      node.error_replies === null ? "–" : count(node.error_replies),
    ];
  });
  const headings = ["Address", "State", "Zone", "Metadata", "Leads#", "Replicas#", "Data#", "Memory#", "Free disk#", "Errors#"];
  return [title("Nodes", "whole cluster"), table(headings, rows, sorted.map((node) => node.id))];
}

function follower(replica, address, leader) {
  const [color, text] = [
    [replica.closed, "bad", "closed"],
    [replica.lag === null, "bad", "down"],
    [replica.untrusted, "warn", "may lack entries"],
    [!replica.voter, "warn", "non-voter"],
    [!leader, "muted", "up"],
    [true, "good", `lag ${count(replica.lag ?? 0)}`],
  ].find(([holds]) => holds).slice(1);
  return span("", address.get(replica.node), " ", span(`dot ${color}`, text));
}

function shards(status, state) {
  const address = status.nodes && addresses(status);
  const rows = status.shards.map((shard) => {
    const followers = address && shard.replicas.filter((replica) => replica.node !== shard.leader);
    const replication = address ? [
      address.get(shard.leader) ?? span(shard.state === "new" ? "muted" : "bad", "none"),
      span("lines", followers.map((replica) => follower(replica, address, shard.leader))),
    ] : [];
    const remark = shard.moving ? "moving" : shard.state !== "active" && shard.state;
    const keys = address && !shard.leader ? "–" : count(shard.keys);
    return [[shard.shard, remark && span("warn", ` ${remark}`)], ...replication, exact(shard.slots), keys, bytes(shard.bytes)];
  });
  const headings = ["Shard", ...(address ? ["Leader", "Followers"] : []), "Slots#", "Keys#", "Data#"];
  return [title("Shards", scope(state)), table(headings, rows, status.shards.map((shard) => shard.shard))];
}

/** By job, the most work of each kind that this page has seen. The cluster reports only the slots that are left. */
const totals = new Map();

/** The finished part of a job, to which its replica moves and its slots contribute equally. */
function finishedPart(it) {
  const left = [it.bytes_left + it.moves_left * MOVE_BYTES, it.slots_left];
  const done = [it.bytes_done + it.moves_done * MOVE_BYTES, 0];
  const total = left.map((work, kind) => Math.max(work + done[kind], totals.get(it.job)?.[kind] ?? 0));
  totals.set(it.job, total);
  const parts = total.flatMap((work, kind) => (work ? [1 - left[kind] / work] : []));
  return parts.length ? sum(parts) / parts.length : 0;
}

function job(it) {
  const part = it.state === "running" ? finishedPart(it) : null;
  const remaining = `about ${duration(it.seconds_left * 1000)}`;
  const progress = [
    it.moves_left && `${it.moves_done} of ${it.moves_done + it.moves_left} moves, ${bytes(it.bytes_left)} and ${remaining} left`,
    it.slots_left && `${exact(it.slots_left)} slots have yet to migrate`,
  ].filter(Boolean).join("; ") || it.state;
  const subject = span("", capitalized(it.text.split(": ")[0]));
  const obstacle = it.obstacle && element("p", "warn", capitalized(it.obstacle));
  return element("div", "job", element("p", "", subject, span("muted", progress)), part !== null && bar(part), obstacle);
}

function jobs(status) {
  const isOver = (it) => ["done", "cancelled"].includes(it.state);
  const finished = status.jobs.filter(isOver).slice(-FINISHED_JOBS_SHOWN_MAX).reverse();
  const shown = [...status.jobs.filter((it) => !isOver(it)), ...finished];
  return [title("Jobs", "whole cluster"), shown.length ? shown.map(job) : muted("No job has run.")];
}

function backup(it, state) {
  if (it.state === "off") return [title("Backups"), muted("Not configured. Set backup-url to enable them.")];
  const now = state.about.now_ms;
  const color = { ok: "good", failing: "bad" }[it.state] ?? "warn";
  const progress = `${it.running_shards_done} of ${it.running_shards} shards, ${bytes(it.running_bytes)}`;
  return [
    title("Backups", scope(state), span(`dot ${color}`, it.state)),
    figures({
      "Newest restorable point": it.restorable_ms ? `${duration(now - it.restorable_ms)} ago` : "none",
      "Last full backup": it.last_full_id ? `${duration(now - it.last_full_finished_ms)} ago, ${bytes(it.last_full_bytes)}` : "none",
      Next: it.next_full_ms && `in ${duration(it.next_full_ms - now)}`,
    }),
    element("code", "muted", it.url),
    it.running_id > 0 && element("div", "job", element("p", "", span("", "Full backup"), span("muted", progress)),
      bar(it.running_shards_done / Math.max(1, it.running_shards))),
    reasons(it.problems),
  ];
}

function hotKeys({ keys }, state) {
  const rows = keys.map((it) => [
    element("code", "", name(it.key)), it.slot, count(it.commands_per_second), [`${(100 * it.share).toFixed(1)} %`, bar(it.share)],
  ]);
  const headings = ["Key", "Slot#", "Commands/s#", "Share of load#"];
  return [title("Hot keys", sampled(state)), rows.length ? table(headings, rows, keys.map((it) => it.key)) : muted("No key is busy.")];
}

function searchIndexes({ indexes }) {
  const rows = indexes.map((it) => [
    element("code", "", name(it.name)), count(it.documents), count(it.failures), bytes(it.bytes), `${Math.floor(100 * it.built)} %`,
  ]);
  const headings = ["Index", "Documents#", "Failed#", "Memory#", "Built#"];
  const content = rows.length ? table(headings, rows, indexes.map((it) => it.name)) : muted("No index exists.");
  return [title("Search indexes", "this node"), content];
}

function slowLog({ entries, threshold_micros: threshold }) {
  const word = (arg) => (/^[^\s"]+$/.test(arg) ? arg : `"${arg.replaceAll('"', '\\"')}"`);
  const rows = entries.map((it) => [
    element("code", "", it.args.flatMap((arg) => [" ", name(word(arg))]).slice(1), it.hidden && span("muted", " (arguments hidden)")),
    nanos(it.micros * 1000),
    span("muted lines", it.client_name && name(it.client_name), span("", it.client)),
    span("muted lines", span("", date(it.time_ms)), span("", time(it.time_ms))),
  ]);
  const headings = ["Command", "Duration#", "Client", "Time#"];
  const content = rows.length ? table(headings, rows, entries.map((it) => it.id)) : muted("None are logged.");
  return [title("Slow commands", threshold < 0 ? "the slow log is off" : `this node, from ${nanos(threshold * 1000)}`), content];
}

const inCluster = (content) => (state) => state.about.cluster && content(state);

/** By the ID of its section, a function from the state and the view (the section's width, and the pointer) to its content. */
export const PANELS = {
  verdict,
  throughput: panel("Throughput", "node", throughput),
  latency: panel("Latency", "node", latency),
  load: panel("Load over slots", "load", (load, state, view) => slotMap(load, sampled(state), view.pointer)),
  nodes: inCluster(panel("Nodes", "status", nodes)),
  shards: panel("Shards", "status", shards),
  backup: panel("Backups", "backup", backup),
  indexes: panel("Search indexes", "indexes", searchIndexes),
  jobs: inCluster(panel("Jobs", "status", jobs)),
  "hot-keys": panel("Hot keys", "hot_keys", hotKeys),
  "slow-log": panel("Slow commands", "slow_log", slowLog),
};
