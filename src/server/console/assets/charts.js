// The time charts and the map of slots.

import { count, duration, element, exact, span, time, title, withData } from "./format.js";

const HEIGHT = 132;
const MARGIN = { left: 46, top: 6, bottom: 20 };
/** The shortest of these that holds the history is shown. */
const SPANS_MINUTES = [4, 20, 60];

function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

/** The values of the grid lines, and a value's height from 0 to 1. */
function linearScale(values) {
  const largest = Math.max(1, ...values);
  const magnitude = 10 ** Math.floor(Math.log10(largest));
  const top = magnitude * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * magnitude >= largest);
  return { ticks: [0, top / 2, top], part: (value) => value / top };
}

function logarithmicScale(values) {
  const exponents = values.length ? values.map((value) => Math.log10(Math.max(1, value))) : [3, 6];
  const low = Math.floor(Math.min(...exponents));
  const step = Math.max(1, Math.ceil((Math.max(...exponents) - low) / 3));
  const ticks = [0, 1, 2, 3].map((tick) => 10 ** (low + tick * step));
  return { ticks, part: (value) => (Math.log10(Math.max(1, value)) - low) / (3 * step) };
}

/** The stretches of a series between its gaps. */
function stretches(points, column, stepMs) {
  const found = [];
  let lastMs = -Infinity;
  for (const point of points.filter((it) => it[column] !== null)) {
    if (point[0] - lastMs > 1.5 * stepMs) found.push([]);
    found.at(-1).push(point);
    lastMs = point[0];
  }
  return found;
}

/** `series` names columns of the points. The legend shows the newest point, or the one under the pointer. */
export function timeChart({ name, history, nowMs, width, pointer, series, format, isLogarithmic }) {
  const points = history.points.filter(([ms]) => ms >= nowMs - SPANS_MINUTES.at(-1) * 60e3);
  const spanMs = 60e3 * SPANS_MINUTES.find((minutes) => !points.length || points[0][0] >= nowMs - minutes * 60e3);
  const values = points.flatMap((point) => series.map(({ column }) => point[column])).filter((it) => it !== null);
  const scale = (isLogarithmic ? logarithmicScale : linearScale)(values);
  const bottom = HEIGHT - MARGIN.bottom;
  const x = (ms) => width - ((nowMs - ms) / spanMs) * (width - MARGIN.left);
  const y = (value) => bottom - scale.part(value) * (bottom - MARGIN.top);

  const svg = shape("svg", { width: "100%", height: HEIGHT, role: "img", "aria-label": `${name} over time` });
  for (const tick of scale.ticks) {
    svg.append(shape("line", { x1: MARGIN.left, x2: width, y1: y(tick), y2: y(tick) }));
    svg.append(shape("text", { x: MARGIN.left - 6, y: y(tick) + 4, "text-anchor": "end" }, format(tick)));
  }
  for (const [agoMs, anchor] of [[spanMs, "start"], [spanMs / 2, "middle"], [0, "end"]]) {
    const label = agoMs ? `${duration(agoMs)} ago` : "now";
    svg.append(shape("text", { x: x(nowMs - agoMs), y: HEIGHT - 3, "text-anchor": anchor }, label));
  }
  for (const { column, color } of series) {
    for (const stretch of stretches(points, column, history.step_ms)) {
      const line = `M${stretch.map((point) => `${x(point[0])} ${y(point[column])}`).join("L")}h0`;
      if (!isLogarithmic) svg.append(shape("path", { class: `area ${color}`, d: `${line}V${bottom}H${x(stretch[0][0])}z` }));
      svg.append(shape("path", { class: `line ${color}`, d: line }));
    }
  }

  const distance = (point) => Math.abs(x(point[0]) - pointer.x);
  const pointed = pointer && points.toSorted((one, other) => distance(one) - distance(other))[0];
  if (pointed) svg.append(shape("line", { class: "cursor", x1: x(pointed[0]), x2: x(pointed[0]), y1: MARGIN.top, y2: bottom }));
  const point = pointed ?? points.at(-1);
  const value = (column) => (point && point[column] !== null ? format(point[column]) : "–");
  const entries = series.map(({ column, color, label }) => span(`dot ${color}`, label(value(column))));
  const legend = element("div", "legend", pointed && span("muted", time(pointed[0])), entries);
  return [title(name, "this node", legend), svg];
}

/** The shade follows the square root of the load, so that one hot key does not hide the rest. */
export function slotMap(load, scope, pointer) {
  const rates = load.commands_per_second;
  const busiest = Math.max(0, ...(rates ?? []));
  const describe = (index) => {
    const [first, shards, migrating] = [index * load.cell_slots, load.shards[index], load.migrating[index]];
    return [
      `slots ${first}–${first + load.cell_slots - 1}`,
      `${shards.length > 1 ? "shards" : "shard"} ${shards.join(", ")}`,
      rates && `${count(rates[index])} commands/s`,
      migrating && `${exact(migrating)} to migrate`,
    ].filter(Boolean).join(" · ");
  };
  let usual = busiest ? `Busiest: ${describe(rates.indexOf(busiest))}` : "No commands with keys were sampled.";
  if (!rates) usual = `No load to show: ${load.unmeasured}.`;
  const caption = element("p", "caption", pointer?.cell ? describe(Number(pointer.cell)) : usual);
  const cells = element("div", "cells", load.shards.map((_, index) => {
    const cell = span(load.migrating[index] ? "cell migrating" : "cell");
    if (busiest) cell.style.setProperty("--heat", `${100 * Math.sqrt(rates[index] / busiest)}%`);
    return withData(cell, { cell: index });
  }));
  const legend = element(
    "div",
    "legend muted",
    load.migrating.some(Boolean) && span("", span("cell migrating"), "to migrate"),
    busiest > 0 && span("", "0", span("cell ramp"), `${count(busiest)} commands/s`),
  );
  return [title("Load over slots", `${scope}, ${load.cell_slots} slots a cell`, legend), cells, caption];
}
