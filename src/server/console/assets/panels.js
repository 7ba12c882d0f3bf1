// Turns the state into the content of each section of the page.

import { slotMap, timeChart } from "./charts.js";
import {
  bar, bytes, capitalized, count, duration, element, exact, figures, muted, nanos, span, sum, table, time, title,
} from "./format.js";

const SLOT_COUNT = 16384;
const FINISHED_JOBS_SHOWN_MAX = 3;
const NODE_COLORS = { up: "good", down: "bad", suspect: "bad", lost: "bad" };

const scope = (state) => (state.about.cluster ? "whole cluster" : "this server");
const addresses = (status) => new Map(status.nodes.map((node) => [node.id, node.address]));

/** Why a part of the state has no content, if it has none. */
function absence(part) {
  if (part.denied) return `This user has no permission for ${part.denied}.`;
  if (part.error) return `Not available: ${part.error}.`;
  if (part.cluster === null) return part.removed ? "This node was removed from its cluster." : "This node is not in a cluster yet.";
}

const panel = (name, part, content) => (state, width) => {
  const why = absence(state[part]);
  return why ? [title(name), muted(why)] : content(state[part], state, width);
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
  const { status, node, load, about } = state;
  const [word, color] = health(state);
  const of = (all, test) => `${all.filter(test).length} of ${all.length}`;
  const isComplete = status.shards && (!about.cluster || status.shards.every((it) => it.leader || !it.slots));
  const own = about.cluster ? ", this node" : "";
  const limit = node.memory_max_bytes ? ` of ${bytes(node.memory_max_bytes)}` : "";
  const summary = figures({
    "Nodes up": status.nodes && of(status.nodes, (it) => it.up),
    "Shards led": status.nodes && of(status.shards, (it) => it.leader),
    Keys: isComplete && count(sum(status.shards.map((it) => it.keys))),
    Data: isComplete && bytes(sum(status.shards.map((it) => it.bytes))),
    "Commands/s, cluster": about.cluster && load.commands_per_second && count(sum(load.commands_per_second)),
    [`Memory${own}`]: node.history && bytes(node.memory_bytes) + limit,
    [`Uptime${own}`]: node.history && duration(about.now_ms - node.started_ms),
  });
  const head = element("div", "", element("h2", `dot ${color}`, word), muted(absence(status) ?? rebootAdvice(status)));
  const paused = status.paused ? ["paused: nothing moves or is repaired until you run 'kvorum cluster resume'"] : [];
  const problems = (status.problem_list ?? []).map((it) => `${it.cause}; ${it.next_step} [${it.severity}: ${it.code}]`);
  return [element("div", "summary", head, summary), reasons(problems, [...paused, ...(status.notes ?? [])])];
}

const chart = (name, options) => panel(name, "node", (node, state, width) => [
  ...timeChart({ name, history: node.history, nowMs: state.about.now_ms, width, ...options }),
  options.isLogarithmic && !node.tracks_latency && muted("Execution is not timed while latency-tracking is off."),
]);

const share = (part, whole) => Object.assign(span("", bytes(part)), { title: `of ${bytes(whole)}` });

function nodes(status) {
  const rows = status.nodes.toSorted((one, other) => one.address.localeCompare(other.address)).map((node) => {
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
  return [title("Nodes", "whole cluster"), table(headings, rows)];
}

function follower(replica, address, leader) {
  const [color, text] = [
    [replica.closed, "bad", "closed"],
    [replica.lag === null, "bad", "down"],
    [replica.untrusted, "warn", "may lack entries"],
    [!replica.voter, "warn", "non-voter"],
    [!leader, "muted", "up"],
    [true, "good", count(replica.lag ?? 0)],
  ].find(([holds]) => holds).slice(1);
  return Object.assign(span(`dot ${color}`, text), { title: address.get(replica.node) });
}

function shards(status, state) {
  const address = status.nodes && addresses(status);
  const rows = status.shards.map((shard) => {
    const followers = address && shard.replicas.filter((replica) => replica.node !== shard.leader);
    const replication = address ? [
      address.get(shard.leader) ?? span(shard.state === "new" ? "muted" : "bad", "none"),
      span("replicas", followers.map((replica) => follower(replica, address, shard.leader))),
    ] : [];
    const remark = shard.moving ? "moving" : shard.state !== "active" && shard.state;
    const keys = address && !shard.leader ? "–" : count(shard.keys);
    return [[shard.shard, remark && span("warn", ` ${remark}`)], ...replication, exact(shard.slots), keys, bytes(shard.bytes)];
  });
  const headings = ["Shard", ...(address ? ["Leader", "Followers' lag"] : []), "Slots#", "Keys#", "Data#"];
  return [title("Shards", scope(state)), table(headings, rows)];
}

function job(it) {
  const moves = it.moves_done + it.moves_left;
  let [part, progress] = [null, it.state];
  if (it.moves_left) {
    part = it.moves_done / moves;
    progress = `${it.moves_done} of ${moves} moves, ${bytes(it.bytes_left)} and about ${duration(it.seconds_left * 1000)} left`;
  } else if (it.slots_left) {
    part = 1 - it.slots_left / SLOT_COUNT;
    progress = `${exact(it.slots_left)} of ${exact(SLOT_COUNT)} slots have yet to migrate`;
  }
  const name = span("", capitalized(it.text.split(": ")[0]));
  const obstacle = it.obstacle && element("p", "warn", capitalized(it.obstacle));
  return element("div", "job", element("p", "", name, span("muted", progress)), part !== null && bar(part), obstacle);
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
    element("code", "", it.key), it.slot, count(it.commands_per_second), [`${(100 * it.share).toFixed(1)} %`, bar(it.share)],
  ]);
  const content = rows.length ? table(["Key", "Slot#", "Commands/s#", "Share of load#"], rows) : muted("No key is busy.");
  return [title("Hot keys", `${scope(state)}, sampled`), content];
}

function searchIndexes({ indexes }) {
  const rows = indexes.map((it) => [
    element("code", "", it.name), count(it.documents), count(it.failures), bytes(it.bytes), `${Math.floor(100 * it.built)} %`,
  ]);
  const content = rows.length ? table(["Index", "Documents#", "Failed#", "Memory#", "Built#"], rows) : muted("No index exists.");
  return [title("Search indexes", "this node"), content];
}

function slowLog({ entries, threshold_micros: threshold }) {
  const word = (arg) => (/^[^\s"]+$/.test(arg) ? arg : `"${arg.replaceAll('"', '\\"')}"`);
  const rows = entries.map((it) => [
    element("code", "", it.args.map(word).join(" "), it.hidden && span("muted", " (arguments hidden)")),
    nanos(it.micros * 1000),
    Object.assign(span("muted", it.client_name || it.client), { title: it.client }),
    span("muted", time(it.time_ms)),
  ]);
  const content = rows.length ? table(["Command", "Duration#", "Client", "Time#"], rows) : muted("None are logged.");
  return [title("Slow commands", threshold < 0 ? "the slow log is off" : `this node, from ${nanos(threshold * 1000)}`), content];
}

const inCluster = (content) => (state) => state.about.cluster && content(state);

/** By the ID of its section, a function from the state and the section's width to its content. */
export const PANELS = {
  verdict,
  throughput: chart("Throughput", {
    format: count,
    series: [{ column: 1, color: "accent", label: (value) => `${value} commands/s` }],
  }),
  latency: chart("Latency", {
    format: nanos,
    isLogarithmic: true,
    series: [
      { column: 2, color: "muted", label: (value) => `execution p50 ${value}` },
      { column: 3, color: "accent", label: (value) => `p99 ${value}` },
      { column: 4, color: "second", label: (value) => `waits p99 ${value}` },
    ],
  }),
  load: panel("Load over slots", "load", (load, state) => slotMap(load, scope(state))),
  nodes: inCluster(panel("Nodes", "status", nodes)),
  shards: panel("Shards", "status", shards),
  backup: panel("Backups", "backup", backup),
  indexes: panel("Search indexes", "indexes", searchIndexes),
  jobs: inCluster(panel("Jobs", "status", jobs)),
  "hot-keys": panel("Hot keys", "hot_keys", hotKeys),
  "slow-log": panel("Slow commands", "slow_log", slowLog),
};
